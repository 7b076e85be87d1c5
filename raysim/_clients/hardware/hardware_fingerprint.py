"""The processor, GPU and libraries of this machine, which affect the exact bits of a run."""

from __future__ import annotations

import contextlib
import platform
import re
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import torch

from raysim._core.gpu_precision_settings import Arithmetic
from raysim._core.machine import portable_kernels
from raysim._core.plugin import ConfigError


def kernels(device: str = "cpu") -> dict[str, str]:
    """Versions, processor and GPU. Two runs of an experiment are bit-identical if these are equal.

    Args:
        device: "cpu" or "cuda".
    """
    facts = {
        "torch": torch.__version__,
        "numpy": np.__version__,
        "processor": "any x86-64" if portable_kernels.ACTIVE else processor(),
        "vectors": torch.backends.cpu.get_cpu_capability(),
    }
    return facts | (_gpu_fingerprint() if device == "cuda" and torch.cuda.is_available() else {})


GPU = ("gpu", "driver", "cuda", "cudnn")
"""Names of the facts about a GPU."""


def _gpu_fingerprint() -> dict[str, str]:
    cuda = torch.version.cuda or f"ROCm {torch.version.hip}"
    facts = torch.cuda.get_device_name(), nvidia_driver_version(), cuda, _cudnn_version()
    return dict(zip(GPU, map(str, facts), strict=True))


def _cudnn_version() -> str:
    """If cuDNN does not suit torch or some GPU, which only convolutions mind, a process's first call raises."""
    for _ in range(2):
        with contextlib.suppress(RuntimeError):
            return str(torch.backends.cudnn.version())
    return "unknown"


def nvidia_driver_version() -> str:
    """Version of NVIDIA's driver on this machine; "unknown" for others."""
    try:
        text = Path("/proc/driver/nvidia/version").read_text()
    except OSError:
        return "unknown"
    match = re.search(r"\b\d+\.\d+(\.\d+)?\b", text)
    return match.group() if match else "unknown"


ON_GPUS = (*GPU, "precision", "algorithms")
"""Names of the facts that ``gpu_run_fingerprint`` returns."""


def gpu_run_fingerprint(
    found: Iterable[dict[str, str]], precision: str, arithmetic: Arithmetic
) -> dict[str, str]:
    """Return the facts that determine the bits of a run on GPUs; on CPUs only "gpu", which is "none".

    Args:
        found: the result of ``kernels`` in each process that trains clients.
        precision: see ``Execution``.
        arithmetic: how GPUs compute in this run.
    """
    each = [facts for facts in found if "gpu" in facts]
    if not each:
        return {"gpu": "none"}
    joined = {name: " and ".join(sorted({facts[name] for facts in each})) for name in GPU}
    algorithms = "deterministic" if arithmetic.deterministic and not arithmetic.benchmark else "any"
    is_strict = precision == "auto" and not arithmetic.tf32_convolutions
    return joined | {"precision": "float32" if is_strict else precision, "algorithms": algorithms}


def describe_emulated_bfloat16(device: torch.device) -> str:
    """Return a warning if a device has no instructions for bfloat16; "" if it has, or if that is not known."""
    if device.type == "cuda":
        is_emulated = not torch.version.hip and torch.cuda.get_device_capability(device) < (8, 0)
    else:
        flags = set(_read_processor_fact("flags", "Features").split())
        is_emulated = bool(flags) and not flags & {"avx512_bf16", "amx_bf16", "bf16"}
    if not is_emulated:
        return ""
    name = torch.cuda.get_device_name(device) if device.type == "cuda" else processor()
    return (
        f"This {'GPU' if device.type == 'cuda' else 'CPU'} ({name}) only emulates bfloat16, which may take many times "
        "as long as float32. Leave out execution.precision here."
    )


def require_portable() -> None:
    """Check that torch uses portable kernels if the environment asks for them.

    Raises:
        ConfigError: torch was loaded first, and uses others.
    """
    if portable_kernels.ACTIVE and torch.backends.cpu.get_cpu_capability() != "DEFAULT":
        needed = " ".join(f"{name}={value}" for name, value in portable_kernels.KERNELS.items())
        raise ConfigError(
            f"{portable_kernels.ASKED}=1 asks for the same bits on every CPU, but torch was loaded "
            "before raysim and has "
            f"chosen kernels for this one. Import raysim before torch, or start Python with {needed}."
        )


def kernel_change_warning(before: dict[str, str], now: dict[str, str]) -> str | None:
    """A warning if a run is resumed with other kernels than it began with; None if they are the same."""
    if before == now:
        return None
    return (
        f"The run began on other hardware or libraries ({_describe_changes(before, now)}): "
        "its results will agree within "
        f"rounding, but not to the last bit. {_mismatch_advice(before, now)}"
    )


def actor_mismatch_warning(found: list[dict[str, str]]) -> str | None:
    """A warning if client actors have different kernels; None if they are the same.

    Args:
        found: the result of ``kernels`` in each process.
    """
    other = next((facts for facts in found if facts != found[0]), None)
    if other is None:
        return None
    return (
        f"Client actors run on machines with different kernels ({_describe_changes(found[0], other)}): "
        "the last bits of the "
        f"result depend on which actor trains which client. {_mismatch_advice(found[0], other)}"
    )


def _changed_keys(before: dict[str, str], now: dict[str, str]) -> list[str]:
    return [name for name in {**before, **now} if before.get(name) != now.get(name)]


def _describe_changes(before: dict[str, str], now: dict[str, str]) -> str:
    return ", ".join(
        f"{name} {before.get(name, 'unknown')} -> {now.get(name, 'unknown')}"
        for name in _changed_keys(before, now)
    )


def _mismatch_advice(before: dict[str, str], now: dict[str, str]) -> str:
    if any(name in ON_GPUS for name in _changed_keys(before, now)):
        return "GPUs give bit-identical results only if their model, driver, libraries and precision are the same."
    return f"For the same bits on every x86-64 CPU, set {portable_kernels.ASKED}=1 before the run begins."


def processor() -> str:
    """Name of this machine's processor, which determines the kernels that libraries choose."""
    if not Path("/proc/cpuinfo").exists():
        return platform.processor() or platform.machine()
    return _read_processor_fact("model name") or platform.machine()


def _read_processor_fact(*names: str) -> str:
    """Return what Linux lists for the first core under one of these names; "" if nothing."""
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return ""
    return next((line.partition(":")[2].strip() for line in lines if line.startswith(names)), "")
