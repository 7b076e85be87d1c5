"""All numbers of all probes equal their definitions, computed one client after the other in float64."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.probes import Consensus, Drift, GradientDeviation, GradientVariance
from tests.probes import naive
from tests.probes.own import Halfway
from tests.support.experiments import digits

RING = rs.topologies.Ring()
ALL = (GradientDeviation(), GradientVariance(), Consensus(), Drift())
FULL = rs.Local(optimizer=rs.optimizers.SGD(lr=naive.LR), steps=naive.STEPS)
# Float32 against float64: D is a difference of gradients that agree in a digit or two.
NEAR = {"rel": 1e-4, "abs": 1e-7}


def everyone(**changes):
    """Return an experiment with nine different clients, all in every round, with full batches."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=9, alpha=0.3),
        "local": FULL,
        "rule": rs.rules.Averaging(weighting="uniform"),
        "cohort": None,
        "rounds": 3,
        "probes": ALL,
        "execution": rs.Execution(block=2),
    }
    return digits(**(fields | changes))


def seen(row, expected):
    """Return the expected columns of a row."""
    return {name: row[name] for name in expected}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "W"),
    [
        (rs.rules.Averaging(weighting="uniform"), np.full((9, 9), 1 / 9)),
        (Halfway(), 0.5 * np.eye(9) + 0.5 / 9),
        (rs.rules.Gossip(RING), RING.mixing(9, 0).toarray()),
    ],
    ids=["averaging", "halfway", "gossip"],
)
def test_every_number_of_every_probe(rule, W):
    """For rules that combine the clients' trained models as x_i <- sum_j w_ij y_j."""
    sim = everyone(rule=rule)
    metrics, reference = sim.run(None).metrics, naive.Naive(sim)
    own = reference.x.repeat(9, 1)
    for r in range(1, 4):
        expected = naive.variance(reference, own.mean(0))
        models = torch.stack([reference.trained(c, w) for c, w in enumerate(own)])
        own = torch.from_numpy(W) @ models
        expected |= naive.deviation(reference, models) | naive.consensus(own)
        assert seen(metrics.loc[r], expected) == pytest.approx(expected, **NEAR)


def assert_variance(sim):
    """Check the numbers of GradientVariance in the first round, and return them."""
    reference = naive.Naive(sim)
    expected = naive.variance(reference, reference.x)
    assert seen(sim.run(None).metrics.loc[1], expected) == pytest.approx(expected, **NEAR)
    return expected


def test_both_probes_of_drift_agree():
    both, alone = (everyone(probes=p).run(None).metrics["drift"] for p in (ALL[:1], ALL[3:]))
    assert both.equals(alone)


def test_variance_of_clients_that_almost_agree():
    """V is 1e-4 of ||∇f||², so a difference of float32 numbers would have three digits."""
    data = rs.data.Digits().load()
    rng = np.random.Generator(np.random.PCG64(0))
    x, y = data.x_train[:200], data.y_train[:200]
    tile = np.concatenate([x + 0.02 * rng.standard_normal(x.shape) for _ in range(4)]).astype(np.float32)
    sim = everyone(
        data=rs.data.Arrays(x_train=tile, y_train=np.tile(y, 4), x_test=x, y_test=y),
        partition=rs.partitions.Explicit(indices=np.split(np.arange(800), 4)),
        model=rs.models.Linear(),
        rounds=1,
        probes=(GradientVariance(),),
    )
    assert assert_variance(sim)["gradient_variance_relative"] < 2e-3


def regression(x, y):
    """Return one round of a linear model without bias, for four clients with ten examples each."""
    return everyone(
        data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y),
        partition=rs.partitions.Explicit(indices=np.split(np.arange(40), 4)),
        model=rs.models.Linear(bias=False),
        rounds=1,
    )


def test_clients_without_a_gradient_have_no_direction():
    rng = np.random.Generator(np.random.PCG64(1))
    x, y = (rng.standard_normal(s).astype(np.float32) for s in ((40, 3), (40, 2)))
    x[:10] = y[:10] = 0
    assert_variance(regression(x, y))


def test_undefined_numbers_are_omitted():
    x, y = np.zeros((40, 3), np.float32), np.zeros((40, 2), np.float32)
    row = regression(x, y).run(None).metrics.loc[1]
    assert row[["gradient_variance", "deviation", "drift", "consensus"]].tolist() == [0, 0, 0, 0]
    gone = {"gradient_variance_relative", "gradient_cosine", "deviation_relative", "lipschitz"}
    assert not gone & set(row.index)


def test_one_client():
    result = everyone(cohort=1).run(None)
    row = result.metrics.loc[3]
    assert result.status == "finished"
    assert row[["gradient_variance", "deviation", "deviation_relative", "drift"]].tolist() == [0, 0, 0, 0]
    assert not {"gradient_cosine", "lipschitz"} & set(row.index)


def test_no_local_steps():
    row = everyone(local=rs.Local(optimizer=FULL.optimizer, steps=0), rounds=1).run(None).metrics.loc[1]
    assert row[["deviation", "drift"]].tolist() == pytest.approx([0, 0], abs=1e-6)
    assert row["gradient_variance"] > 0


def test_numbers_that_are_not_finite_are_omitted():
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=1e30), steps=4)
    model = rs.models.MLP(hidden=(16,))
    runs = [everyone(local=local, model=model, probes=p).run(None) for p in ((), ALL)]
    assert [r.status for r in runs] == ["diverged", "diverged"]
    assert len(runs[0].metrics) == len(runs[1].metrics)
