"""How GPUs compute. Here a CPU takes their place, so that torch's settings can be read while clients train."""

import os
import subprocess
import sys
from typing import ClassVar

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._actors.client_actor import ClientActor
from raysim._clients.backend_timing import TimingRequest
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.prepare import prepare
from raysim._core import gpu_precision_settings
from raysim._core.gpu_precision_settings import Arithmetic
from tests.support.plain import with_batches
from tests.tuning.stacks import (
    as_stack,
)

CPU = torch.device("cpu")
backends = torch.backends


def precision():
    """Of matrix products, convolutions and recurrent layers."""
    found = [torch._C._get_fp32_precision_getter("cuda", name) for name in ("matmul", "conv", "rnn")]
    return ["tf32" if value == "tf32" else "float32" for value in found]


def settings():
    """All that raysim may change, as torch's older and newer functions tell it."""
    return (
        [torch._C._get_fp32_precision_getter(*place) for place in gpu_precision_settings.PLACES],
        [_read(f) for f in (torch.get_float32_matmul_precision, lambda: backends.cudnn.allow_tf32)],
        (backends.cudnn.benchmark, backends.cudnn.deterministic, torch.get_deterministic_debug_mode()),
        torch.utils.deterministic.fill_uninitialized_memory,
    )


def _read(function):
    try:
        return function()
    except RuntimeError:  # older and newer functions were mixed
        return "mixed"


@pytest.fixture(autouse=True)
def own_settings(monkeypatch):
    """Let the CPU pass for a GPU, and undo what a test sets."""
    monkeypatch.setattr(gpu_precision_settings, "GPUS", ("cpu",))
    before = gpu_precision_settings._SavedTorchSettings()
    before.restore()
    yield
    before.restore()


class Reading(nn.Module):
    """Notes torch's settings whenever it is called within them."""

    seen: ClassVar = set()

    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(6, 3)

    def forward(self, x):
        if gpu_precision_settings._wanted:
            deterministic = backends.cudnn.deterministic, torch.get_deterministic_debug_mode() > 0
            self.seen.add((self.training, *precision(), *deterministic, backends.cudnn.benchmark))
        return self.layer(x.flatten(1))


def alone(sim):
    sim.run(None)


def by_actor(sim):
    ready = prepare(sim)
    data = ready.setup.dataset
    actor = ClientActor()
    actor.set_up(ready.setup, None, 0, data.x_train, data.y_train, data.x_test, data.y_test)
    actor.time_backends(TimingRequest((ready.backend,), ready.plan(0)))
    actor.call("evaluate", ready.network.initial().numpy(), [0], "test")


def by_trial(sim):
    run = IncrementalRun(sim)
    run.advance(1)
    run.close()


def by_stack(sim):
    as_stack([sim, sim.replaced(local=rs.Local(rs.optimizers.SGD(lr=0.2), steps=2, batch_size=4))])


@pytest.mark.slow
@pytest.mark.parametrize("runs", [alone, by_actor, by_trial, by_stack])
def test_clients_and_evaluation_compute_as_asked(runs, monkeypatch):
    monkeypatch.setattr(
        "raysim._clients.backends.gradient_check.disagreement", lambda *_: None
    )  # always compares in float32
    monkeypatch.setattr(Auditor, "check", lambda *_, **__: None)  # likewise
    backends.cudnn.benchmark = True
    before = settings()
    for execution, found in (
        (rs.Execution(form="stacked"), ["float32", "tf32", "tf32", True, True, False]),
        (rs.Execution(form="stacked", precision="float32"), ["float32"] * 3 + [True, True, False]),
        (rs.Execution(form="stacked", cudnn_benchmark=True), ["float32", "tf32", "tf32", True, True, True]),
        (rs.Execution(form="stacked", precision="tf32"), ["tf32"] * 3 + [True, True, False]),
        (rs.Execution(form="stacked", deterministic=False), ["float32", "tf32", "tf32", False, False, False]),
    ):
        monkeypatch.setattr(Reading, "seen", set())
        runs(with_batches(Reading, rounds=1, execution=execution))
        assert Reading.seen == {(training, *found) for training in (True, False)}
        assert settings() == before


def _set(text):
    exec(text, {"torch": torch})


@pytest.mark.parametrize(
    "own",
    [
        "pass",
        "torch.set_float32_matmul_precision('medium')",
        "torch.backends.cudnn.allow_tf32 = False",
        "torch.backends.fp32_precision = 'tf32'",
        "torch.backends.cudnn.fp32_precision = 'ieee'; torch.backends.cudnn.conv.fp32_precision = 'none'",
        "torch.backends.cuda.matmul.fp32_precision = 'tf32'",
        "torch.use_deterministic_algorithms(True)",
    ],
)
def test_the_callers_settings_are_restored(own):
    _set(own)
    before = settings()
    with gpu_precision_settings.gpu_arithmetic(CPU, Arithmetic()):
        assert precision() == ["float32"] * 3
        assert torch.get_float32_matmul_precision() == "highest"  # both are errors if names are mixed
        assert not backends.cudnn.allow_tf32
    assert settings() == before
    torch.backends.fp32_precision = "ieee"
    changed = settings()
    _set(own)
    torch.backends.fp32_precision = "ieee"
    assert settings() == changed  # what defers to the general setting still does


def test_experiments_in_one_process_use_tf32_only_together():
    tf32, full = Arithmetic(tf32=True), Arithmetic()
    first, second = (gpu_precision_settings.gpu_arithmetic(CPU, wanted) for wanted in (tf32, full))
    before, found = settings(), []
    for step in (first.__enter__, second.__enter__, lambda: second.__exit__(None, None, None)):
        step()
        found.append(precision()[0])
    first.__exit__(None, None, None)
    assert found == ["tf32", "float32", "tf32"]
    assert settings() == before


def test_strict_determinism_of_the_caller_stays():
    torch.use_deterministic_algorithms(True)
    with gpu_precision_settings.gpu_arithmetic(CPU, Arithmetic(deterministic=False)):
        assert torch.get_deterministic_debug_mode() == 2


def test_products_on_gpus_are_deterministic():
    assert os.environ["CUBLAS_WORKSPACE_CONFIG"] in (":4096:8", ":16:8")


def test_cpus_keep_the_callers_settings(monkeypatch):
    monkeypatch.setattr(gpu_precision_settings, "GPUS", ("cuda",))
    before = settings()
    with gpu_precision_settings.gpu_arithmetic(CPU, Arithmetic()):
        assert settings() == before


IN_A_NEW_PROGRAM = """
import sys, torch
from raysim._core import gpu_precision_settings as settings

settings.GPUS = ("cpu",)
for step in sys.argv[1:]:
    if step in ("auto", "float32"):
        with settings.gpu_arithmetic(torch.device("cpu"), settings.Arithmetic(tf32_convolutions=step == "auto")):
            print(torch.backends.cudnn.conv.fp32_precision)
    else:
        torch.backends.fp32_precision = step
    print(*{torch._C._get_fp32_precision_getter("cuda", name) for name in ("conv", "rnn")})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("auto ieee auto none", "tf32 tf32 ieee tf32 ieee tf32"),
        ("ieee float32 auto", "ieee none ieee tf32 ieee"),
        ("float32", "none tf32"),
    ],
)
def test_convolutions_still_follow_the_general_precision_of_the_program(steps, expected):
    """Only a new process has torch's first setting for convolutions, which nothing can write."""
    printed = subprocess.check_output([sys.executable, "-c", IN_A_NEW_PROGRAM, *steps.split()], text=True)
    assert printed.split() == expected.split()
