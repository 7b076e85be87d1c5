"""Compute a network or a loss on the CPU although its code names a GPU, as ``h.to(DEVICE)`` in ``forward`` does."""

from __future__ import annotations

import re
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode


def is_cuda_device(value: Any) -> bool:
    """Return whether a value is a CUDA device or the name of one."""
    if isinstance(value, str):
        return bool(re.fullmatch(r"cuda(:\d*)?", value))
    return isinstance(value, torch.device) and value.type == "cuda"


class WithoutGpu(TorchFunctionMode):
    """Gives torch's functions the CPU in place of a GPU, and copies of the tensors that are on one."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if getattr(func, "__name__", "") in ("__get__", "__set__"):  # attributes are the tensor's own
            return func(*args, **kwargs)
        if func is Tensor.cuda:
            return args[0].cpu()
        return func(
            *_replace_cuda_with_cpu(args),
            **{name: _replace_cuda_with_cpu(value) for name, value in kwargs.items()},
        )


def _replace_cuda_with_cpu(value: Any) -> Any:
    if type(value) in (list, tuple):
        return type(value)(map(_replace_cuda_with_cpu, value))
    if isinstance(value, Tensor):
        return value.cpu() if value.is_cuda else value
    return "cpu" if is_cuda_device(value) else value
