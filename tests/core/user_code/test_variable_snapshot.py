"""A snapshot notices each kind of change to the user's variables, and undoes it."""

import random
from collections import deque

import numpy as np
import pytest
import torch

from raysim._core.user_code import variable_snapshot
from raysim._core.user_code.variable_snapshot import Snapshot

SETUP = """
class Part:
    shared = 0

class Slotted:
    __slots__ = ("set", "unset")

def make_counter():
    count = 0
    def counter(step=0):
        nonlocal count
        count += step
        return count
    return counter

number, part, slotted, counter = 0, Part(), Slotted(), make_counter()
part.own = slotted.set = 0

def look():
    return repr([
        number, globals().get("new"), items, table, members, queue, vars(part), Part.shared, hasattr(Part, "new"),
        slotted.set, hasattr(slotted, "unset"), counter(), array, tensor, generator.bit_generator.state,
        draws.getstate(),
    ])
"""

CHANGES = [
    "global number; number = 1",
    "global new; new = None",
    "items.append(1)",
    "items[0].append(1)",
    "table['a'] = 1",
    "table['b'] = table.pop('a')",
    "members.add(1)",
    "queue.rotate()",
    "part.own = 1",
    "del part.own",
    "Part.shared = 1",
    "Part.new = 1",
    "slotted.set = 1",
    "slotted.unset = 1",
    "counter(1)",
    "array[0] = 1",
    "tensor.add_(1)",
    "generator.random()",
    "draws.random()",
]


def program(change):
    """Return the variables of a user's module, whose function ``act`` makes a change."""
    space = {
        "__name__": __name__,
        "items": [[]],
        "table": {"a": 0},
        "members": {0},
        "queue": deque([0, 1]),
        "array": np.zeros(2),
        "tensor": torch.zeros(2),
        "generator": np.random.default_rng(0),
        "draws": random.Random(0),
    }
    exec(f"{SETUP}\ndef act():\n    {change}", space)
    return space


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_noticed_and_undone(change):
    space = program(change)
    before, snapshot = space["look"](), Snapshot(space["act"], is_watched=True)
    assert not snapshot.has_changed(is_thorough=True)
    space["act"]()
    assert snapshot.has_changed()
    snapshot.restore()
    assert space["look"]() == before
    assert not snapshot.has_changed(is_thorough=True)


def test_an_array_too_large_to_save_is_watched_by_a_thorough_comparison(monkeypatch):
    monkeypatch.setattr(variable_snapshot, "MOST_BYTES", 0)
    array = np.zeros(variable_snapshot.SMALL)
    snapshot = Snapshot([array], is_watched=True)
    array[-1] = 1
    assert not snapshot.has_changed()
    assert snapshot.has_changed(is_thorough=True)
