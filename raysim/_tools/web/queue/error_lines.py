"""Find the line of an experiment's YAML that an error message is about."""

from __future__ import annotations

import re
from collections.abc import Iterator

import yaml

from raysim._clients.backend_choice import Execution
from raysim._experiment.config.yaml_text import LOADERS

_OF_READER = re.compile(r"The experiment[^:]*: line (\d+), column \d+: ")
_OF_FIELD = re.compile(r"([\w.\[\]]+): (.*)", re.DOTALL)
_NAMED = re.compile(r"\b([A-Z]\w*)(?:\.([a-z]\w*))?| has no field '([^']+)'")
"""Matches a part in a message, optionally with a field, or a field that does not exist."""


def find_error_line(message: str, text: str) -> int | None:
    """Return the line of a mistake, counted from 1, or None if it cannot be found.

    Args:
        message: the error raised when reading the text. It begins with the line, or with the dotted path of a part
            (``local.optimizer: SGD.lr must be greater than 0``).
        text: the experiment as YAML.
    """
    if read := _OF_READER.match(message):
        return int(read[1])
    place = _OF_FIELD.match(message)
    top = yaml.compose(text, Loader=LOADERS[0]) if place else None  # not for texts that the reader rejects
    if place is None or not isinstance(top, yaml.MappingNode):
        return None
    if place[1] == "experiment":
        return _line_of_named_component(place[2], top)
    line, part = _locate_field_path(top, re.findall(r"[^.\[\]]+", place[1]))
    fields = [field or missing for _, field, missing in _NAMED.findall(place[2])]
    return next((entry for field in fields if (entry := _mapping_fields(part).get(field))), (line, part))[0]


def _locate_field_path(top: yaml.Node, path: list[str]) -> tuple[int | None, yaml.Node]:
    """Return the line and value at a path, or at its longest existing prefix."""
    line, at = None, top
    for name in path:
        if isinstance(at, yaml.SequenceNode) and name.isdigit() and int(name) < len(at.value):
            at = at.value[int(name)]
            line = _node_line_number(at)
        elif name in _mapping_fields(at):
            line, at = _mapping_fields(at)[name]
    return line, at


def _line_of_named_component(message: str, top: yaml.Node) -> int | None:
    """Return the line of the first field, or else the first part, that a message about the whole experiment names."""
    parts = {"Simulation": (None, top), **dict(reversed(list(_walk_component_nodes(top, set()))))}
    for name, field, missing in sorted(_NAMED.findall(message), key=lambda found: found[1:] == ("", "")):
        line, part = parts.get(name or "Simulation", (None, None))
        if found := _mapping_fields(part).get(field or missing, (line, part))[0]:
            return found
    return None


def _walk_component_nodes(node: yaml.Node, seen: set[int]) -> Iterator[tuple[str, tuple[int, yaml.Node]]]:
    """Yield the parts of an experiment by name, such as ``Averaging``, or by field, such as ``Local``."""
    if id(node) in seen:  # an alias
        return
    seen.add(id(node))
    for key, (line, value) in _mapping_fields(node).items():
        yield key.title(), (line, value)
        if isinstance(value, yaml.ScalarNode):
            yield value.value, (line, node if key == "name" else value)
        yield from _walk_component_nodes(value, seen)
    for value in node.value if isinstance(node, yaml.SequenceNode) else ():
        if isinstance(value, yaml.ScalarNode):
            yield value.value, (_node_line_number(value), value)
        yield from _walk_component_nodes(value, seen)


def _mapping_fields(node: yaml.Node | None) -> dict[str, tuple[int, yaml.Node]]:
    """The fields of a mapping with their lines; {} for other nodes."""
    pairs = node.value if isinstance(node, yaml.MappingNode) else ()
    keys = {
        key.value: (_node_line_number(key), value) for key, value in pairs if isinstance(key, yaml.ScalarNode)
    }
    for names in Execution.other_names.items():  # a message may use the name that the text does not
        for name, other in (names, names[::-1]):
            if name in keys:
                keys.setdefault(other, keys[name])
    return keys


def _node_line_number(node: yaml.Node) -> int:
    return node.start_mark.line + 1
