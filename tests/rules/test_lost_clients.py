"""A client whose training diverges ends averaging, and counts as hostile under robust rules."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.support.experiments import arrays

CLIENTS, LOST, LR, ROUNDS = 7, 2, 0.1, 6
SHARES = np.array_split(np.arange(60), CLIENTS)
SOUND = [c for c in range(CLIENTS) if c != LOST]


def experiment(rule, lost=(LOST,), **changes):
    """Least squares; some clients hold inputs whose squares are beyond float32."""
    data = arrays()
    x, y = data.x_train.copy(), data.x_train[:, :3] ** 2 - 0.3
    for client in lost:
        x[SHARES[client]] = 1e30
    fields = {
        "data": rs.data.Arrays(x_train=x, y_train=y, x_test=data.x_test, y_test=y[:10]),
        "partition": rs.partitions.Explicit(indices=SHARES),
        "model": rs.models.Linear(bias=False),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=LR), steps=1),
        "rule": rule,
        "rounds": ROUNDS,
    }
    return rs.Simulation(**(fields | changes))


def by_hand(sim, combine):
    """Each client's step from x, combined; and the mean loss of those that are not lost, before the last round."""
    data, net = sim.data.load(), sim.initial_model()
    (weight,) = net.parameters()
    x, y = torch.from_numpy(data.x_train), torch.from_numpy(data.y_train)
    for _ in range(sim.rounds):
        losses = [0.5 * (net(x[share]) - y[share]).square().sum(1).mean() for share in SHARES]
        moves = torch.stack([-LR * torch.autograd.grad(loss, weight)[0] for loss in losses])
        train_loss = np.average([losses[c].item() for c in SOUND], weights=[len(SHARES[c]) for c in SOUND])
        with torch.no_grad():
            weight += combine(moves)
    return weight.detach().reshape(-1), train_loss


def median(moves):
    return torch.from_numpy(np.sort(moves.numpy(), axis=0)[CLIENTS // 2])


def turned(moves):
    """The lost client sends a tenth of the others' mean, turned round."""
    return (moves[SOUND].sum(0) - 0.1 * moves[SOUND].mean(0)) / CLIENTS


def zero(moves):
    """It counts, but does not move."""
    return moves[SOUND].sum(0) / CLIENTS


LIE = rs.attacks.InnerProduct(hostile=(LOST,), scale=0.1)
# Next to no noise, and a clipping that no other row feels.
PRIVATE = rs.privacy.GaussianMechanism(noise_multiplier=1e-9, clip=rs.privacy.Clip(norm=100.0), delta=1e-5)
CASES = [
    (rs.rules.Robust(aggregator=rs.aggregators.Median()), (), median),
    (rs.rules.Robust(aggregator=rs.aggregators.Mean()), (LIE,), turned),
    (rs.rules.Averaging(weighting="uniform"), (PRIVATE,), zero),
]


@pytest.mark.filterwarnings("ignore:epsilon is not computed")
@pytest.mark.parametrize(("rule", "uplink", "combine"), CASES)
def test_robust_rules_and_private_means_continue(rule, uplink, combine):
    sim = experiment(rule, uplink=uplink)
    with pytest.warns(UserWarning, match="clients diverged") as told:
        result = sim.run(None)
    assert sum("diverged" in str(w.message) for w in told) == 1  # not in every round
    expected, train_loss = by_hand(sim, combine)
    assert result.status == "finished"
    torch.testing.assert_close(result.x_P, expected, rtol=1e-4, atol=1e-6)
    last = result.metrics.iloc[-1]
    assert last["train_loss"] == pytest.approx(train_loss, rel=1e-4)
    assert last["lost_clients"] == 1


def test_votes_continue():
    rule = rs.rules.MajorityVote(vote=rs.compressors.Sign(scale="none"), lr=0.01)
    with pytest.warns(UserWarning, match="clients diverged"):
        result = experiment(rule).run(None)
    assert result.status == "finished"
    assert result.metrics["loss"].iloc[-1] < result.metrics["loss"].iloc[0]


@pytest.mark.parametrize(
    ("rule", "lost"),
    [
        (rs.rules.Averaging(), (LOST,)),
        (rs.rules.Robust(aggregator=rs.aggregators.Mean()), (LOST,)),
        (rs.rules.Robust(aggregator=rs.aggregators.Median()), range(CLIENTS)),
    ],
)
@pytest.mark.filterwarnings("ignore:The training of some clients")
def test_other_rules_diverge(rule, lost):
    assert experiment(rule, lost).run(None).status == "diverged"
