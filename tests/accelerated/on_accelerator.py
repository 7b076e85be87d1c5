"""Everything that runs on a GPU, on an accelerator that counts: the CPU's numbers, and few calls.

``tests/test_accelerator.py`` runs this in a process of its own.
"""

import pytest
import torch

import raysim as rs
from raysim import spec
from raysim.core.interfaces import Optimizer, Probe
from raysim.engine.agreement import failure_on
from raysim.network.function import NetworkFunction
from raysim.runtime import prepare as preparing
from raysim.runtime.actors.local_fleet import LocalFleet
from raysim.runtime.prepare import prepare
from tests import laws
from tests.accelerated.accelerator import DEVICE, Accelerator
from tests.channel.test_transforms import TRANSFORMS, experiment
from tests.experiments import digits
from tests.rules.test_laws import FEW, RULES

SGD = rs.optimizers.SGD
FEWER = rs.data.Arrays(FEW.x_train[:180], FEW.y_train[:180], FEW.x_test, FEW.y_test)
examples = lambda kind: [
    pytest.param(plugin, id=f"{name}-{i}")
    for name, cls in spec.classes(kind).items()
    for i, plugin in enumerate(spec.examples(cls))
]


def on_accelerator(ready):
    """The server after a prepared run, and what was asked of the device."""
    with Accelerator() as device:
        server, _ = laws.played(ready, LocalFleet(ready.setup, DEVICE))
    return server.x_P, device


def agree(simulation):
    """The accelerator's numbers are the CPU's."""
    ready = prepare(simulation.replaced(data=FEWER, rounds=2))
    here, _ = laws.played(ready, LocalFleet(ready.setup, "cpu"))
    there, _ = on_accelerator(ready)
    torch.testing.assert_close(here.x_P, there, rtol=1e-4, atol=1e-5)


@pytest.fixture(autouse=True)
def choices_of_a_gpu(monkeypatch):
    """Forms and blocks are those that a run on CUDA has."""
    monkeypatch.setattr(preparing, "device_of", lambda place: "cuda")


@pytest.mark.parametrize("rule", RULES)
def test_rules(rule):
    agree(laws.ragged(rule, laws.local_for(rule)))


@pytest.mark.parametrize("optimizer", examples(Optimizer))
def test_optimizers(optimizer):
    agree(digits(local=rs.Local(optimizer, epochs=1, batch_size=8, keep_state=True)))


@pytest.mark.parametrize("transform", TRANSFORMS)
def test_transforms(transform):
    agree(experiment(transform))


A = rs.aggregators
AGGREGATORS = [
    A.Median(),
    A.TrimmedMean(trim=0.2),
    A.Krum(byzantine=2),
    A.GeometricMedian(),
    A.Bucketing(A.CenteredClipping(radius=0.1)),
]


@pytest.mark.parametrize("aggregator", AGGREGATORS, ids=lambda a: type(a).__name__)
def test_aggregators(aggregator):
    agree(digits(rule=rs.rules.Robust(aggregator), cohort=9))


@pytest.mark.parametrize("probe", examples(Probe))
def test_probes(probe):
    agree(digits(probes=(probe,)))


NETWORKS = {"MLP": rs.models.MLP(hidden=(16,)), "CNN": rs.models.CNN()}


@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
@pytest.mark.parametrize("model", NETWORKS)
def test_forms_and_networks(form, model):
    if form == "inplace" and model == "CNN":
        pytest.skip("no chain of linear layers")
    agree(digits(model=NETWORKS[model], execution=rs.Execution(form=form)))


# ---- how much is asked of the device ---------------------------------------------------------------------------------

LAUNCHES = {"SGD": 30, "momentum": 31, "Adam": 46}
"""At most, for a local step of a whole stack of clients."""


def counted(optimizer, steps, rounds=1):
    local = rs.Local(optimizer, steps=steps, batch_size=8)
    fields = {"rounds": rounds, "evaluate_every": rounds, "execution": rs.Execution(block=64)}
    return on_accelerator(prepare(digits(local=local, model=NETWORKS["MLP"], **fields)))[1]


@pytest.mark.parametrize(
    ("name", "optimizer"),
    [("SGD", SGD(lr=0.1)), ("momentum", SGD(lr=0.1, momentum=0.9)), ("Adam", rs.optimizers.Adam(lr=0.01))],
)
def test_a_local_step(name, optimizer):
    """Few launches, and the host never waits nor sends."""
    few, more = counted(optimizer, 3), counted(optimizer, 13)
    assert more.launches - few.launches <= 10 * LAUNCHES[name], more.launched - few.launched
    assert (more.waits, more.sent) == (few.waits, few.sent), more.waited - few.waited


def test_a_round():
    """The host waits for what clients report and for their mean, and for nothing else."""
    few, more = counted(SGD(lr=0.1), 3), counted(SGD(lr=0.1), 3, rounds=11)
    assert more.waits - few.waits <= 10 * 2, more.waited - few.waited
    assert more.sent - few.sent <= 10 * 5
    assert more.launches - few.launches <= 10 * (3 * LAUNCHES["SGD"] + 100), more.launched - few.launched


# ---- before a run ----------------------------------------------------------------------------------------------------


class OnCpu(torch.nn.Linear):
    """A layer that creates a tensor without saying where."""

    def forward(self, x):
        return super().forward(x.flatten(1)) + torch.zeros(10)


def test_networks_are_tried():
    dataset, shards = digits().load()

    def reason(module):
        network = NetworkFunction(module, dataset.loss)
        with Accelerator():
            return failure_on(DEVICE, module, network, dataset, shards)

    assert reason(digits().initial_model(dataset)) == ""
    assert reason(OnCpu(64, 10)) != ""
