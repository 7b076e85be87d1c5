"""Inputs by name, such as tokens and their mask, for networks with several inputs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from raysim._clients.datasets.file_array import AnyArray, memmap_as_file_array
from raysim._clients.neural_network.pack_multiple_inputs import pack
from raysim._core.interfaces import Input
from raysim._core.plugin import ConfigError
from raysim.data.common.convert_to_numpy import as_float32, require_finite, to_numeric_array

Inputs = AnyArray | Mapping[str, np.ndarray]
"""One array of inputs, or several by name."""


def as_inputs(name: str, value: Any) -> Inputs:
    """Convert one array, or several by name; a single one that is mapped from a file stays on disk.

    Args:
        name: the class and field, for messages.
        value: the user's value, which is not modified.

    Raises:
        ConfigError: the value cannot be converted; the message says how to do it.
    """
    if not isinstance(value, Mapping):
        on_disk = memmap_as_file_array(value)
        if on_disk is None:
            return to_numeric_array(name, value)
        require_finite(name, on_disk)
        return on_disk
    if not value or not all(isinstance(key, str) and key.isidentifier() for key in value):
        raise ConfigError(
            f"{name} must name its inputs like the arguments of the network's forward, got {list(value)}. For "
            f"example, write x={{'input_ids': ..., 'attention_mask': ...}}."
        )
    return {key: to_numeric_array(f"{name}[{key!r}]", array) for key, array in value.items()}


def each(x: Inputs) -> Mapping[str, AnyArray]:
    """Return the inputs by name; a single array has the name ""."""
    return x if isinstance(x, Mapping) else {"": x}


def require_same_names(x_train: Inputs, x_test: Inputs) -> None:
    """Refuse training and test sets that differ in the names of their inputs."""
    train, test = list(each(x_train)), list(each(x_test))
    if train != test:
        shown = lambda names: "one array" if names == [""] else ", ".join(names)
        raise ConfigError(
            f"Arrays.x_train and x_test must have the same inputs in the same order, got {shown(train)} and "
            f"{shown(test)}."
        )


def pack_inputs(name: str, x: Mapping[str, np.ndarray]) -> tuple[np.ndarray, tuple[Input, ...]]:
    """Pack all inputs side by side, [n, width], and return how to unpack them.

    Args:
        name: the class and field, for messages.
        x: the inputs by name.
    """
    single = lambda key, array: as_float32(f"{name}[{key!r}]", array) if array.dtype.kind == "f" else array
    return pack({key: single(key, array) for key, array in x.items()})
