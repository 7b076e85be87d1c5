"""The client as the user's code sees it, and the state that it keeps from round to round.

A state is stored as bytes in the format safetensors, with its structure as JSON: a checkpoint never holds a pickle. The
bytes lie in the clients' rows, so they are saved, restored and moved between actors as all other rows are.
"""

from __future__ import annotations

import functools
import json
from collections import Counter, deque, namedtuple
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import safetensors.torch
import torch
from torch import Tensor, nn

from raysim._clients.client_state import ClientState
from raysim._clients.user_training.client_loss_on_module import Received
from raysim._core.plugin import ConfigError, shown

LENGTH = "own state"
"""Name of the rows with the length of each client's bytes. Rows "own state N" have the bytes, in N words."""
TREE = "tree"
DEEPEST = 50


@dataclass(frozen=True)
class Client:
    """The client that trains. Your code in ``Local`` receives it if it has a parameter called ``client``.

    Args:
        id: its number, from 0.
        round: the round, from 0.
        steps: its local steps in this round, by ``Local.steps`` or ``epochs``; one epoch without them.
        device: where the model is.
        state: a dictionary that the client keeps from round to round, empty at first. It may hold tensors, arrays,
            numbers and texts, also in lists, deques and dictionaries, such as an optimiser's ``state_dict()``.
            A named tuple comes back from a checkpoint with its fields, but not as your class.
    """

    id: int
    round: int
    steps: int
    device: torch.device
    state: dict[Any, Any] = field(default_factory=dict)
    _received: Received | None = field(default=None, repr=False, compare=False)

    def __getstate__(self) -> dict[str, Any]:
        """Leave the network out of copies and pickles."""
        return {**vars(self), "_received": None}

    @property
    def received(self) -> tuple[Any, ...]:
        """This client's values of the rule's loss, in the order of ``parts.loss``; () if the rule gives none."""
        return self._received.values() if self._received else ()

    def loss(self, model: nn.Module, x_B: Tensor, y_B: Tensor) -> Tensor:
        """Return the mean of the rule's loss on a batch, or of the experiment's if the rule gives none."""
        if self._received is None:
            raise ConfigError(
                "client.loss works only in local training, on the client that your function receives."
            )
        return self._received.loss(model, x_B, y_B)


def load(rows: ClientState, c: int, device: torch.device, to: torch.device | None = None) -> Any:
    """Return what the block's client c has stored; None if nothing.

    Args:
        rows: of the block.
        c: the client's place in it.
        device: the worker's.
        to: the model's, for tensors that were on a GPU; None for the worker's.
    """
    length = int(_lengths(rows, device)[c, 0])
    if not length:
        return None
    data = _byte_storage_rows(rows, length, device)[c].cpu().numpy().view(np.uint8)[:length]
    tensors = safetensors.torch.load(data.tobytes())
    return _decode_state_tree(json.loads(tensors[TREE].numpy().tobytes()), tensors, to or device)


def store_client_state(rows: ClientState, c: int, value: Any, device: torch.device) -> None:
    """Keep a value for the block's client c.

    Raises:
        ConfigError: it holds something else than tensors and plain values.
    """
    tensors: dict[str, Tensor] = {}
    tree = json.dumps(_encode_state_tree(value, tensors, "", 0)).encode()
    data = safetensors.torch.save(tensors | {TREE: torch.frombuffer(bytearray(tree), dtype=torch.uint8)})
    words = np.frombuffer(bytearray(data + bytes(-len(data) % 4)), np.int32)
    _byte_storage_rows(rows, len(data), device)[c, : len(words)].copy_(torch.from_numpy(words))
    _lengths(rows, device)[c, 0] = len(data)


def _lengths(rows: ClientState, device: torch.device) -> Tensor:
    return rows.rows(LENGTH, torch.zeros(1, dtype=torch.int64, device=device))


