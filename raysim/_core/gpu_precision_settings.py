"""GPU arithmetic settings: where TF32 is used, and whether results are deterministic.

By default torch computes convolutions and recurrent layers on GPUs in TF32, which keeps 10 of float32's 23 bits, and it
chooses algorithms whose last bits may differ from call to call. These settings are process-wide, so a worker sets them
while it computes, and then restores what the calling program had set. Workers on CPUs set nothing.
"""

from __future__ import annotations

import functools
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

import torch

from raysim._core.machine import torch_internals

T = TypeVar("T")
backends: Any = torch.backends  # type checkers do not know all of their attributes
memory: Any = torch.utils.deterministic

GPUS = ("cuda",)
"""Types of devices that have these settings."""

PLACES = (
    *(("generic", "all"), ("cuda", "all"), ("mkldnn", "all")),
    *(("cuda", "matmul"), ("cuda", "conv"), ("cuda", "rnn"), ("mkldnn", "matmul")),
)
"""torch's float32 precision settings as (backend, operation). The value "none" defers to a more general, earlier one.

In some versions a module hides the public name of the setting for recurrent layers.
"""


@dataclass(frozen=True)
class Arithmetic:
    """An experiment's settings for GPU arithmetic.

    Args:
        tf32: compute matrix products, convolutions and recurrent layers in TF32.
        deterministic: use deterministic algorithms where torch has them, and warn where it has none.
        tf32_convolutions: compute convolutions and recurrent layers in TF32, as PyTorch does by default.
        benchmark: let cuDNN time its algorithms for each shape, and take the fastest.
    """

    tf32: bool = False
    deterministic: bool = True
    tf32_convolutions: bool = False
    benchmark: bool = False


@contextmanager
def gpu_arithmetic(device: torch.device, wanted: Arithmetic) -> Iterator[None]:
    """Apply an experiment's GPU arithmetic settings within this context.

    Experiments in several threads share the settings: TF32, cuDNN's search, and algorithms that are not
    deterministic are used only while all of them allow it.

    Args:
        device: the device that will compute.
        wanted: the experiment's settings.
    """
    if device.type not in GPUS:
        yield
        return
    with _lock:
        if not _wanted:
            _before.append(_SavedTorchSettings())
        _wanted.append(wanted)
        _apply_strictest_settings()
    try:
        yield
    finally:
        with _lock:
            _wanted.remove(wanted)
            if _wanted:
                _apply_strictest_settings()
            else:
                _before.pop().restore()


def with_gpu_arithmetic(method: Callable[..., T]) -> Callable[..., T]:
    """Run a method within ``gpu_arithmetic(self.device, self.arithmetic)``."""

    @functools.wraps(method)
    def within(worker: Any, *args: Any, **options: Any) -> T:
        with gpu_arithmetic(worker.device, worker.arithmetic):
            return method(worker, *args, **options)

    return within


class Strictly:
    """Calls a network in torch's strict deterministic mode, if determinism is requested and the network supports it.

    In warn-only mode, torch's fused attention still uses a backward pass that sums in an arbitrary order. In strict
    mode, a network could not train if one of its operations has no deterministic algorithm. So each network is first
    tried in strict mode, and trains in warn-only mode if that fails.

    Args:
        device: the device that computes the network.
    """

    def __init__(self, device: torch.device) -> None:
        self.on_gpu = self.possible = device.type in GPUS

    def __call__(self, function: Callable[..., T], *args: Any) -> T:
        """Return ``function(*args)``, which may be called twice."""
        if not self.on_gpu:
            return function(*args)
        with _lock:  # the mode is process-wide, and another thread's network may not work in it
            if self.possible and torch.get_deterministic_debug_mode() == 1:
                torch.set_deterministic_debug_mode(2)
                try:
                    return function(*args)
                except RuntimeError as error:
                    if "use_deterministic_algorithms" not in str(error):
                        raise
                    self.possible = False
                finally:
                    torch.set_deterministic_debug_mode(1)
            return function(*args)


_lock = threading.RLock()
_wanted: list[Arithmetic] = []
"""The settings requested by each computation in progress."""


