"""Votes of clients whose gradient is zero: abstention, its bits, and coordinates without votes."""

import itertools
import re

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._exchange.channel.sign_abstention import Abstaining, with_forced_abstention
from tests.compressors.examples import ALL, innermost
from tests.compressors.senders import P, rows, sender
from tests.rules.flat import ByHand
from tests.rules.votes import PLAIN

MajorityVote, c = rs.rules.MajorityVote, rs.compressors
DEAD = 4  # inputs that are zero in all training examples and not in test examples
SIGNS = [
    PLAIN,
    c.Sign(scale="row"),
    c.Sign(scale="layer"),
    c.StochasticSign(bound=0.5),
    c.StochasticSign(bound="max", scaled=True),
    c.Feedback(PLAIN),
    c.Feedback(c.Sign(scale="layer")),
]

STILL = [
    x
    for x in ALL
    if not isinstance(innermost(x), (c.DPSign, c.StochasticSign)) and not re.search(r"(Bins|DCT)\(", repr(x))
]
"""Compressors that know a zero, or whose memory does. The others toss a coin for it, or blend it with other numbers."""


def images(n=300, live=8, seed=0):
    """Three classes around centres of their own; some inputs are zero wherever clients look."""
    rng = np.random.Generator(np.random.PCG64(seed))
    y = np.arange(n) % 3
    centres = 2 * rng.standard_normal((3, live))
    x = np.concatenate([centres[y] + rng.standard_normal((n, live)), rng.uniform(1, 3, (n, DEAD))], 1)
    x_train = x[: n // 2].copy()
    x_train[:, live:] = 0
    fields = {"x_train": x_train, "y_train": y[: n // 2], "x_test": x[n // 2 :], "y_test": y[n // 2 :]}
    return rs.data.Arrays(**{k: v.astype(np.float32) if k[0] == "x" else v for k, v in fields.items()})


class Net(nn.Module):
    """One layer, which begins at zero: a moved weight of a dead input does harm, as nothing else can."""

    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(8 + DEAD, 3)
        nn.init.zeros_(self.layer.weight)

    def forward(self, x):
        return self.layer(x)


def experiment(rule, **changes):
    fields = {
        "data": images(),
        "partition": rs.partitions.IID(clients=5),
        "model": rs.models.Custom(Net),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=1.0), steps=1),
        "rule": rule,
        "rounds": 40,
    }
    return rs.Simulation(**(fields | changes))


def dead_weights(result):
    return result.x_P[: 3 * (8 + DEAD)].view(3, -1)[:, 8:]


@pytest.mark.slow
@pytest.mark.parametrize(("vote", "feedback"), list(zip(SIGNS, itertools.cycle([True, False]))), ids=repr)
def test_weights_of_dead_inputs_do_not_move(vote, feedback):
    """Signs by themselves, stochastic ones where that is asked for."""
    zeros = "abstain" if isinstance(vote, c.StochasticSign) else None
    result = experiment(MajorityVote(vote=vote, lr=0.02, feedback=feedback, zeros=zeros), rounds=10).run(None)
    assert not dead_weights(result).any()
    assert result.x_P.abs().max() > 0.01


@pytest.mark.slow
def test_stochastic_signs_are_random_for_zero():
    """One bit, no mean, and the run that it always was."""
    vote = c.StochasticSign(bound=0.5)
    runs = [
        experiment(MajorityVote(vote=vote, lr=0.02, zeros=z), rounds=30).run(None) for z in (None, "vote")
    ]
    assert torch.equal(runs[0].x_P, runs[1].x_P)
    assert runs[0].metrics["bits_up"].iloc[-1] == 30 * 5 * (3 * (8 + DEAD) + 3)
    assert dead_weights(runs[0]).any()
    assert dead_weights(runs[0]).mean().abs() < 0.06  # 12 walks of 30 steps of 0.02: 0.03 is their deviation


@pytest.mark.slow
def test_equals_signsgd_with_a_sign_of_zero_at_zero():
    """signSGD by hand, Σ sign(g) with sign(0) = 0; +1 in its place drives dead weights apart from where they began."""
    sim = experiment(MajorityVote(vote=PLAIN, lr=0.02))
    hand, data = ByHand(sim), images().load()
    x = hand.start
    for _ in range(sim.rounds):
        x = x - 0.02 * sum(hand.gradient(i, x).sign() for i in range(5)).sign()
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, x, rtol=0, atol=1e-6)
    nn.utils.vector_to_parameters(x, hand.model.parameters())
    answers = hand.model(torch.from_numpy(data.x_test)).argmax(1).numpy()
    accuracy = np.mean(answers == data.y_test)
    assert result.metrics["accuracy"].iloc[-1] == pytest.approx(accuracy)
    assert accuracy > 0.9
    old = experiment(MajorityVote(vote=PLAIN, lr=0.02, zeros="vote")).run(None)
    assert (dead_weights(old) < -0.7).all()  # 40 rounds of 0.02


