"""Pack several inputs of a network, such as tokens and their mask, into one row of numbers per example.

Partitions, batches and actors then handle one array; only the network's call unpacks it.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping, Sequence

import numpy as np
import torch
from torch import Tensor

from raysim._core.interfaces import Input
from raysim._core.plugin import ConfigError

_DTYPES = {"float32": torch.float32, "int64": torch.int64, "bool": torch.bool}
_EXACT = 1 << 24  # float32 represents integers exactly up to here


def pack(arrays: Mapping[str, np.ndarray]) -> tuple[np.ndarray, tuple[Input, ...]]:
    """Pack several arrays into one, [n, width], and return it with a description for ``unpack``.

    Args:
        arrays: inputs by the network's keyword, [n, ...] each; floats, integers or booleans.

    Returns:
        An array of float32 if any input has floats, otherwise int64.

    Raises:
        ConfigError: the numbers of examples differ, or integers next to floats are too large for float32.
    """
    sizes = {name: len(array) for name, array in arrays.items()}
    if len(set(sizes.values())) != 1:
        raise ConfigError(f"Every input needs one row for each example, got {sizes}.")
    for name, array in arrays.items():
        if array.dtype.kind not in "fiub":
            raise ConfigError(
                f"Inputs must be numbers, but {name!r} has strings or other objects. Leave it out."
            )
    kinds = {name: _dtype_name(array) for name, array in arrays.items()}
    all_integers = "float32" not in kinds.values()
    for name, array in arrays.items():
        if not all_integers and kinds[name] == "int64" and array.size and int(np.abs(array).max()) > _EXACT:
            raise ConfigError(
                f"The input {name!r} has integers up to {int(np.abs(array).max())}, but next to inputs of real numbers "
                f"only those up to {_EXACT} are exact. Number its tokens without gaps."
            )
    dtype = np.int64 if all_integers else np.float32
    rows = [array.reshape(len(array), -1).astype(dtype, copy=False) for array in arrays.values()]
    inputs = tuple(Input(name, array.shape[1:], kinds[name]) for name, array in arrays.items())
    return np.concatenate(rows, axis=1), inputs


def append_packed_input(
    x: np.ndarray, inputs: Sequence[Input], name: str, array: np.ndarray
) -> tuple[np.ndarray, tuple[Input, ...]]:
    """Append an input to packed rows, and return them with their new description.

    Args:
        x: packed rows [n, width], or a single input [n, ...].
        inputs: the description of the rows.
        name: the keyword of the new input.
        array: its values, [n, ...].

    Raises:
        ConfigError: see ``pack``.
    """
    rows, _ = pack({"": x, name: array})
    return rows, (*inputs, Input(name, array.shape[1:], _dtype_name(array)))


def input_column_ranges(inputs: Sequence[Input]) -> dict[str, slice]:
    """Return the columns of each input in a row."""
    ends = itertools.accumulate((math.prod(given.shape) for given in inputs), initial=0)
    return {given.name: slice(a, b) for given, (a, b) in zip(inputs, itertools.pairwise(ends), strict=True)}


def unpack(x_B: Tensor, inputs: Sequence[Input]) -> dict[str, Tensor]:
    """Return the inputs in a batch of rows [B, width] by name, [B, ...] each, contiguous for calls of ``view``."""
    at = input_column_ranges(inputs)
    return {
        given.name: x_B[:, at[given.name]].reshape(-1, *given.shape).to(_DTYPES[given.dtype]).contiguous()
        for given in inputs
    }


def network_call_arguments(named: Mapping[str, Tensor]) -> tuple[tuple[Tensor, ...], dict[str, Tensor]]:
    """Return a network's positional and keyword arguments; an input named "" is positional."""
    return tuple(t for name, t in named.items() if not name), {n: t for n, t in named.items() if n}


def _dtype_name(array: np.ndarray) -> str:
    return {"f": "float32", "b": "bool"}.get(array.dtype.kind, "int64")
