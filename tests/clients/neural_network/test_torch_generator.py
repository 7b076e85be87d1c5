"""Torch's global generator is seeded temporarily."""

import torch

from raysim._clients.neural_network import torch_generator
from raysim._core import streams


def test_its_state_is_restored():
    before = torch.get_rng_state()
    with torch_generator.seeded(streams.key(5)):
        a = torch.rand(3)
    with torch_generator.seeded(streams.key(5)):
        b = torch.rand(3)
    assert torch.equal(a, b)
    assert torch.equal(before, torch.get_rng_state())
