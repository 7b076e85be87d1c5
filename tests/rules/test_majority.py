"""Majority votes against a naive loop; ties, bits and blocks."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from raysim._core import streams
from tests.rules.votes import PLAIN, StochasticSign, moved, voting, with_gradients
from tests.support.experiments import digits
from tests.support.personal_models import Stepwise

MajorityVote = rs.rules.MajorityVote
N, D = 7, 8
DATA = rs.data.Quadratic(clients=N, dimension=D, examples=8, condition=4.0)


def uniform(seed, round, client, P):
    """What a client draws for its vote: its own key of the round, the message and the purpose."""
    name = "uplink.first_gradient.0.0"
    return streams.uniform(streams.key(streams.key(seed, round, "client", client, name), "sign"), P).numpy()


def naive(sim, rate):
    """Section by section: gradients, votes, their majority or the server's feedback, the step. In double precision."""
    rule, data = sim.rule, sim.data.load()
    X, y = (a.reshape(N, 8, -1).astype(np.float64) for a in (data.x_train, data.y_train))
    x = next(sim.initial_model().parameters()).detach().numpy()[0].astype(np.float64)
    e = np.zeros(D)
    for k in range(sim.rounds):
        ids, total = sample_cohort_ids(sim.seed, k, N, sim.cohort_size(N)), np.zeros(D)
        for m in ids:
            g = X[m].T @ (X[m] @ x - y[m][:, 0]) / 8
            if rule.vote == PLAIN:
                total += np.where(g >= 0, 1, -1)
            else:
                b = rule.vote.bound
                chance = (b + np.clip(g, -b, b)) / (2 * b)
                total += np.where(uniform(sim.seed, k, int(m), D) < chance, 1, -1)
        coins = np.where(streams.bits(streams.key(sim.seed, k, "server", "ties"), D).numpy() < 0, 1, -1)
        p = total / len(ids) + e if rule.feedback else total
        s = np.where(p > 1e-9, 1, np.where(p < -1e-9, -1, coins * (rule.ties == "random")))
        if rule.feedback:
            assert np.abs(p).min() > 1e-5, "float32 would take this tie for none: choose another seed"
            answer = np.abs(p).sum() / D * s
            e = p - answer
            s = answer
        x = x - rate(k) * s
    return x


