"""Walk the objects that a user's loader or function can reach; this runs at each call, so the walk is kept short."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import Any

import numpy as np
from torch import Tensor
from torch.utils import data as torch_data

from raysim._clients.user_training.client_dataloader import Shuffled, StoredItems
from raysim._core.user_code import traversal
from raysim._core.user_code.traversal import CONTAINERS, PLAIN

_CLOSED = (Tensor, np.ndarray, StoredItems, Shuffled)
_LONGEST = 32  # longer lists hold examples, unless they begin with a transform or a data set
_MOST = 20_000  # objects
_SMALL = 1 << 16  # bytes of an array whose content is compared


def walk_reachable_objects(root: Any) -> Iterator[tuple[str, Any]]:
    """Yield the objects of ``traversal.walk_object_graph`` with their paths, but no examples."""
    return traversal.walk_object_graph(root, direct_references, _MOST)


def reachable_state_snapshot(root: Any) -> list[Any]:
    """Return a value that changes when code counts, appends or assigns anywhere in the reach of an object."""
    state: list[Any] = []
    for path, value in walk_reachable_objects(root):
        state.append(path)
        if isinstance(value, Tensor):
            state.append(None if value.is_inference() else value._version)
        elif isinstance(value, np.ndarray):
            state.append(zlib.crc32(value.tobytes()) if value.nbytes <= _SMALL else None)
        elif isinstance(value, (*CONTAINERS, set)):
            state.append(len(value))
        state += [part if type(part) in PLAIN else _identity(part) for _, part in direct_references(value)]
    return state


def _identity(value: Any) -> int | None:
    return id(value) if isinstance(value, (Tensor, np.ndarray, np.generic, *CONTAINERS)) else None


def direct_references(value: Any) -> traversal.Parts:
    """Return what an object refers to directly, unless it holds examples."""
    if isinstance(value, _CLOSED):
        return ()
    if isinstance(value, (*CONTAINERS, set, frozenset)) and len(value) > _LONGEST:
        first = next(iter(value.values() if isinstance(value, dict) else value))
        if not (callable(first) or isinstance(first, torch_data.Dataset) or hasattr(first, "shuffle")):
            return traversal.instance_attributes(value).items()
    return traversal.direct_references(value)
