"""The metric "epsilon" counts the right releases."""

import sys

import dp_accounting as dp
import numpy as np
import pytest

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from tests.support.experiments import digits

AdaptiveClip, Clip, Gaussian = rs.privacy.AdaptiveClip, rs.privacy.Clip, rs.privacy.GaussianMechanism
UNIFORM = rs.rules.Averaging(weighting="uniform")
KEEPING = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=2, keep_state=True)
DELTA = 1e-4
REPLACE = dp.NeighboringRelation.REPLACE_ONE


def gaussian(z=2.0, **fields):
    return Gaussian(**({"noise_multiplier": z, "clip": Clip(norm=0.5), "delta": DELTA} | fields))


def spent(mechanism=None, **changes):
    """Return ε after each round."""
    sim = digits(**({"rule": UNIFORM, "uplink": (mechanism or gaussian(),), "rounds": 6} | changes))
    return sim.run(None).metrics["epsilon"].iloc[1:].to_numpy()


def composed(*events, times):
    """Return dp-accounting's ε after these events, repeated once, twice and so on."""
    accountant = dp.rdp.RdpAccountant(neighboring_relation=REPLACE)
    for event in events:
        accountant.compose(event)
    orders, rdp = accountant.orders, accountant.rdp
    return [dp.rdp.compute_epsilon(orders, n * rdp, DELTA)[0] for n in range(1, times + 1)]


def sampled(*sigma, cohort=8, clients=30):
    event = dp.ComposedDpEvent([dp.GaussianDpEvent(s) for s in sigma])
    return dp.SampledWithoutReplacementDpEvent(clients, cohort, event)


def most(rounds, cohort=8, clients=30):
    """Return the largest number of rounds in which a client took part so far."""
    counts = np.zeros(clients, int)
    for round in range(rounds):
        counts[sample_cohort_ids(0, round, clients, cohort)] += 1
    return counts.max()


@pytest.mark.slow
def test_equals_the_package_for_hidden_cohorts():
    """A row changes by up to 2S, so the noise multiplier is z / 2."""
    np.testing.assert_allclose(spent(rounds=4), composed(sampled(1.0), times=4), rtol=1e-9)


@pytest.mark.slow
def test_equals_the_package_for_clients_added_or_removed():
    """An added client pushes another out of a cohort of fixed size, so the sum changes by up to 2S."""
    event = dp.PoissonSampledDpEvent(8 / 30, dp.GaussianDpEvent(1.0))
    accountant = dp.rdp.RdpAccountant().compose(event, 4)
    with pytest.warns(UserWarning, match="selection Poisson"):
        found = spent(gaussian(2.0, neighbours="add_or_remove"), cohort=8, rounds=4)[-1]
    assert found == pytest.approx(accountant.get_epsilon(DELTA), rel=1e-9)
    assert found < spent(gaussian(2.0), cohort=8, rounds=4)[-1]


def test_full_participation_has_no_amplification():
    expected = composed(dp.GaussianDpEvent(1.0), times=3)
    np.testing.assert_allclose(spent(cohort=None, rounds=3), expected, rtol=1e-9)


def of_participants(*sigma, rounds=6):
    """Return ε if clients pay for the rounds in which they took part."""
    epsilons = composed(*map(dp.GaussianDpEvent, sigma), times=rounds)
    return [epsilons[most(t) - 1] for t in range(1, rounds + 1)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "sigma"),
    [
        ({"rule": rs.rules.Averaging(weighting="examples")}, [1.0]),
        ({"local": KEEPING}, [1.0]),
        ({"rule": rs.rules.Scaffold()}, [1.0, 1.0]),
        ({"mechanism": gaussian(at="client")}, [1.0]),
        ({"mechanism": gaussian(at="client"), "rule": rs.rules.Scaffold()}, [1.0, 1.0]),
    ],
    ids=["unequal weights", "clients keep something", "two releases", "at the client", "two at the client"],
)
def test_clients_pay_for_their_own_rounds_if_cohorts_are_known(changes, sigma):
    np.testing.assert_allclose(spent(**changes), of_participants(*sigma), rtol=1e-9)


@pytest.mark.slow
def test_equal_sizes_do_not_count_as_equal_weights():
    alike = rs.partitions.IID(clients=30)
    fields = {"partition": alike, "data": rs.data.Quadratic(clients=30, dimension=4, examples=8)}
    fields |= {"model": rs.models.Linear(bias=False)}
    assert spent(rule=rs.rules.Averaging(weighting="examples"), **fields)[0] == pytest.approx(
        of_participants(1.0)[0]
    )
    assert spent(**fields)[0] == pytest.approx(composed(sampled(1.0), times=1)[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "sigma"),
    [
        ({"rule": rs.rules.MimeLite(weighting="uniform")}, [1.0, 1.0]),
        ({"mechanism": gaussian(clip=AdaptiveClip(initial=0.5, noise=1.5))}, [1.0, 1.5]),
    ],
    ids=["a mean gradient and an update", "an update and the number of short rows"],
)
def test_two_releases_on_one_hidden_cohort_count_as_one_with_less_noise(changes, sigma):
    found = spent(**changes, rounds=3)
    np.testing.assert_allclose(found, composed(sampled(*sigma), times=3), rtol=1e-9)


@pytest.mark.slow
def test_without_the_package_one_warning_and_no_number(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "dp_accounting", None)
    sim = digits(rule=UNIFORM, uplink=(gaussian(),), rounds=4)
    with pytest.warns(UserWarning, match=r"epsilon .*pip install dp-accounting") as told:
        result = sim.run(tmp_path / "run")
    assert len(told) == 1
    assert "epsilon" not in result.metrics
    monkeypatch.undo()  # what was released was counted all the same
    longer = rs.resume(tmp_path / "run", sim.replaced(rounds=5))
    assert longer.metrics["epsilon"].iloc[-1] == pytest.approx(composed(sampled(1.0), times=5)[-1])
