"""Give a training or evaluation function its model and its items on the device that it was written for.

Only a call shows which that is. So a call that fails because of a device is repeated with another, from the same seeds.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable
from typing import NamedTuple, TypeVar

import torch

from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.checks.explain_layer_errors import ON_TWO_DEVICES, error_summary_line
from raysim._core.gpu_precision_settings import Arithmetic, Strictly, gpu_arithmetic
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import PerformanceWarning

T = TypeVar("T")
CPU, GPU = torch.device("cpu"), torch.device("cuda")

_ON_BOTH = (
    "The function fails with the model on the GPU and on the CPU. Move all of its tensors to one device, such as that "
    "of a parameter called device. If it takes that one, placement.device=cpu keeps them all on the CPU."
)
_WITHOUT_GPU = (
    "The function asks for a GPU, and this process has none. On a machine with one, set placement.device=cuda, or with "
    "actors placement.gpus_per_actor=1. Otherwise give the function a parameter called device, and use that."
)
_TRAINS_ON = {
    "cpu": "Move its batches to the device in a parameter called device, or set placement.device=cpu.",
    "cuda": "To reserve the GPU, set placement.device=cuda, or with actors placement.gpus_per_actor=1.",
}


class ModelAndDataDevices(NamedTuple):
    """Where a function gets its model, and the items of raysim's arrays. The user's own items are never moved."""

    model: torch.device
    items: torch.device


class FunctionDeviceFinder:
    """Finds the devices with which one function works, beginning with the worker's.

    Args:
        device: the worker's.
        arithmetic: how GPUs compute.
        has_arrays: whether the function gets items of raysim's arrays.
        trains: whether it is the training function, which warns if it leaves the run's device.
    """

    def __init__(self, device: torch.device, arithmetic: Arithmetic, has_arrays: bool, trains: bool) -> None:
        self._device = device
        self._arithmetic = arithmetic
        self._trains = trains
        self._strictly = Strictly(GPU)
        self._has_worked = False
        self._order = [ModelAndDataDevices(CPU, CPU), ModelAndDataDevices(GPU, CPU)]
        if device.type != "cpu":
            # Items on the CPU are what plain PyTorch has: only they can be pinned, or read by a loader's workers.
            items = (device, CPU) if has_arrays else (device,)
            self._order = [
                *(ModelAndDataDevices(device, each) for each in items),
                ModelAndDataDevices(CPU, CPU),
            ]

    def call(self, attempt: Callable[[ModelAndDataDevices], T]) -> T:
        """Return the result of the first attempt that does not fail because of a device.

        The devices of the first call that works come first from then on. Later calls do not change the order, since a
        resumed run would not know of them.
        """
        errors: list[Exception] = []
        for devices in self._order:
            if errors and devices.model != CPU and not torch.cuda.is_available():
                raise _error_with_advice(errors[0], _WITHOUT_GPU)
            try:
                result = self._call_on_devices(devices, attempt)
            except Exception as error:
                if not _is_device_error(error):
                    raise
                errors.append(error)
                continue
            self._record_working_devices(devices, errors)
            return result
        raise _error_with_advice(errors[0], _ON_BOTH)

    def _call_on_devices(
        self, devices: ModelAndDataDevices, attempt: Callable[[ModelAndDataDevices], T]
    ) -> T:
        with gpu_arithmetic(devices.model, self._arithmetic):
            if self._trains and devices.model != CPU:
                return self._strictly(attempt, devices)
            return attempt(devices)

    def _record_working_devices(self, devices: ModelAndDataDevices, errors: list[Exception]) -> None:
        if not self._has_worked:
            self._order.sort(key=lambda each: each != devices)
            self._has_worked = True
        if errors and self._trains and devices.model != self._device:
            here, there = ("CPU", "GPU") if self._device == CPU else ("GPU", "CPU")
            warnings.warn(
                f"The function in Local.train fails with the model on the {here} "
                f"({error_summary_line(errors[0])}), so it "
                f"trains on the {there}. {_TRAINS_ON[devices.model.type]}",
                PerformanceWarning,
                stacklevel=3,
            )
        errors.clear()  # their frames hold the models of the attempts


def _is_device_error(error: Exception) -> bool:
    text = str(error)
    if isinstance(error, ConfigError) or is_out_of_memory(error) or "device-side assert" in text:
        return False
    return bool(ON_TWO_DEVICES.search(text) or re.search(r"cuda|\bGPU", text, re.IGNORECASE))


def _error_with_advice(error: Exception, cure: str) -> Exception:
    """Return the error with its type and traceback, and the cure in the first line of its text."""
    first, _, rest = str(error).partition("\n")
    error.args = (f"{first.rstrip('. ')}. {cure}\n{rest}".rstrip(),)
    return error