def _byte_storage_rows(rows: ClientState, length: int, device: torch.device) -> Tensor:
    """Return the rows for so many bytes. Widths are rounded up by a quarter at most, so that few kinds exist."""
    words = max(256, -(-length // 4))
    unit = 1 << (words.bit_length() - 3)
    width = -(-words // unit) * unit
    return rows.rows(f"{LENGTH} {width}", torch.zeros(1, dtype=torch.int32, device=device).expand(width))


def _encode_state_tree(value: Any, tensors: dict[str, Tensor], where: str, depth: int) -> Any:
    """Return a value as JSON, in which a list begins with its kind, and put its tensors into ``tensors``."""
    inner = lambda part, key: _encode_state_tree(part, tensors, f"{where}[{shown(key)}]", depth + 1)
    if depth > DEEPEST:
        raise ConfigError(f"client.state is nested deeper than {DEEPEST} levels, or contains itself.")
    if isinstance(value, np.generic):
        value = value.item()
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    is_array = isinstance(value, np.ndarray) and value.dtype.kind in "biuf"
    if is_array or (isinstance(value, Tensor) and value.layout == torch.strided):
        tensor = torch.from_numpy(np.array(value)) if isinstance(value, np.ndarray) else value.detach()
        kind = "array" if is_array else "cpu" if tensor.is_cpu else "device"
        tensors[str(len(tensors))] = tensor.to("cpu", memory_format=torch.contiguous_format, copy=True)
        return [kind, len(tensors) - 1]
    if isinstance(value, Mapping):
        pairs = ([inner(key, key), inner(part, key)] for key, part in value.items())
        return ["counter" if isinstance(value, Counter) else "dict", *pairs]
    if isinstance(value, (list, tuple, deque)):
        return [*_sequence_type_header(value), *map(inner, value, range(len(value)))]
    owner, _, path = where.partition("]")
    name = f"client.state{path}" if "client" in owner else "A part of the optimiser's state"
    cure = " Keep its state_dict() instead." if hasattr(value, "state_dict") else ""
    raise ConfigError(
        f"{name} is a {type(value).__name__}, but clients keep only dense tensors, arrays, numbers and texts, also in "
        f"lists and dictionaries.{cure}"
    )


def _sequence_type_header(value: list[Any] | tuple[Any, ...] | deque[Any]) -> list[Any]:
    """Return the kind of a sequence, and what else than its items is needed to make it again."""
    if isinstance(value, deque):
        return ["deque", value.maxlen]
    if isinstance(value, list):
        return ["list"]
    fields = getattr(value, "_fields", None)
    return ["named", type(value).__name__, fields] if fields else ["tuple"]


@functools.cache
def _make_namedtuple_class(name: str, fields: tuple[str, ...]) -> type:
    """Return a class like the user's, which is not imported: a checkpoint must not choose code to run."""
    return namedtuple(name, fields, rename=True)


def _decode_state_tree(tree: Any, tensors: dict[str, Tensor], device: torch.device) -> Any:
    """Return the value that ``_encode_state_tree`` described."""
    if not isinstance(tree, list):
        return tree
    kind, *parts = tree
    if kind in ("array", "cpu", "device"):
        tensor = tensors[str(parts[0])].to(device if kind == "device" else "cpu", copy=True)  # aligned
        return tensor.numpy() if kind == "array" else tensor
    if kind in ("dict", "counter"):
        pairs = {
            _decode_state_tree(key, tensors, device): _decode_state_tree(part, tensors, device)
            for key, part in parts
        }
        return Counter(pairs) if kind == "counter" else pairs
    if kind == "deque":
        longest, *items = parts
        return deque((_decode_state_tree(item, tensors, device) for item in items), longest)
    if kind == "named":
        name, fields, *items = parts
        named = _make_namedtuple_class(name, tuple(fields))
        return named(*(_decode_state_tree(item, tensors, device) for item in items))
    values = [_decode_state_tree(part, tensors, device) for part in parts]
    return values if kind == "list" else tuple(values)
