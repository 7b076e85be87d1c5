"""The loops of ``raysim bench losses`` compute what raysim does."""

import pytest
import torch

from raysim._tools.bench import rule_loss_timing


@pytest.mark.parametrize("method", rule_loss_timing.METHODS)
def test_both_sides_train_the_same_model(method, monkeypatch):
    monkeypatch.setattr(rule_loss_timing, "CLIENTS", 2)
    loop = rule_loss_timing.PytorchMethodLoop(method, steps=2)
    for _ in range(2):
        loop.round()
    result = rule_loss_timing.simulation(method, steps=2, rounds=2).run(None)
    torch.testing.assert_close(result.x_P, loop.mean(), rtol=0, atol=1e-5)
