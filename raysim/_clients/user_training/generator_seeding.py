"""Seeds the random generators of a user's loader or function, which would carry their state to the next call."""

from __future__ import annotations

import contextlib
import random
import types
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import DataLoader

from raysim._clients.user_training.reachable_objects import walk_reachable_objects
from raysim._core import streams

_KINDS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random, DataLoader)
_SKIPPED = (Tensor, type, types.ModuleType, random.SystemRandom)
_PLAIN = frozenset({int, float, bool, str, type(None), Tensor, np.ndarray, types.FunctionType})
_OF_NUMPY, _OF_PYTHON = vars(np.random.mtrand)["_rand"], vars(random)["_inst"]
_DEPTH = 6  # reaches loader.dataset.dataset.transform.transforms[0].generator
_LONGEST = 32  # longer lists hold examples


Found = dict[int | str, Any]
"""Generators and ``DataLoader`` objects by their place, which decides their seed."""


@contextlib.contextmanager
def seed_generators(found: Found, key: Tensor, purpose: str = "loader") -> Iterator[None]:
    """Seed generators inside the context, and restore them afterwards."""
    with contextlib.ExitStack() as undo:
        for place, each in found.items():
            if isinstance(each, DataLoader):
                _stop_dataloader_workers(each)
                undo.callback(_stop_dataloader_workers, each)
            else:
                _seed_generator(each, int(streams.key(key, purpose, place)) % (1 << 63), undo)
        yield


def find_generators(root: Any) -> Found:
    """Return the generators that a loader or function can reach, except the global ones."""
    found: Found = dict(enumerate(_find_generators_and_loaders(root)))
    known = set(map(id, found.values()))
    for path, value in walk_reachable_objects(root):
        if isinstance(value, _KINDS) and id(value) not in known and not isinstance(value, _SKIPPED):
            found[path] = value
    is_global = lambda each: each is torch.default_generator or each is _OF_NUMPY or each is _OF_PYTHON
    return {place: each for place, each in found.items() if not is_global(each)}


def is_generator(found: Any) -> bool:
    """Return whether a value of ``find_generators`` is a generator."""
    return not isinstance(found, DataLoader)


def _stop_dataloader_workers(loader: DataLoader) -> None:
    """Workers are seeded when they start, so persistent ones may last for one call only."""
    loader._iterator = None


def _seed_generator(generator: Any, seed: int, undo: contextlib.ExitStack) -> None:
    if isinstance(generator, torch.Generator):
        undo.callback(generator.set_state, generator.get_state())
        generator.manual_seed(seed)
    elif isinstance(generator, np.random.Generator):
        bits = generator.bit_generator
        undo.callback(setattr, bits, "state", bits.state)
        bits.state = type(bits)(seed).state
    elif isinstance(generator, np.random.RandomState):
        undo.callback(generator.set_state, generator.get_state(legacy=False))
        generator.seed(divmod(seed, 1 << 32))
    else:
        undo.callback(generator.setstate, generator.getstate())
        generator.seed(seed)


def _find_generators_and_loaders(loader: Any) -> Iterator[Any]:
    """Yield each generator and ``DataLoader`` in an object's attributes once, the nearest first.

    Released runs seed these by their number in this order, so it must stay.
    """
    seen = set()
    level = [loader]
    for _ in range(_DEPTH + 1):
        deeper = []
        for value in level:
            if type(value) in _PLAIN or id(value) in seen or isinstance(value, _SKIPPED):
                continue
            seen.add(id(value))
            if isinstance(value, _KINDS):
                yield value
            if not isinstance(value, (list, tuple, dict)):
                deeper.extend(getattr(value, "__dict__", {}).values())
            elif len(value) <= _LONGEST:
                deeper.extend(value.values() if isinstance(value, dict) else value)
        level = deeper
