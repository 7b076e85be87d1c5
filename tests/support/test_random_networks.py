"""Drawn workloads repeat, and cover the usual layers."""

import pytest
import torch

from tests.support import networks_from_layer_lists
from tests.support.random_networks import draw_workload

pytestmark = pytest.mark.slow


def test_a_seed_gives_one_workload_without_the_global_generator():
    before = torch.get_rng_state()
    described = [draw_workload(seed).description for seed in range(50)]
    assert torch.equal(before, torch.get_rng_state())
    assert described == [draw_workload(seed).description for seed in range(50)]
    assert len(set(described)) == 50
    assert not any("\n" in line for line in described)


def test_every_layer_and_setting_is_drawn():
    workloads = [draw_workload(seed, unusual=seed % 2 == 1, graph=seed % 3 == 0) for seed in range(200)]
    words = {word.partition("(")[0].strip(";") for w in workloads for word in w.description.split()}
    assert words >= {*networks_from_layer_lists.MODULES, "frozen", "SGD", "Adam", "Sequential:", "forward:"}
    assert {len(w.shape) for w in workloads} == {1, 3}
    assert {w.per_client % w.batch > 0 for w in workloads} == {False, True}
