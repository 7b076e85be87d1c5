"""Every program gives the weights and numbers of a plain loop, and a few show the same bits wherever they run."""

import pickle
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn.utils import parametrizations

import raysim as rs
from raysim._actors.transport import wrap_for_ray
from raysim._clients.neural_network.copy_network import copy_network
from raysim._coordinator import run_driver
from raysim._core import torchvision_import
from tests.support.invariants import Fleets
from tests.system.zoo.catalogue import PROGRAMS
from tests.system.zoo.runs import (
    EXPECTED_WARNINGS,
    ROUNDS,
    assert_agrees,
    assert_same_bits,
    plain_loop,
    simulation,
)

pytestmark = EXPECTED_WARNINGS
MU = 0.5


def some(*names):
    return pytest.mark.parametrize("program", [PROGRAMS[name] for name in names], ids=names)


@pytest.fixture(autouse=True)
def torchvision_operators(request):
    """Detection needs compiled operators, which a torchvision of another build lacks."""
    torchvision_import.models()
    if torchvision_import.LIBRARIES and request.node.name.endswith("[detection]"):
        pytest.skip("needs a torchvision that matches torch")


def crossed(program, **changes):
    """With FedProx and personal tensors, and blocks that two actors can share."""
    return simulation(
        program, rule=rs.rules.FedProx(mu=MU), keep=[program.keep], execution=rs.Execution(block=1), **changes
    )


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS.values(), ids=list(PROGRAMS))
def test_fedavg(program):
    assert_agrees(simulation(program).run(None), plain_loop(program))


@pytest.mark.slow
@some("fine_tuning", "fno", "gan", "maml", "recommender")
def test_fedprox(program):
    result = simulation(program, rule=rs.rules.FedProx(mu=MU)).run(None)
    assert_agrees(result, plain_loop(program, mu=MU))


@pytest.mark.slow
@some("mean_teacher", "multilabel", "pruned", "simclr", "vq_vae")
def test_keep(program, tmp_path):
    result = simulation(program, keep=[program.keep]).run(tmp_path)
    assert_agrees(result, plain_loop(program, keep=program.keep))


@pytest.mark.slow
@some("dqn", "swa", "vq_vae")
def test_resume(program, tmp_path):
    """The model is given as its class or function, as most users give it."""
    model = program.code.Net
    expected = crossed(program, model=model).run(tmp_path / "whole")
    crossed(program, model=model, rounds=1).run(tmp_path / "parts")
    found = rs.resume(tmp_path / "parts", simulation=crossed(program, model=model, rounds=ROUNDS))
    assert_same_bits(found, expected)


@pytest.fixture(scope="module")
def fleets(ray_session):
    fleets = Fleets()
    yield fleets
    fleets.close()


@pytest.mark.slow
@some("gan", "mean_teacher", "pruned", "word_model")
def test_two_actors(program, fleets, tmp_path, monkeypatch):
    """The programs use the same two actors, since starting them takes much longer than a run."""

    def running_fleet(ready, *_):
        fleet = fleets(ready.setup)
        fleet.close = lambda: None
        return fleet

    expected = crossed(program).run(tmp_path / "here")
    monkeypatch.setattr(run_driver, "start_worker_group", running_fleet)
    assert_same_bits(crossed(program).run(tmp_path / "actors"), expected)


def test_a_network_that_holds_a_librarys_function_can_be_sent():
    module = copy_network(PROGRAMS["detection"].code.Net())
    assert pickle.loads(pickle.dumps(module)).rpn.box_similarity is module.rpn.box_similarity


def test_parametrised_layers_can_be_sent():
    module = nn.Sequential(
        parametrizations.spectral_norm(nn.Linear(3, 3)),
        parametrizations.orthogonal(nn.Linear(3, 3)),
        parametrizations.weight_norm(nn.GRU(3, 2), "weight_hh_l0"),
    )
    sent = pickle.loads(pickle.dumps(wrap_for_ray(SimpleNamespace(module=module)))).module
    for each in (module, sent):
        each(torch.ones(4, 3))[0].sum().backward()
    torch.testing.assert_close(sent.state_dict(), module.state_dict(), rtol=0, atol=0)
    for found, expected in zip(sent.parameters(), module.parameters(), strict=True):
        assert torch.equal(found.grad, expected.grad)


@pytest.mark.slow
def test_actors_of_the_runs_own(ray_session, tmp_path):
    """The experiment and its outcome travel too. ``fine_tuning`` begins again, with new actors."""
    sim = crossed(PROGRAMS["fine_tuning"])
    found = sim.replaced({"placement.actors": 2}).run(tmp_path / "actors")
    assert_same_bits(found, sim.run(tmp_path / "here"))