def test_only_clients_with_a_gradient_vote():
    """Client 0 alone has a gradient there: one vote decides, against four abstentions."""
    x = np.zeros((5, 2), np.float32)
    x[:, 0], x[0, 1] = 1, 1
    y = -np.ones((5, 1), np.float32)
    sim = experiment(
        MajorityVote(vote=PLAIN, lr=0.5),
        data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y, groups=np.arange(5)),
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(bias=False),
        rounds=1,
    )
    moved = sim.run(None).x_P - ByHand(sim).start
    assert moved.abs().tolist() == pytest.approx([0.5, 0.5])


def test_private_signs_never_abstain():
    private = c.DPSign(epsilon=0.5, delta=0.1, sensitivity=1.0)
    for vote in (private, c.Feedback(private), c.TopK(fraction=0.5)):
        with pytest.raises(rs.ConfigError, match="sends zeros"):
            MajorityVote(vote=vote, lr=0.02, zeros="abstain")
    result = experiment(MajorityVote(vote=private, lr=0.02), rounds=3).run(None)
    assert dead_weights(result).abs().min() > 0


def test_random_ties_apply_to_abstentions():
    """Where nobody votes the server tosses its coin: its answer of one bit has no third value."""
    result = experiment(MajorityVote(vote=PLAIN, lr=0.02, ties="random"), rounds=1).run(None)
    np.testing.assert_allclose(dead_weights(result).abs(), 0.02, rtol=1e-5)
    assert len(dead_weights(result).sign().unique()) == 2


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*may diverge")
@pytest.mark.parametrize("compressor", STILL, ids=repr)
def test_compressed_updates_do_not_move_dead_weights(compressor):
    """Exactly; but for signs in a memory, which takes back what they made of a zero: by no more than a message."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.3), steps=1)
    result = experiment(rs.rules.Averaging(), uplink=(compressor,), local=local, rounds=5).run(None)
    remembered = isinstance(innermost(compressor), c.Sign) and compressor.remembers
    assert dead_weights(result).abs().max() <= (0.2 if remembered else 0)
    assert result.x_P.abs().max() > 0.01


@pytest.mark.slow
@pytest.mark.parametrize(("scale", "lr", "norms"), [("layer", 0.3, 2), ("row", 0.3, 1), ("none", 0.001, 0)])
def test_signs_in_an_uplink_keep_zeros(scale, lr, norms):
    """Averaging by hand: each client sends (||x||_1 / d) sign(x), with sign(0) = 0, of what training changed."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.3), steps=1)
    rule = rs.rules.Averaging(server=rs.optimizers.SGD(lr=lr / 0.3))
    sim = experiment(rule, uplink=(c.Sign(scale=scale),), local=local)
    hand = ByHand(sim)
    x, layers = hand.start, [p.numel() for p in hand.model.parameters()]
    size = (lambda part: 1.0) if scale == "none" else (lambda part: part.abs().mean())
    for _ in range(sim.rounds):
        sent = []
        for i in range(5):
            change = -0.3 * hand.gradient(i, x)
            parts = change.split(layers) if scale == "layer" else [change]
            sent.append(torch.cat([size(part) * part.sign() for part in parts]))
        x = x + lr / 0.3 * sum(sent) / 5
    result = sim.run(None)
    assert not dead_weights(result).any()
    torch.testing.assert_close(result.x_P, x, rtol=1e-3, atol=1e-5)
    assert result.metrics["bits_up"].iloc[-1] == sim.rounds * 5 * (2 * len(x) - 3 * DEAD + 32 * norms)


# ---- bits ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("vote", [s for s in SIGNS if not isinstance(s, c.Feedback)], ids=repr)
def test_bits_of_abstentions(vote):
    """No zeros: the vote's own. z zeros: a bit each for who votes, and P - z signs. All zero: nothing."""
    x_CP = rows(3)
    x_CP[1, :10], x_CP[2] = 0, 0
    x_CP[0][x_CP[0] == 0] = 1.0
    plain, own = vote.apply(x_CP.clone(), sender(3))
    sent, bits = Abstaining(vote).apply(x_CP.clone(), sender(3))
    assert bits.tolist() == [own, own + P - 10, 0]
    assert torch.equal(sent[0], plain[0])
    assert torch.equal(sent[1, 10:], plain[1, 10:])
    assert not sent[1, :10].any()
    assert not sent[2].any()


@pytest.mark.parametrize("vote", SIGNS, ids=repr)
def test_without_zeros_nothing_changes(vote):
    """Neither values nor bits of clients who have something to say everywhere."""
    x_CP = rows(4)
    x_CP[x_CP == 0] = 1.0
    both = [v.apply(x_CP.clone(), sender(4)) for v in (vote, with_forced_abstention(vote))]
    assert torch.equal(both[0][0], both[1][0])
    assert both[0][1] == both[1][1]


def test_metrics_count_bits_of_abstentions():
    sim = experiment(MajorityVote(vote=PLAIN, lr=0.02), rounds=2, evaluate_every=1)
    count, dead = 3 * (8 + DEAD) + 3, 3 * DEAD
    bits = sim.run(None).metrics["bits_up"].tolist()
    assert bits == [0, 5 * (2 * count - dead), 10 * (2 * count - dead)]
    one_bit = experiment(MajorityVote(vote=PLAIN, lr=0.02, zeros="vote"), rounds=1).run(None)
    assert one_bit.metrics["bits_up"].iloc[-1] == 5 * count
