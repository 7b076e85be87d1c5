"""What raysim is for: four families of rules, actors, Ray Tune and resuming."""

import signal

import numpy as np
import pytest
from ray import tune

import raysim as rs
from tests.support.experiments import as_swept, digits, same
from tests.system.reference.comparison import COVERING, differences
from tests.system.reference.features import experiment
from tests.system.reference.simulator import Simulator

pytestmark = pytest.mark.usefixtures("unchanged_product")


@pytest.mark.filterwarnings("ignore")  # as in the pair tests, whose features may have no effect together
@pytest.mark.parametrize("rule", ["averaging", "gossip", "leader", "FedGA"])
def test_each_family_agrees_with_the_plain_simulator(rule):
    choice = dict(COVERING.completed([("rule", rule), ("form", "stacked")]))
    reference = Simulator(experiment(choice | {"form": "looped"})).run()
    assert list(differences(experiment(choice).run(None), reference)) == []


def press_ctrl_c(event):
    if isinstance(event, rs.events.RoundDone) and event.round == 2:
        signal.raise_signal(signal.SIGINT)


def test_a_resumed_run_equals_an_uninterrupted_one(tmp_path):
    sim = digits(rule=rs.rules.Scaffold())
    stopped = sim.run(tmp_path, on_event=press_ctrl_c)
    assert stopped.status == "stopped"
    assert 0 < stopped.metrics["round"].max() < sim.rounds
    assert same(rs.resume(tmp_path), sim.run(None))


@pytest.mark.slow
def test_two_actors_give_the_bits_of_one_process(ray_session):
    assert same(digits(placement=rs.Placement(actors=2)).run(None), digits().run(None))


@pytest.mark.slow
def test_ray_tune_sweeps_step_and_batch_size_as_single_runs_do(ray_session, tmp_path):
    over = {"local.optimizer.lr": [0.03, 0.3], "local.batch_size": [8, 32]}
    found = rs.tuning.sweep(digits(), over, metric="loss", how="tune", concurrent=1, folder=tmp_path)
    trials = found.trials()
    alone = [
        as_swept(digits()).replaced(values).run(None) for values in trials[list(over)].to_dict("records")
    ]
    assert len(alone) == 4
    assert np.allclose(trials["value"], [run.metrics["val_loss"].iloc[-1] for run in alone], rtol=1e-4)
    assert tune.Tuner.can_restore(str(tmp_path / "tune"))
