"""RAYSIM_PORTABLE=1 gives the same bits on every CPU, and differences between machines are reported."""

import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from raysim._clients.hardware.hardware_fingerprint import (
    actor_mismatch_warning,
    kernel_change_warning,
    kernels,
)
from raysim._core.machine import portable_kernels

STUDY = """
import hashlib, sys
import raysim as rs
import torch
from raysim._clients.hardware.hardware_fingerprint import kernels, require_portable
torch.set_num_threads(1)
require_portable()
found = [kernels()["vectors"], kernels()["processor"]]
for model, optimizer, form in (
    (rs.models.MLP(hidden=(16,)), rs.optimizers.SGD(lr=0.1), "inplace"),
    (rs.models.MLP(hidden=(16,)), rs.optimizers.Adam(lr=0.01), "stacked"),
    (rs.models.CNN(), rs.optimizers.Adagrad(lr=0.1), "loop"),
):
    sim = rs.Simulation(
        data=rs.data.Digits(), partition=rs.partitions.Dirichlet(clients=8, alpha=0.5), model=model, cohort=4,
        local=rs.Local(optimizer, steps=2, batch_size=8), rounds=2, execution=rs.Execution(form=form),
    )
    found.append(hashlib.sha256(sim.run(None).x_P.numpy().tobytes()).hexdigest()[:12])
print(*found, sep=";")
"""
ROOT = Path(__file__).parents[2]


def python(code, **variables):
    """Return the output of a new Python process."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path]), **variables}
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip().splitlines()[-1]


@pytest.mark.slow
def test_libraries_use_portable_kernels():
    there = python(STUDY, RAYSIM_PORTABLE="1").split(";")
    assert there[:2] == ["DEFAULT", "any x86-64"]
    assert len(there) == 5
    assert python(STUDY, RAYSIM_PORTABLE="1", ATEN_CPU_CAPABILITY="avx2", MKL_CBWR="AVX2").split(";") == there


FUSED = """
import hashlib
import raysim as rs
import torch
from torch import nn
torch.set_num_threads(1)
def network():  # every kind of layer in one network: each kind of network is compiled by itself, for half a minute
    return nn.Sequential(
        nn.Conv2d(1, 5, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(5, 17, 3, padding=1), nn.ReLU(),
        nn.MaxPool2d(2), nn.Flatten(), nn.Linear(68, 150), nn.Tanh(), nn.Linear(150, 19), nn.ReLU(),
        nn.Linear(19, 10),
    )
sim = rs.Simulation(
    data=rs.data.Digits(), partition=rs.partitions.Dirichlet(clients=8, alpha=0.5), model=rs.models.Custom(network),
    cohort=4, execution=rs.Execution(form="fused"), local=rs.Local(rs.optimizers.AdamW(lr=0.01), steps=3, batch_size=7),
    rounds=2,
)
print(hashlib.sha256(sim.run(None).x_P.numpy().tobytes()).hexdigest())
"""


@pytest.mark.skipif(
    platform.machine() not in ("x86_64", "AMD64"), reason="names the oldest of such processors"
)
@pytest.mark.timeout(900)
@pytest.mark.slow
def test_compiled_loops_add_in_the_same_order_on_every_cpu():
    """With and without vector and fused multiply-add instructions."""
    oldest = {"NUMBA_CPU_NAME": "x86-64", "NUMBA_CPU_FEATURES": ""}
    assert python(FUSED, **oldest) == python(FUSED)


@pytest.mark.slow
def test_importing_torch_first_is_refused():
    if torch.backends.cpu.get_cpu_capability() == "DEFAULT":
        pytest.skip("this CPU has no other kernels")
    study = STUDY.replace("\n", "\n ")
    code = f"import torch; torch.ones(3).exp()\ntry:\n {study}\nexcept Exception as e: print(e)"
    assert "Import raysim before torch" in python(code, RAYSIM_PORTABLE="1")


@pytest.mark.slow
def test_actors_get_the_variables():
    code = "from raysim._core.machine import portable_kernels; print(portable_kernels.variables())"
    assert python(code, RAYSIM_PORTABLE="1") == str({"RAYSIM_PORTABLE": "1", **portable_kernels.KERNELS})
    assert python(code, RAYSIM_PORTABLE="0") == "{}"


def test_square_roots(monkeypatch):
    x = torch.cat([torch.tensor([0.0, 1.0, 4.0, torch.inf]), torch.rand(1000) * 1e3])
    expected = x.double().sqrt()
    for active in (False, True):
        monkeypatch.setattr(portable_kernels, "ACTIVE", active)
        torch.testing.assert_close(portable_kernels.square_root(x).double(), expected, rtol=3e-7, atol=0)
        torch.testing.assert_close(portable_kernels.square_root(x.double()), expected, rtol=1e-15, atol=0)


def test_different_machines_are_named():
    now = kernels()
    assert kernel_change_warning(now, now) is None
    text = kernel_change_warning({**now, "torch": "2.9.1", "processor": "Another"}, now)
    assert f"torch 2.9.1 -> {torch.__version__}" in text
    assert "processor Another -> " in text
    assert "RAYSIM_PORTABLE=1" in text
    assert actor_mismatch_warning([now, now]) is None
    assert actor_mismatch_warning([]) is None
    text = actor_mismatch_warning([now, now, {**now, "processor": "Another"}])
    assert "different kernels" in text
    assert "-> Another" in text
