"""Resets the user's components before each run to how they were built, even if they keep state in ``self``.

A part keeps what a run has left in it, for the program to read, until its next run begins. Then that is undone, except
where the program has changed the attribute since.
"""

from __future__ import annotations

import contextlib
import sys
import weakref
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from raysim._core.user_code.traversal import PLAIN, raw_instance_dict
from raysim._core.user_code.variable_snapshot import Snapshot

_UNSET = object()


class _Attribute(NamedTuple):
    """An attribute's value, and its saved contents unless other variables share it."""

    value: Any
    contents: Snapshot | None

    def is_in(self, attributes: dict[str, Any], name: str) -> bool:
        """Return whether the attribute is still like this."""
        return attributes.get(name, _UNSET) is self.value and not (
            self.contents and self.contents.has_changed(True)
        )


_CHANGED: dict[int, dict[str, tuple[_Attribute, _Attribute]]] = {}
"""By the id of a part, each attribute that its last run has changed: before and after that run."""


def restore_component_attributes(parts: Iterable[object]) -> None:
    """Give parts the attributes that they had before their last run."""
    for part in parts:
        attributes = raw_instance_dict(part) or {}
        for name, (before, after) in _CHANGED.pop(id(part), {}).items():
            if not after.is_in(attributes, name):
                continue
            attributes[name] = before.value
            if before.value is _UNSET:
                del attributes[name]
            if before.contents:
                before.contents.restore()


@contextlib.contextmanager
def track_attribute_changes(parts: Iterable[object]) -> Iterator[None]:
    """Note what a run within the context does to the attributes of parts, for ``restore_component_attributes``."""
    watched = [(part, attributes) for part in parts if (attributes := raw_instance_dict(part)) is not None]
    states = [
        {name: _snapshot_attribute(attributes, name) for name in list(attributes)}
        for _, attributes in watched
    ]
    try:
        yield
    finally:
        for (part, attributes), before in zip(watched, states, strict=True):
            pairs = {name: before.get(name, _Attribute(_UNSET, None)) for name in before | attributes}
            changed = {
                name: (state, _snapshot_value(attributes.get(name, _UNSET)))
                for name, state in pairs.items()
                if not state.is_in(attributes, name)
            }
            if changed:
                _CHANGED.setdefault(id(part), changed)
                weakref.finalize(part, _CHANGED.pop, id(part), None)


def _snapshot_attribute(attributes: dict[str, Any], name: str) -> _Attribute:
    """A list that the program has handed in is the program's, and may collect from all runs."""
    alone = {name: object()}
    is_shared = sys.getrefcount(attributes[name]) > sys.getrefcount(alone[name])
    return _Attribute(attributes[name], None) if is_shared else _snapshot_value(attributes[name])


def _snapshot_value(value: Any) -> _Attribute:
    is_plain = type(value) in PLAIN or value is _UNSET
    return _Attribute(value, None if is_plain else Snapshot(value, with_code=False, is_watched=True))
