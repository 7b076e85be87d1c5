"""Randomly drawn networks: all forms train them alike, and as ``torch.optim`` does."""

import functools
from dataclasses import replace

import pytest
import torch

import raysim as rs
from raysim._clients.backends.fused_programs import unsupported_reason
from raysim._coordinator.prepare import prepare
from raysim._tools.bench.pytorch_baseline import ReferenceLoop
from raysim._tools.bench.workloads import simulation
from tests.clients.backends.nearness import assert_near
from tests.support.experiments import same
from tests.support.random_networks import draw_workload

pytestmark = pytest.mark.slow


def steady(w):
    """Adam makes a full step of a gradient that is only rounding, as that of a bias before a normalisation."""
    optimizer = w.optimizer()
    if isinstance(optimizer, rs.optimizers.Adam):
        return replace(w, optimizer=functools.partial(replace, optimizer, eps=1e-3))
    return w


@pytest.mark.parametrize("seed", [0, 2, 3, 4, 40, 43, 44, 45, 47])
def test_forms_agree(seed):
    w = steady(draw_workload(seed, small=True, graph=seed >= 40))
    initial_P = prepare(simulation(w, 0, "loop", None, 0)).network.initial()
    loop, *others = (simulation(w, 0, form, None, 0).run(None).x_P for form in ("loop", "stacked", "fused"))
    for x_P in others:
        assert_near(x_P, loop, initial_P)
    if "dropout" not in w.description:  # torch draws other masks
        plain = ReferenceLoop(w)
        for _ in range(w.rounds):
            plain.round(list(range(w.clients)))
        assert_near(others[-1], torch.cat([t.detach().reshape(-1) for t in plain.state]), initial_P)


@pytest.mark.parametrize("seed", [41, 44, 45])
def test_fused_has_the_same_bits_on_any_number_of_threads(seed):
    sim = simulation(draw_workload(seed, small=True, graph=seed >= 44), 0, "fused", None, 0)
    assert same(*(sim.replaced(placement=rs.Placement(threads=n)).run(None) for n in (1, 3)))


@pytest.mark.parametrize("seed", range(8))
def test_a_layer_without_a_stage_is_named(seed):
    ready = prepare(simulation(draw_workload(seed, small=True, unusual=True), 0, "auto", None, 0))
    if any(getattr(layer, "groups", 1) > 1 for layer in ready.network.module.modules()):
        assert not unsupported_reason(ready.network)
    else:
        assert unsupported_reason(ready.network).startswith("layer '")
        assert ready.backend != "fused"
