"""Numbers, texts, arrays and their containers as named tensors, which a checkpoint stores without pickling."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, deque
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._core.plugin import ConfigError

_TREE = "plain values"
"""Name of the JSON text of all entries that are not tensors. The tensors in them are "plain values.0" and so on."""
_TAKEN = (_TREE, "x_P", "__metadata__")  # by this file, the model, and safetensors
_SCALARS = {type(None), bool, int, float, str}
_MAPPINGS: dict[str, Any] = {"dict": dict, "OrderedDict": OrderedDict, "Counter": Counter}
_SEQUENCES: dict[str, Any] = {"list": list, "tuple": tuple, "Size": torch.Size}


def state_to_tensors(state: Mapping[str, Any]) -> dict[str, Tensor]:
    """Return a server's state as tensors. Entries that are tensors keep their names.

    Raises:
        ConfigError: an entry cannot be stored.
    """
    tensors = {n: v for n, v in state.items() if _is_dense_tensor(v) and n.partition(".")[0] not in _TAKEN}
    leaves: list[Any] = []
    trees = {
        name: _encode_state_entry(name, value, leaves) for name, value in state.items() if name not in tensors
    }
    if trees:
        tensors[_TREE] = torch.frombuffer(bytearray(json.dumps(trees).encode()), dtype=torch.uint8)
    for number, leaf in enumerate(leaves):
        is_tensor = isinstance(leaf, Tensor)
        tensors[f"{_TREE}.{number}"] = leaf if is_tensor else torch.from_numpy(leaf.flatten().view(np.uint8))
    return tensors


def state_from_tensors(tensors: Mapping[str, Tensor]) -> dict[str, Any]:
    """Return the state that ``state_to_tensors`` was given."""
    if _TREE not in tensors:
        return dict(tensors)
    trees = json.loads(tensors[_TREE].numpy().tobytes())
    state = {name: value for name, value in tensors.items() if name.partition(".")[0] != _TREE}
    return state | {name: _decode_value(tree, tensors) for name, tree in trees.items()}


def require_storable(state: Mapping[str, Any]) -> None:
    """Raise the ConfigError that ``state_to_tensors`` would raise, without copying any array."""
    for name, value in state.items():
        _encode_state_entry(name, value, [])


def _is_dense_tensor(value: Any) -> bool:
    if not isinstance(value, Tensor) or value.layout != torch.strided or value.dtype == torch.complex128:
        return False
    return not (value.is_quantized or value.is_nested or value.is_meta)


def _encode_state_entry(name: str, value: Any, leaves: list[Any]) -> Any:
    try:
        return _encode_value(value, leaves)
    except (TypeError, RecursionError) as error:
        what = error if isinstance(error, TypeError) else "itself"
        raise ConfigError(
            f"The entry {name!r} of the server's state holds {what}, which a checkpoint cannot store. Keep dense "
            "tensors, arrays, numbers, texts, and lists, tuples or dicts of these; of a network or an optimiser, keep "
            "its state_dict()."
        ) from None


def _encode_value(value: Any, leaves: list[Any]) -> Any:
    """Return a scalar, or [kind, content, details...]; append tensors and arrays to ``leaves``."""
    kind = type(value)  # a subclass would not come back as itself
    if kind in _SCALARS:
        return value
    if _is_dense_tensor(value):
        leaves.append(value)
        return ["tensor", len(leaves) - 1]
    if (kind is np.ndarray or issubclass(kind, np.generic)) and value.dtype.kind in "biufc":
        leaves.append(value)
        return ["array" if kind is np.ndarray else "scalar", len(leaves) - 1, value.dtype.str, value.shape]
    if kind in _MAPPINGS.values():
        versions = getattr(value, "_metadata", None)  # of the layers in a state_dict
        return [
            kind.__name__,
            *(_encode_value(part, leaves) for part in ([*value], [*value.values()], versions)),
        ]
    if kind is deque:
        return ["deque", _encode_value(list(value), leaves), value.maxlen]
    if kind in _SEQUENCES.values():
        flat = set(map(type, value)) <= _SCALARS  # quick, for a long history that is checked in every round
        return [kind.__name__, value if flat else [_encode_value(item, leaves) for item in value]]
    if isinstance(value, Tensor):
        raise TypeError(f"a tensor of {value.dtype} with the layout {value.layout}")
    raise TypeError(
        f"an array of {value.dtype}" if kind is np.ndarray else f"a value of type {kind.__name__}"
    )


def _decode_value(tree: Any, tensors: Mapping[str, Tensor]) -> Any:
    """Invert ``_encode_value``."""
    if not isinstance(tree, list):
        return tree
    kind, content, *details = tree
    if kind in _SEQUENCES:
        return _SEQUENCES[kind]([_decode_value(item, tensors) for item in content])
    if kind == "deque":
        return deque(_decode_value(content, tensors), details[0])
    if kind in _MAPPINGS:
        keys, values, versions = (_decode_value(part, tensors) for part in tree[1:])
        mapping = _MAPPINGS[kind](dict(zip(keys, values, strict=True)))
        if versions is not None:
            mapping._metadata = versions
        return mapping
    leaf = tensors[f"{_TREE}.{content}"]
    if kind == "tensor":
        return leaf.clone()  # aligned like any new tensor, so that products are bit-identical
    array = np.frombuffer(leaf.numpy().tobytes(), details[0]).reshape(details[1]).copy()
    return array if kind == "array" else array[()]