def _apply_strictest_settings() -> None:
    """Apply the strictest of the settings that the computations in progress have requested."""
    tf32 = all(wanted.tf32 for wanted in _wanted)
    deterministic = any(wanted.deterministic for wanted in _wanted)
    # The new names of these two would leave torch in a state where reading the old ones, as torch.compile does, fails.
    backends.cuda.matmul.allow_tf32 = tf32
    _allow_cudnn_tf32(all(wanted.tf32 or wanted.tf32_convolutions for wanted in _wanted))
    backends.cudnn.benchmark = all(wanted.benchmark for wanted in _wanted)
    backends.cudnn.deterministic = deterministic
    torch.set_deterministic_debug_mode(max(int(deterministic), _before[0].debug_mode))  # 1 warns, 2 raises
    memory.fill_uninitialized_memory = False
    _set_inductor_deterministic(deterministic)


def _allow_cudnn_tf32(allowed: bool) -> None:
    """Write nothing if it is right already, since that would end the ``_has_initial_precision`` for good."""
    with suppress(RuntimeError):  # the flag contradicts the newer settings
        if backends.cudnn.allow_tf32 == allowed:
            return
    backends.cudnn.allow_tf32 = allowed


def _has_initial_precision(setting: tuple[str, str]) -> bool:
    """Return whether a setting means TF32 only while no more general one is set, as convolutions do at first.

    torch reports that state as "tf32", and has no way to set it. The more general settings must be "none".
    """
    if torch_internals.get_precision(*setting) != "tf32":
        return False
    torch_internals.set_precision(*PLACES[0], "ieee")
    follows = torch_internals.get_precision(*setting) == "ieee"
    torch_internals.set_precision(*PLACES[0], "none")
    return follows


class _SavedTorchSettings:
    """A snapshot of the calling program's precision and determinism settings, taken when this object is created."""

    def __init__(self) -> None:
        cudnn = backends.cudnn
        self.cudnn = cudnn.benchmark, cudnn.deterministic
        self.debug_mode = torch.get_deterministic_debug_mode()
        self.fills = memory.fill_uninitialized_memory
        self.compiler = _set_inductor_deterministic(None)
        self.precision: dict[tuple[str, str], str] = {}
        self.initial: list[tuple[str, str]] = []
        # In this order, since a setting that defers to another reports that one's value.
        for setting in PLACES:
            if setting[1] != "all" and _has_initial_precision(setting):
                self.initial.append(setting)
            else:
                self.precision[setting] = torch_internals.get_precision(*setting)
                torch_internals.set_precision(*setting, "none")
        _silence_tf32_deprecation()
        self.matmul = torch.get_float32_matmul_precision()
        try:
            self.tf32 = cudnn.allow_tf32
        except RuntimeError:  # it is True, which contradicts "none"
            self.tf32 = True

    def restore(self) -> None:
        """Restore the settings."""
        cudnn = backends.cudnn
        cudnn.benchmark, cudnn.deterministic = self.cudnn
        torch.set_deterministic_debug_mode(self.debug_mode)
        memory.fill_uninitialized_memory = self.fills
        _set_inductor_deterministic(self.compiler)
        torch.set_float32_matmul_precision(self.matmul)
        _allow_cudnn_tf32(self.tf32)
        has_general = any(self.precision[setting] != "none" for setting in PLACES[:2])
        changed = (setting for setting in self.initial if not _has_initial_precision(setting))
        nearest = dict.fromkeys(changed, "none" if has_general else "tf32")
        for setting, value in (self.precision | nearest).items():
            torch_internals.set_precision(*setting, value)


@functools.cache
def _silence_tf32_deprecation() -> None:
    """Consume torch 2.9's one-time deprecation warning for the older names of these settings."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        torch.get_float32_matmul_precision()


_before: list[_SavedTorchSettings] = []
"""The calling program's saved settings; empty unless a computation is in progress."""


def _set_inductor_deterministic(deterministic: bool | None) -> bool | None:
    """Set Inductor's ``deterministic`` flag, with which torch.compile chooses kernels without timing them.

    Return the previous value, or None if Inductor is not loaded or has no such flag. Passing None only reads the flag.
    """
    config = sys.modules.get("torch._inductor.config")
    before = getattr(config, "deterministic", None)  # not in torch 2.9
    if before is not None and deterministic is not None:
        config.deterministic = deterministic  # type: ignore[union-attr]
    return before
