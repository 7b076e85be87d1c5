"""Trials with simulated time, personal layers or more measurements stack, and end where their separate runs end."""

import pytest
from torch import nn

import raysim as rs
from raysim.optimizers import SGD
from raysim.rules import FedProx, Gossip, Scaffold
from tests.support.experiments import arrays
from tests.tuning.stacks import (
    every,
    experiment,
    rates,
    together,
    why_not_stacked,
)

DEVICES = rs.Devices(step_seconds=0.1, speed=rs.devices.Pareto(cap=10), up=1e5)
TIMES = {
    "no time": {},
    "devices": {"devices": DEVICES},
    "deadline": {"devices": DEVICES, "waiting": rs.devices.Deadline(seconds=0.8)},
    "equal time": {"devices": DEVICES, "steps": 6, "local.work": "equal time"},
    "time budget": {"devices": DEVICES, "stop": (rs.Stop(sim_seconds=5.0),)},
}
MEASURED = {
    "plain": {},
    "clients' tests": {"evaluation": rs.Evaluation(test=0.25, validation=0.2, every=4)},
    "tuned": {"evaluation": rs.Evaluation(test=0.25, models=("server", "own", "tuned"), clients=5)},
    "unseen": {"evaluation": rs.Evaluation(unseen=0.3)},
    "metrics": {"evaluation": rs.Evaluation(test=0.25, metrics=(rs.metrics.MacroF1(),))},
}
METHODS = {
    "FedAvg": {},
    "FedPer": {"keep": ("*3.*",)},
    "FedProx with own layers": {"keep": ("*.bias",), "rule": FedProx(mu=0.3)},
    "SCAFFOLD": {"rule": Scaffold()},
    "compressed": {"uplink": (rs.compressors.Feedback(rs.compressors.RandomK(fraction=0.5, scaled=False)),)},
}


def trials(*settings):
    changes = {"data": arrays(n=160), "rounds": 6}
    for each in settings:
        changes |= each
    paths = {path: changes.pop(path) for path in list(changes) if "." in path}
    return [sim.replaced(paths) for sim in every(rates(values=(0.02, 0.4)), **changes)]


CASES = [
    ("no time", "clients' tests", "FedPer"),
    ("no time", "metrics", "compressed"),
    ("devices", "tuned", "SCAFFOLD"),
    ("devices", "unseen", "compressed"),
    ("deadline", "plain", "FedProx with own layers"),
    ("deadline", "clients' tests", "SCAFFOLD"),
    ("equal time", "tuned", "FedAvg"),
    ("equal time", "unseen", "FedPer"),
    ("time budget", "clients' tests", "FedAvg"),
    ("time budget", "metrics", "SCAFFOLD"),
]
"""Every kind of time is here twice, and every measurement and method at least once."""
REFUSED = [
    ("time budget", "tuned", "FedPer"),
    ("time budget", "unseen", "FedProx with own layers"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("time", "measured", "method"), CASES)
def test_a_stack_has_the_metrics_of_separate_runs(time, measured, method):
    together(trials(TIMES[time], MEASURED[measured], METHODS[method]))


@pytest.mark.parametrize(("time", "measured", "method"), [*REFUSED, ("time budget", "tuned", "FedAvg")])
def test_personal_models_under_a_budget_train_alone(time, measured, method):
    stack = trials(TIMES[time], MEASURED[measured], METHODS[method])
    assert "a budget and personal models" in why_not_stacked(stack)


def normalised():
    return nn.Sequential(nn.Linear(5, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Dropout(0.2), nn.Linear(8, 3))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("measured", "keep", "form"),
    [
        ("plain", (), "fused"),
        ("tuned", ("1.*",), "stacked"),
        ("metrics", ("*.running_*",), "fused"),
        ("tuned", ("4.*",), "fused"),
    ],
    ids=str,
)
def test_with_batch_normalisation(measured, keep, form):
    own = {"model": rs.models.Custom(normalised), "keep": keep, "execution": rs.Execution(form)}
    whole_batches = {"partition": rs.partitions.IID(5), "batch_size": 8}
    together(trials(TIMES["deadline"], MEASURED[measured], own, whole_batches))


@pytest.mark.slow
def test_own_models_of_gossip_are_measured_in_their_trial():
    evaluation = rs.Evaluation(test=0.25, models=("own", "tuned"))
    many = {
        "partition": rs.partitions.Dirichlet(clients=20, alpha=5.0),
        "data": arrays(n=600),
        "cohort": None,
    }
    together(
        trials(many, {"rule": Gossip(rs.topologies.Ring()), "evaluation": evaluation, "devices": DEVICES})
    )


@pytest.mark.slow
def test_each_trial_has_its_own_clock():
    """A line search takes more passes from a larger first step, and so more time."""
    results = together(every(rates(rs.optimizers.Armijo, (0.5, 8.0, 100.0)), devices=DEVICES))
    assert len({result.metrics["sim_seconds"].iloc[-1] for result in results}) == 3


def test_a_head_with_steps_of_its_own_trains_alone():
    stack = [
        experiment(SGD(lr=lr), keep=("*3.*",), steps=4).replaced({"local.head_steps": 2}) for lr in (0.1, 0.2)
    ]
    assert "local.head_steps" in why_not_stacked(stack)
