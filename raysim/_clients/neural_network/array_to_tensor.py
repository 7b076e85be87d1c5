"""Convert arrays to tensors."""

from __future__ import annotations

import warnings
from typing import Any

import numpy as np
import torch
from torch import Tensor


def as_tensor(array: np.ndarray, device: torch.device | str = "cpu") -> Tensor:
    """Return a tensor that shares the array's memory if possible. The caller must not write to read-only arrays."""
    if array.flags.writeable:
        return torch.from_numpy(array).to(device)
    with warnings.catch_warnings():
        # Torch warns that writing to the tensor would be undefined:
        warnings.simplefilter("ignore", UserWarning)
        return torch.from_numpy(array).to(device)


def move_tensors(value: Any, device: torch.device) -> Any:
    """Return a value with its tensors on a device, also those in tuples, lists and dictionaries."""
    if isinstance(value, dict):
        return {name: move_tensors(part, device) for name, part in value.items()}
    if type(value) in (list, tuple):
        return type(value)(move_tensors(part, device) for part in value)
    return value.to(device) if isinstance(value, Tensor) else value
