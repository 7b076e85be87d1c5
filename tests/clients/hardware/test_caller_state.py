"""What the calling program has set in torch neither changes a run, nor is changed by it."""

import contextlib
import functools
import sys
import zlib

import pytest
import torch

import raysim as rs
from raysim._clients.hardware.torch_settings import read_settings
from tests.support.experiments import digits, same

pytestmark = pytest.mark.slow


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


@pytest.mark.parametrize(
    ("state", "run"),
    [*(("bfloat16", run) for run in RUNS), ("float16", "bfloat16"), ("nested", "own autocast")],
)
def test_a_run_inside_autocast_has_the_bits_of_one_outside(state, run):
    sim = digits(rounds=2, **RUNS[run])
    plain = sim.run(None)
    with STATES[state]():
        before = settings()
        inside = sim.run(None)
        assert settings() == before
    assert inside.x_P.equal(plain.x_P)
    assert inside.metrics["loss"].equals(plain.metrics["loss"])


# ---- the other settings of torch ----


def flag(name, value):
    *path, last = name.split(".")
    return switch(
        lambda: getattr(functools.reduce(getattr, path, torch.backends), last),
        lambda new: setattr(functools.reduce(getattr, path, torch.backends), last, new),
        value,
    )


def switch(read, write, value):
    @contextlib.contextmanager
    def changed():
        before = read()
        write(value)
        try:
            yield
            assert read() == value
        finally:
            write(before)

    return changed


WITHOUT_EFFECT = {
    "no_grad": torch.no_grad,
    "inference mode": torch.inference_mode,
    "default device": lambda: torch.device("meta"),
    "default dtype": switch(torch.get_default_dtype, torch.set_default_dtype, torch.float64),
    "threads": switch(torch.get_num_threads, torch.set_num_threads, 2),
    "denormals": switch(lambda: sys.float_info.min / 2 == 0, torch.set_flush_denormal, True),
    "cache of autocast": switch(torch.is_autocast_cache_enabled, torch.set_autocast_cache_enabled, False),
    "anomalies": switch(torch.is_anomaly_enabled, torch.set_anomaly_enabled, True),
    "threads of autograd": lambda: torch.autograd.set_multithreading_enabled(False),
    "sparse invariants": torch.sparse.check_sparse_tensor_invariants,
    "optimised scripts": lambda: torch.jit.optimized_execution(False),
    "search of cuDNN": flag("cudnn.benchmark", True),
    "deterministic cuDNN": flag("cudnn.deterministic", True),
}
SENT = [
    flag("mkldnn.enabled", False),
    flag("mkldnn.deterministic", True),
    flag("cudnn.enabled", False),
    flag("cuda.matmul.allow_bf16_reduced_precision_reduction", False),
    switch(torch.backends.mha.get_fastpath_enabled, torch.backends.mha.set_fastpath_enabled, False),
    switch(torch.backends.cuda.flash_sdp_enabled, torch.backends.cuda.enable_flash_sdp, False),
    switch(torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode, 1),
    lambda: torch.backends.nnpack.flags(False),
]


def with_denormal(model, loader):
    with_own_autocast(model, loader)
    return {"denormal": float(torch.tensor(1e-38) / 100 > 0)}


SMALL = {
    "steps": digits(rounds=1, cohort=3),
    "function": digits(rounds=1, cohort=3, local=rs.Local(train=with_denormal, batch_size=64)),
}


@pytest.mark.parametrize("training", SMALL)
def test_no_setting_has_an_effect_on_a_run(training):
    plain = SMALL[training].run(None)
    for name, setting in WITHOUT_EFFECT.items():
        with setting():
            inside = SMALL[training].run(None)
        assert same(inside, plain), name


def reporting_settings(model, loader):
    with_own_autocast(model, loader)
    return {"settings": zlib.crc32(repr(read_settings()).encode()) % 10_000}


@pytest.mark.usefixtures("ray_session")
def test_actors_have_the_settings_that_choose_kernels_and_lose_them_again():
    sim = digits(rounds=1, local=rs.Local(train=reporting_settings, batch_size=64))

    def seen():
        here, there = (sim.replaced(placement=rs.Placement(actors=n)).run(None) for n in (0, 1))
        assert there.x_P.equal(here.x_P)
        assert there.metrics["train_settings"].equals(here.metrics["train_settings"])
        return here.metrics["train_settings"].iloc[-1]

    with contextlib.ExitStack() as stack:
        for setting in SENT:
            before = read_settings()
            stack.enter_context(setting())
            assert read_settings() != before
        changed = seen()
    assert seen() != changed
