"""What the calling program has set in torch neither changes a run, nor is changed by it."""

import contextlib

import pytest
import torch

import raysim as rs
from tests.experiments import digits


def with_own_autocast(model, loader):
    for x, y in loader:
        model.zero_grad()
        with torch.autocast("cpu"):
            loss = torch.nn.functional.cross_entropy(model(x), y)
        loss.backward()
        for p in model.parameters():
            p.data -= 0.3 * p.grad


@contextlib.contextmanager
def nested():
    with torch.autocast("cpu"), torch.autocast("cpu", enabled=False):
        yield


STATES = {
    "bfloat16": lambda: torch.autocast("cpu"),
    "float16": lambda: torch.autocast("cpu", torch.float16),
    "nested": nested,
}
RUNS = {
    "float32": {},
    "bfloat16": {"execution": rs.Execution(precision="bfloat16")},
    "own autocast": {"local": rs.Local(train=with_own_autocast, batch_size=16)},
}


def settings():
    depth = torch.autocast_increment_nesting()
    torch.autocast_decrement_nesting()
    return depth, torch.is_autocast_enabled("cpu"), torch.get_autocast_dtype("cpu")


@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("run", RUNS)
def test_a_run_inside_autocast_has_the_bits_of_one_outside(state, run):
    sim = digits(rounds=2, **RUNS[run])
    plain = sim.run(None)
    with STATES[state]():
        before = settings()
        inside = sim.run(None)
        assert settings() == before
    assert inside.x_P.equal(plain.x_P)
    assert inside.metrics["loss"].equals(plain.metrics["loss"])
