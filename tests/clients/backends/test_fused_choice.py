"""Where ``auto`` takes the form ``fused``, and that a stored run keeps the form it began with."""

import numpy as np
import pytest
from torch import nn

import raysim as rs
from raysim._clients import backend_choice
from raysim._coordinator.prepare import prepare
from tests.support import random_graph_blocks
from tests.support.experiments import digits, same

pytestmark = pytest.mark.slow

SGD, S = rs.optimizers.SGD(0.1), nn.Sequential


def perceptron(width=32, *more):
    return lambda: S(nn.Flatten(), nn.Linear(64, width), *more, nn.Linear(width, width), nn.Linear(width, 10))


def convolutions(channels):
    layers = lambda: (nn.Conv2d(1, channels, 3), nn.Tanh(), nn.AvgPool2d(2), nn.Conv2d(channels, channels, 3))
    return lambda: S(*layers(), nn.Flatten(), nn.Linear(channels, 10))


def experiment(model, steps=20, batch=10, optimizer=SGD, clients=4):
    local = rs.Local(optimizer, steps=steps, batch_size=batch)
    fields = {"partition": rs.partitions.IID(clients), "cohort": None, "execution": rs.Execution()}
    return digits(model=model, local=local, rounds=4, **fields)


CHOSEN = {
    "dropout": ("fused", experiment(perceptron(32, nn.Dropout(0.2), nn.GELU()))),
    "batch normalisation": ("fused", experiment(perceptron(32, nn.BatchNorm1d(32)))),
    "convolutions": ("fused", experiment(convolutions(8))),
    "a round of four steps": ("loop", experiment(convolutions(8), steps=1)),
    "a round of ten steps": ("fused", experiment(convolutions(8), steps=1, clients=10)),
    "a short round that stacks": ("stacked", experiment(perceptron(32, nn.GELU()), steps=1, clients=15)),
    "a short round of a wider one": ("fused", experiment(perceptron(150, nn.GELU()), steps=1, clients=15)),
    "many filters for few pixels": ("loop", experiment(convolutions(256))),
    "a wide chain": ("fused", experiment(perceptron(1000))),
    "a wide chain on large batches": ("inplace", experiment(perceptron(1000), batch=200)),
    "wide layers on large batches": ("loop", experiment(perceptron(1000, nn.GELU()), batch=200)),
    "no formula": ("inplace", experiment(perceptron(1000), optimizer=rs.optimizers.Armijo(lr=1.0))),
    "gradients alone": ("fused", experiment(convolutions(8), optimizer=rs.optimizers.Armijo(lr=1.0))),
    "another loss": ("fused", experiment(convolutions(8)).replaced(loss=rs.losses.Focal())),
    "no stage": ("loop", experiment(perceptron(300, nn.Softplus()))),
    "a graph": ("fused", experiment(perceptron(32, nn.PReLU(), random_graph_blocks.residual(32)))),
}


@pytest.mark.parametrize(("form", "sim"), CHOSEN.values(), ids=CHOSEN)
def test_auto(form, sim):
    assert prepare(sim).backend == form


def test_a_run_resumes_in_the_form_that_it_began_with(tmp_path, monkeypatch):
    """As one of a release whose compiled loops had no dropout and no residual connection."""
    # The block is smooth, because rounding can put a ReLU's input on the other side of zero in the other form.
    block = random_graph_blocks.Block(lambda x, f: x + f(x).tanh(), nn.Linear(300, 300))
    sim = experiment(perceptron(300, nn.Dropout(0.2), nn.Tanh(), block))
    with monkeypatch.context() as earlier:
        earlier.setattr(backend_choice, "suits_fused", lambda *_: False)
        uninterrupted = sim.run(None)
        sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), uninterrupted)
    today = sim.run(None)
    assert not same(today, uninterrupted)
    np.testing.assert_allclose(today.x_P, uninterrupted.x_P, atol=1e-6)
