"""Torch's settings for a whole process that choose its kernels, and so the last bits of a run.

A program may need them, as when a kernel fails on its machine. So a run keeps them, and its other processes get them.
"""

from __future__ import annotations

import contextlib
import functools
import warnings
from collections.abc import Callable
from typing import Any

import torch

_FLAGS = """
    mkldnn.enabled mkldnn.deterministic mkldnn.matmul.fp32_precision mkldnn.conv.fp32_precision
    mkldnn.rnn.fp32_precision cudnn.enabled opt_einsum.enabled opt_einsum.strategy quantized.engine
    cuda.matmul.allow_fp16_reduced_precision_reduction cuda.matmul.allow_bf16_reduced_precision_reduction
    cuda.matmul.allow_fp16_accumulation
""".split()  # noqa: SIM905
"""Attributes in ``torch.backends``."""
_FUNCTIONS = {
    "mha.get_fastpath_enabled": "mha.set_fastpath_enabled",
    "cuda.flash_sdp_enabled": "cuda.enable_flash_sdp",
    "cuda.math_sdp_enabled": "cuda.enable_math_sdp",
    "cuda.mem_efficient_sdp_enabled": "cuda.enable_mem_efficient_sdp",
    "cuda.cudnn_sdp_enabled": "cuda.enable_cudnn_sdp",
    "cuda.fp16_bf16_reduction_math_sdp_allowed": "cuda.allow_fp16_bf16_reduction_math_sdp",
}
"""Functions in ``torch.backends`` that read a setting, each with the one that sets it."""


def read_settings() -> dict[str, Any]:
    """Return the settings that this version of torch has."""
    found = {}
    for name, (read, _) in _setting_accessors().items():
        with contextlib.suppress(AttributeError, RuntimeError):
            found[name] = read()
    return found


def apply_settings(settings: dict[str, Any]) -> None:
    """Give this process the result of ``read_settings`` in another one, as far as its build of torch allows."""
    own = read_settings()
    for name, (_, write) in _setting_accessors().items():
        if name in own and settings.get(name, own[name]) != own[name]:
            with contextlib.suppress(RuntimeError, ValueError), warnings.catch_warnings(record=True):
                write(settings[name])


def _setting_accessors() -> dict[str, tuple[Callable[[], Any], Callable[[Any], object]]]:
    found: dict[str, tuple[Callable[[], Any], Callable[[Any], object]]] = {
        "nnpack": (_is_nnpack_enabled, torch.backends.nnpack.set_flags),
        "deterministic": (torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode),
    }
    for name in _FLAGS:
        found[name] = functools.partial(_torch_backend_module, name), functools.partial(_set_flag, name)
    for read, write in _FUNCTIONS.items():
        found[read] = functools.partial(_call, read), functools.partial(_call, write)
    return found


def _is_nnpack_enabled() -> bool:
    """Torch tells this only to those who change it."""
    (is_enabled,) = torch.backends.nnpack.set_flags(True)
    torch.backends.nnpack.set_flags(is_enabled)
    return is_enabled


def _torch_backend_module(name: str) -> Any:
    return functools.reduce(getattr, name.split("."), torch.backends)


def _call(name: str, *arguments: Any) -> Any:
    return _torch_backend_module(name)(*arguments)


def _set_flag(name: str, value: Any) -> None:
    holder, _, last = name.rpartition(".")
    setattr(_torch_backend_module(holder), last, value)
