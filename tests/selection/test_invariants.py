"""Laws that every selection keeps, the user's own too."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._coordinator.prepare import prepare
from raysim._coordinator.rounds.round_scheduler import RoundScheduler
from raysim._experiment import config
from raysim.parts import Selection
from tests.selection.small import clients, cohorts
from tests.support import invariants
from tests.support.experiments import as_swept, digits, same, stop_after

pytestmark = pytest.mark.filterwarnings("ignore:A round is skipped")


@dataclass(frozen=True)
class Tired(Selection):
    """Keeps an array, and draws from NumPy's global generator."""

    rest: float = 0.5

    def choose(self, pool):
        tired_N = pool.state["tired"] = pool.state.get("tired", np.zeros(pool.total)) * self.rest
        ids = pool.draw(pool.size, np.random.random(pool.total) / (1 + tired_N + pool.times_N))  # noqa: NPY002
        tired_N[ids] += 1
        return ids


def slowest(pool, spare: int = 1):
    ids = pool.available(np.argsort(-np.nan_to_num(pool.seconds_N, nan=np.inf), kind="stable"))
    return ids[: pool.size - spare]


BUILT_IN = [part for cls in config.classes(Selection).values() for part in config.examples(cls)[-1:]]
each = pytest.mark.parametrize(
    "selection", [*BUILT_IN, Tired(), slowest], ids=lambda s: getattr(s, "__name__", type(s).__name__)
)
DEVICES = rs.Devices(
    speed=rs.devices.LogNormal(), up=1e5, availability=rs.devices.Sessions(30, 10), dropout=0.1
)


def timed(selection, **changes):
    fields = {"cohort": 5, "rounds": 5, "devices": DEVICES, "downlink": rs.compressors.Natural()}
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8)
    return digits(selection=selection, model=rs.models.Linear(), local=local, **(fields | changes))


@pytest.mark.slow
@each
def test_a_run_resumes_to_the_last_bit(selection, tmp_path, monkeypatch):
    sim = timed(selection, waiting=rs.devices.FirstOf(3))
    whole = sim.run(None)
    with monkeypatch.context() as patch:
        stop_after(patch, 3)
        assert sim.run(tmp_path).status == "stopped"
    assert same(whole, rs.resume(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize("selection", BUILT_IN, ids=repr)
def test_the_same_bits_on_any_number_of_hosts(selection, tmp_path):
    invariants.assert_same_everywhere(timed(selection, rule=rs.rules.Scaffold(), rounds=3), tmp_path)


@each
def test_yaml_and_back(selection):
    sim = timed(selection)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim


@pytest.mark.slow
@pytest.mark.parametrize(
    "selection", [Tired(), *(s for s in BUILT_IN if type(s).__name__ in ("RoundRobin", "Oort"))], ids=repr
)
def test_a_round_over_budget_leaves_no_trace(selection, tmp_path):
    sim = timed(selection, devices=rs.Devices(speed=rs.devices.LogNormal()))
    assert sim.replaced(stop=rs.Stop(client_updates=12)).run(tmp_path).reason
    resumed = rs.resume(tmp_path, overrides=["stop=[]"])
    assert torch.equal(sim.run(None).x_P, resumed.x_P)


@pytest.mark.slow
@each
def test_only_clients_that_are_online_begin(selection):
    sim = timed(selection, record="clients")
    result, times = sim.run(None), prepare(sim).times
    assert any(cohorts(result))
    for cohort, begin in zip(cohorts(result), result.metrics["sim_seconds"], strict=False):
        now = round(begin * 1e9)
        assert (times.next(np.array(cohort, np.int64), now) == now).all()


@pytest.mark.slow
@each
def test_only_eligible_clients_take_part_until_there_is_none(selection, monkeypatch):
    monkeypatch.setattr(RoundScheduler, "eligible", lambda self, server: np.arange(6) >= server.round)
    with pytest.warns(UserWarning, match="No client may still take part: the run ends after round 6"):
        result = clients(selection=selection, cohort=3, rounds=10, devices=rs.Devices()).run(None)
    chosen = cohorts(result)
    assert len(chosen) == 6
    assert all(client >= round for round, cohort in enumerate(chosen) for client in cohort)


@pytest.mark.parametrize(
    ("changes", "left"),
    [
        ({"rule": rs.rules.Gossip(rs.topologies.Ring())}, 5),
        ({"rule": rs.rules.Robust(rs.aggregators.Krum(1))}, 4),
    ],
)
def test_a_run_ends_when_too_few_are_eligible_for_its_rule(changes, left, monkeypatch):
    monkeypatch.setattr(RoundScheduler, "eligible", lambda self, server: np.arange(6) >= server.round)
    with pytest.warns(UserWarning, match=f"Only {left} of 6 clients may still take part"):
        clients(cohort=None, rounds=10, **changes).run(None)


@pytest.mark.slow
@pytest.mark.parametrize("selection", [rs.selection.RoundRobin(), rs.selection.PowerOfChoice(8)], ids=repr)
def test_sweeps_do_not_lose_it(selection):
    sim = as_swept(timed(selection, devices=None, rounds=2))
    first, second = rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, progress=False).runs
    for run in (first, second):
        assert [row["loss"] for row in run.rows] == sim.replaced(run.values).run(None).metrics[
            "loss"
        ].tolist()


@pytest.mark.parametrize("selection", [s for s in BUILT_IN if s != rs.selection.Uniform()], ids=repr)
@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"rule": rs.rules.FedBuff(buffer=2)}, "FedBuff is asynchronous"),
        ({"rule": rs.rules.Gossip(rs.topologies.Ring())}, "Gossip needs every client"),
        ({"devices": rs.Devices(collectives=True)}, "collectives needs every client"),
        (
            {"local": rs.Local(optimizer=rs.optimizers.ScheduleFreeAdamW(0.1), steps=1, keep_state=True)},
            "keep_state",
        ),
    ],
)
def test_refused_where_no_cohort_is_chosen(selection, changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        clients(selection=selection, cohort=None, **changes)
