"""Change an experiment by dotted path: ``local.optimizer.lr``, ``cohort``, ``uplink.0.share``.

Every change goes through ``_apply_changes_to_node``, in one of two modes:

- ``override``, for ``path=value`` on a command line: the value replaces the old one.
- ``merge_changes``, for variants and values of a sweep: a mapping changes fields of the old part, unless it names
  another part.

In both, ``...`` in a list stands for the entries that the list has so far: ``uplink: [SignFlip, ...]``.

A path that enters a built part collects the new fields in an ``Edit``, which is built like any other mapping.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Sequence
from typing import Any

from raysim._core.plugin import ConfigError, Plugin, fields_of, shown
from raysim._experiment.config.yaml_text import DEPTH, read_line

LISTS = ("uplink", "stop", "probes", "loggers", "keep", "layers", "metrics", "test_sets", "augment")
"""The lists of components or layers, which are empty by default. In other lists of texts, "..." may be data."""
_BLOCKS = ("study.", "sweep.", "regimes.")
_KEEP: Any = object()
_Step = tuple[str, Any, dict[str, Any]]
"""A field's name, its new value or ``_KEEP``, and changes below it by dotted path."""


class Edit(dict[str, Any]):
    """New values for some fields of a built part; its other fields stay."""

    def __init__(self, part: Plugin) -> None:
        super().__init__()
        self.part = part

    def constructor_arguments(self) -> dict[str, Any]:
        """Return the arguments that the part was built with."""
        return {f.name: getattr(self.part, f.name) for f in fields_of(type(self.part)) if f.init}


def override(tree: dict[str, Any], overrides: Sequence[str]) -> None:
    """Apply overrides ``dotted.path=value`` to a mapping, in place.

    Args:
        tree: an experiment as YAML has it.
        overrides: the changes, in order.

    Raises:
        ConfigError: an override is malformed, leads nowhere, or would undo an earlier one.
    """
    reject_conflicting_overrides(overrides)
    for text in overrides:
        apply_override(tree, text)


def apply_override(tree: dict[str, Any], text: str) -> None:
    """Apply one override to a mapping, in place."""
    path, value = _split_override(text)
    what = f"Override {_shorten_path(path)}"
    new = read_line(value, what)
    try:
        tree.update(_apply_changes_to_node(tree, {path: new}, "", merge=False))
    except ConfigError as error:
        raise ConfigError(f"{what}: {error}") from None


def merge_changes(tree: Any, changes: dict[str, Any], where: str = "") -> Any:
    """Return a copy of a mapping with changes merged in.

    Args:
        tree: an experiment, or a part of one, as YAML has it; or an ``Edit``.
        changes: values by dotted path.
        where: dotted path of ``tree``, for messages.

    Raises:
        ConfigError: a path leads past the end of a list, or too deep.
    """
    return _apply_changes_to_node(tree, changes, where, merge=True)


def _apply_changes_to_node(node: Any, changes: dict[str, Any], where: str, merge: bool) -> Any:
    """Return a copy of a mapping or list with changes. Nothing is changed in place: variants share one tree."""
    built = isinstance(node, (Edit, tuple))
    node = list(node) if isinstance(node, tuple) else copy.copy(node)
    for name, new, below in _changes_grouped_by_field(changes) if built else _changes_in_given_order(changes):
        key, old = _lookup_key_and_value(node, name, where if merge else "")  # an override adds its own path
        place = f"{where}.{name}" if where else name
        is_built = built and not (isinstance(node, Edit) and name in node)  # else an earlier change wrote it
        # In a built part only parts merge. A mapping for a parameter of the user's network is a value.
        if merge and isinstance(new, dict) and (not is_built or _is_edit_of_same_component(old, new)):
            node[key] = _apply_nested_changes(old, new | below, place, merge)
            continue
        value = old if new is _KEEP else _expand_ellipsis(new, old, place)
        if is_built and below:
            _require_nested_fields(value, new is not _KEEP, place, next(iter(below)))
        node[key] = _apply_nested_changes(value, below, place, merge) if below else value
    return node


def find_ellipses(path: str, value: Any) -> list[int]:
    """Return the positions at which a field's new value has ``...`` for the entries of its old one."""
    if not isinstance(value, (list, tuple)):
        return []
    found = [i for i, each in enumerate(value) if each is ... or (isinstance(each, str) and each == "...")]
    if not found or path.rpartition(".")[2] in LISTS:
        return found
    # Elsewhere it may be a word for missing values, or part of an index such as (..., 0).
    others = [each for i, each in enumerate(value) if i not in found]
    if isinstance(value, tuple) or all(isinstance(each, str) for each in others):
        return []
    return found


