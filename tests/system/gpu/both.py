"""The same experiment on a GPU and on the CPU."""

import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import torch

import raysim as rs

ROOT = Path(__file__).parents[3]
CPU, CUDA = rs.Placement(device="cpu"), rs.Placement(device="cuda")


def run(simulation, placement=CUDA, folder=None, strict=True):
    """The result of a run, the event that says how it computes, and its warnings.

    ``strict`` turns off the default TF32, whose error could hide a fault. test_precision.py has that default.
    """
    if strict and simulation.execution.precision == "auto":
        simulation = simulation.replaced({"execution.precision": "float32"})
    events = []
    result = simulation.replaced(placement=placement).run(folder, on_event=events.append)
    if result.status == "stopped":  # the run has taken pytest's Ctrl-C, and only this test would fail
        raise KeyboardInterrupt
    (ready,) = (event for event in events if isinstance(event, rs.events.Ready))
    warned = [event.text for event in events if isinstance(event, rs.events.Warned)]
    # The simulated GPU stands for torch, but lives in the tests, so its state looks like that of a user's code.
    simulated = re.compile(r"tests\.(support\.fake_cuda|system\.gpu\.\w+\.GPU)\b")
    return result, ready, [text for text in warned if not simulated.match(text)]


def close(there, here, tolerance=1e-4):
    """Weights and metrics agree within rounding."""
    assert there.status == here.status == "finished"
    torch.testing.assert_close(there.x_P, here.x_P, rtol=tolerance, atol=tolerance / 10)
    assert list(there.metrics) == list(here.metrics)
    for name in here.metrics.columns.drop("seconds"):
        np.testing.assert_allclose(
            there.metrics[name], here.metrics[name], 10 * tolerance, tolerance, err_msg=name
        )


def agree(simulation, form=None, tolerance=1e-4, placement=CUDA):
    """The GPU trains, in this form, and gets the CPU's numbers."""
    there, ready, _ = run(simulation, placement)
    assert "GPU" in ready.device
    assert form in (None, ready.form), ready.form
    alone = simulation.replaced(execution=rs.Execution(form="loop")) if form else simulation
    close(there, run(alone, CPU)[0], tolerance)


def python(*arguments):
    """What a new process prints; it has the same device."""
    env = os.environ | {"PYTHONPATH": os.pathsep.join([os.environ["PYTHONPATH"], str(ROOT)])}
    done = subprocess.run(
        [sys.executable, *map(str, arguments)], cwd=ROOT, env=env, capture_output=True, text=True
    )
    assert done.returncode == 0, (done.stdout + done.stderr)[-3000:]
    return done.stdout + done.stderr
