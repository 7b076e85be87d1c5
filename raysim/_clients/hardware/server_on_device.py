"""Cache the global model and its optimiser state in GPU memory when the server and worker share a process."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch import Tensor

from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_interface import Rows
from raysim._core.warning_categories import GpuMemoryWarning

NO_ROOM = "The GPU has no room for the server's optimiser, which continues on the CPU."


class StateOnDevice(Mapping[str, Tensor]):
    """An optimiser's state on a GPU. An entry moves to the CPU when it is read, so readers see only CPU tensors.

    Args:
        tensors: the entries, wherever they are.
    """

    def __init__(self, tensors: Rows) -> None:
        self.tensors = tensors

    def __getitem__(self, name: str) -> Tensor:
        self.tensors[name] = move_to_cpu(self.tensors[name])
        return self.tensors[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.tensors)

    def __len__(self) -> int:
        return len(self.tensors)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


class ServerOnDevice:
    """The server optimiser's state after its last step, and a GPU copy of the resulting model.

    Attributes:
        state: None before the first step.
        has_left: whether memory ran out, so that the server steps on the CPU.
    """

    def __init__(self) -> None:
        self.state: StateOnDevice | None = None
        self.has_left = False
        self._model_P: Tensor | None = None
        self._copy_P: Tensor | None = None
        self._version = 0

    def cache_device_model(self, model_P: Tensor, copy_P: Tensor) -> None:
        """Remember that a model on the CPU has this copy on the GPU."""
        self._model_P = model_P
        self._copy_P = copy_P
        self._version = model_P._version

    def device_copy_if_current(self, value: Any) -> Any:
        """Return the copy on the GPU if the value is the model and has not been written to; otherwise the value."""
        unchanged = value is not None and value is self._model_P and value._version == self._version
        return self._copy_P if unchanged else value

    def clear(self) -> None:
        """Move the state to the CPU, and free the copy of the model."""
        if self.state is not None:
            self.state.tensors = dict(self.state)
        self.state = None
        self._model_P = None
        self._copy_P = None

    def leave(self) -> None:
        """Move the server's optimiser to the CPU for the rest of the run, with a warning."""
        self.clear()
        self.has_left = True
        warnings.warn(NO_ROOM, GpuMemoryWarning, stacklevel=2)


def move_to_cpu(row: Tensor) -> Tensor:
    """Return a tensor on the CPU. A large one is copied into the run's pool of reusable buffers."""
    if row.is_cpu:
        return row
    return mmap_tensor_pool.empty(torch.empty(0, dtype=row.dtype, device="cpu"), row.shape).copy_(row)