def split_off_list_additions(changes: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return changes without those that add to lists, and the latter by dotted path."""
    others = {}
    additions = {}
    for path, value in changes.items():
        if find_ellipses(str(path), value):
            additions[path] = value
        elif isinstance(value, dict):
            rest, inner = split_off_list_additions(value)
            additions |= {f"{path}.{name}": each for name, each in inner.items()}
            if rest or not inner:
                others[path] = rest
        else:
            others[path] = value
    return others, additions


def _expand_ellipsis(new: Any, old: Any, where: str) -> Any:
    """Return a field's new value, with the old entries in place of ``...``."""
    positions = find_ellipses(where, new)
    if not positions or (old is None and where.startswith(_BLOCKS)):  # a block's changes are applied later
        return new
    if len(positions) > 1:
        raise ConfigError(
            f"{_shorten_path(where)} has ... more than once. It stands for all entries so far; keep one."
        )
    if where.rpartition(".")[2] in LISTS:
        if isinstance(old, (str, dict, Plugin)):  # a single entry needs no list
            old = [old]
        old = old or []
    if not isinstance(old, (list, tuple)):
        state = "not set" if old is None else shown(old)
        raise ConfigError(
            f"{_shorten_path(where)} is {state}, so there is no list for ... to stand for. Write the whole value."
        )
    [position] = positions
    return [*new[:position], *old, *new[position + 1 :]]


def _apply_nested_changes(old: Any, changes: dict[str, Any], where: str, merge: bool) -> Any:
    """Return a value with changes to what is inside it."""
    if isinstance(old, str):  # rule: FedProx
        old = {"name": old}
    if _is_edit_of_same_component(old, changes):
        if isinstance(old, Plugin):
            old = Edit(old)
        changes = {path: new for path, new in changes.items() if path != "name"}
    elif old is None or (merge and not _should_merge_into(old, changes)):
        old = {}
    elif not isinstance(old, (dict, list, tuple)):
        raise ConfigError(f"{_shorten_path(where)} is {shown(old)}, which has no fields.")
    return _apply_changes_to_node(old, changes, where, merge)


def _changes_in_given_order(changes: dict[str, Any]) -> Iterator[_Step]:
    for path, value in changes.items():
        _require_max_path_depth(str(path), "The change")
        name, _, rest = str(path).partition(".")
        yield (name, _KEEP, {rest: value}) if rest else (name, value, {})


def _changes_grouped_by_field(changes: dict[str, Any]) -> Iterator[_Step]:
    """Yield one step for each field, so that a sweep may list its fields in any order."""
    fields: dict[str, tuple[Any, dict[str, Any]]] = {}
    for name, new, below in _changes_in_given_order(dict(sorted(changes.items(), key=_change_path_depth))):
        first, earlier = fields.get(name, (new, {}))
        fields[name] = first, earlier | below
    for name, (new, below) in fields.items():
        yield name, {"name": new} if below and isinstance(new, str) else new, below


def _change_path_depth(change: tuple[str, Any]) -> int:
    return str(change[0]).count(".")


def _require_nested_fields(value: Any, is_new: bool, where: str, path: str) -> None:
    """Refuse a path into a plain field of a built part, or into what another change sets to null or a number."""
    if isinstance(value, (int, float)) or (value is None if is_new else isinstance(value, (str, dict))):
        raise ConfigError(f"{where} is {shown(value)}, so {where}.{path} does not exist.")


def _is_edit_of_same_component(old: Any, changes: dict[str, Any]) -> bool:
    """Return whether a value is a built part or an edit of one, and the changes name no other."""
    if isinstance(old, Edit):
        old = old.part
    return isinstance(old, Plugin) and changes.get("name", type(old).__name__) == type(old).__name__


def _should_merge_into(old: Any, changes: dict[str, Any]) -> bool:
    """Return whether changes merge into a list or mapping, rather than replace it."""
    if isinstance(old, (list, tuple)):
        return bool(changes) and all(is_list_index(str(path).partition(".")[0]) for path in changes)
    return isinstance(old, dict) and changes.get("name", old.get("name")) == old.get("name")


def _lookup_key_and_value(node: Any, name: str, where: str) -> tuple[Any, Any]:
    """Return the key or index for a name in a path, and its value so far."""
    if isinstance(node, dict):
        return name, (node.constructor_arguments() | node if isinstance(node, Edit) else node).get(name)
    index = list_index_of_key(name, len(node))
    if index is None:
        place = f"{_shorten_path(where)}: " if where else ""
        raise ConfigError(f"{place}{shown(name)} is not an entry of a list of {len(node)}, counted from 0.")
    return index, node[index]


# ---- paths as text ---------------------------------------------------------------------------------------------------


def reject_conflicting_overrides(overrides: Sequence[str]) -> None:
    """Refuse overrides that are given twice or would undo an earlier one."""
    earlier: list[str] = []
    for text in overrides:
        path = _split_override(text)[0]
        if path in earlier:
            raise ConfigError(f"Override {_shorten_path(path)} is given twice. Keep one.")
        below = next((other for other in earlier if other.startswith(f"{path}.")), None)
        if below is not None:
            raise ConfigError(
                f"Override {_shorten_path(path)} would undo the earlier {_shorten_path(below)}. Put it first."
            )
        earlier.append(path)


def _split_override(text: str) -> tuple[str, str]:
    """Return an override's path and the text of its value."""
    path, equals, value = text.partition("=")
    path = path.strip()
    if not equals or not path:
        raise ConfigError(
            f"An override is written path=value, such as rule.server.lr=0.1; got {shown(text)}."
        )
    if not all(path.split(".")):
        raise ConfigError(f"Override {shown(path)}: there is a dot without a name beside it.")
    _require_max_path_depth(path, "Override")
    return path, value


def _require_max_path_depth(path: str, what: str) -> None:
    if path.count(".") >= DEPTH:
        raise ConfigError(f"{what} {shown(path)} has more than {DEPTH} levels.")


def _shorten_path(path: str) -> str:
    """Return a path for a message: on one line, and not too long."""
    return path if len(path) <= 80 and path.isprintable() else shown(path)


def list_index_of_key(key: str, length: int) -> int | None:
    """Return the position in a list that a key means ("0" is the first), or None if the list has no such entry."""
    if not is_list_index(key) or len(key) > len(str(length)) or int(key) >= length:
        return None
    return int(key)


def is_list_index(key: str) -> bool:
    """Return whether a key is a whole number without sign and leading zeros."""
    return key.isascii() and key.isdigit() and (key == "0" or key[0] != "0")