@pytest.mark.slow
@pytest.mark.parametrize(
    ("vote", "ties", "cohort"),
    [
        (PLAIN, "zero", 4),
        (PLAIN, "random", None),
        (StochasticSign(bound=3.0), "zero", None),
        (StochasticSign(bound=3.0), "random", 4),
    ],
    ids=repr,
)
def test_equals_naive_over_twenty_rounds(vote, ties, cohort):
    """With an even cohort of four, ties are frequent."""
    sim = voting(MajorityVote(vote=vote, lr=0.02, ties=ties), 20, DATA, cohort=cohort)
    np.testing.assert_allclose(sim.run(None).x_P, naive(sim, lambda k: 0.02), rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(("vote", "ties"), [(PLAIN, "zero"), (StochasticSign(bound=3.0), "random")], ids=repr)
def test_server_feedback_equals_naive_over_twenty_rounds(vote, ties):
    sim = voting(MajorityVote(vote=vote, lr=0.1, ties=ties, feedback=True), 20, DATA, cohort=5, seed=6)
    np.testing.assert_allclose(sim.run(None).x_P, naive(sim, lambda k: 0.1), rtol=1e-4, atol=1e-5)


def test_schedules_of_the_step_size():
    lr = rs.schedules.Step(lr=0.2, every=3, factor=0.5)
    sim = voting(MajorityVote(vote=PLAIN, lr=lr), 9, DATA)
    np.testing.assert_allclose(
        sim.run(None).x_P, naive(sim, lambda k: 0.2 * 0.5 ** (k // 3)), rtol=1e-4, atol=1e-5
    )


# ---- ties ----------------------------------------------------------------------------------------------------


def test_ties():
    """Ties leave every coordinate in place, or move it by ±lr, fairly and each round anew."""
    zero, random = (
        moved([-1, 1], MajorityVote(vote=PLAIN, lr=0.01, ties=t), 1, copies=400) for t in ("zero", "random")
    )
    assert (zero == 0).all()
    np.testing.assert_allclose(np.abs(random), 0.01, rtol=1e-3)
    assert abs(random.mean()) < 0.01 * 2 * np.sqrt(np.log(2e9) / 800)  # wrong by chance once in 10^9
    second = moved([-1, 1], MajorityVote(vote=PLAIN, lr=0.01, ties="random"), 2, copies=400)
    assert len(np.unique(second.round(3))) == 3


# ---- bits and metrics ----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "up", "down"),
    [
        (MajorityVote(vote=PLAIN, lr=0.1), D, 2 * D),
        (MajorityVote(vote=PLAIN, lr=0.1, ties="random"), D, D),
        (MajorityVote(vote=PLAIN, lr=0.1, feedback=True), D, 2 * D + 32),
        (MajorityVote(vote=PLAIN, lr=0.1, feedback=True, ties="random"), D, D + 32),
        (MajorityVote(vote=StochasticSign(bound="max", scaled=True), lr=0.1), D + 32, 2 * D),
        (MajorityVote(vote=rs.compressors.DPSign(epsilon=0.5, delta=0.1, sensitivity=1.0), lr=0.1), D, 2 * D),
    ],
    ids=repr,
)
def test_bits(rule, up, down):
    """Three voters a round; the model once, and then every answer, to all seven."""
    metrics = voting(rule, 4, DATA, cohort=3, evaluate_every=1).run(None).metrics
    assert metrics["bits_up"].tolist() == [3 * up * k for k in range(5)]
    assert metrics["bits_down"].tolist() == [0] + [N * (32 * D + down * k) for k in range(4)]


@pytest.mark.parametrize(("gradients", "margin"), [([1, 1, 2], 1.0), ([1, 1, -1], 1 / 3), ([1, -1], 0.0)])
def test_vote_margin(gradients, margin):
    sim, _ = with_gradients(gradients, MajorityVote(vote=PLAIN, lr=0.01), 1, copies=3)
    assert sim.run(None).metrics["vote_margin"].iloc[-1] == pytest.approx(margin)


# ---- nothing depends on where it ran -------------------------------------------------------------------------

RULES = [
    MajorityVote(vote=PLAIN, lr=0.003),
    MajorityVote(vote=StochasticSign(bound=0.2), lr=0.003, ties="random"),
    MajorityVote(vote=StochasticSign(bound="max", scaled=True), lr=0.1, feedback=True),
]
STEP = rs.Local(optimizer=rs.optimizers.SGD(lr=1.0), steps=1, batch_size=8)


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES, ids=repr)
def test_results_do_not_depend_on_blocks(rule):
    """Votes are whole numbers, whose sums are exact; scaled ones are added in the tree's order, blocks or no."""
    first, *others = (
        digits(rule=rule, local=STEP, execution=rs.Execution(form="loop", block=block)).run(None).x_P
        for block in (1, 3, 8)
    )
    exact = {"rtol": 1e-4, "atol": 1e-6} if rule.vote == RULES[2].vote else {"rtol": 0, "atol": 0}
    for other in others:
        torch.testing.assert_close(other, first, **exact)


@pytest.mark.filterwarnings("ignore:The model is a single number:UserWarning")
def test_the_uplink_is_applied_before_the_vote():
    """All clients flipped: every vote is the opposite."""
    rule = MajorityVote(vote=PLAIN, lr=0.01)
    flipped = moved([1, 1, -3], rule, 1, uplink=(rs.attacks.SignFlip(hostile=1.0),))
    np.testing.assert_allclose(flipped, -moved([1, 1, -3], rule, 1), rtol=1e-4)


def test_probes_see_each_clients_own_step():
    sim = voting(MajorityVote(vote=PLAIN, lr=0.1), 1, DATA)
    run = Stepwise(sim)
    rows_CP = run.clients().rows(sim.rule.models, run.server, measure=True)
    data, x = DATA.load(), run.server.x_P.double().numpy()
    for m, row in enumerate(rows_CP):
        X, y = data.x_train[8 * m : 8 * m + 8], data.y_train[8 * m : 8 * m + 8, 0]
        np.testing.assert_allclose(row, x - 0.1 * X.T @ (X @ x - y) / 8, rtol=1e-4, atol=1e-5)
