"""List an experiment's fields, and their types, values and short names, by dotted path."""

from __future__ import annotations

import difflib
import types
import typing
from typing import Any

from raysim._core.common.other_libraries_names import SYNONYMS
from raysim._core.plugin import ConfigError, Plugin, field_types
from raysim._experiment.config.dotted_paths import list_index_of_key

# ---- types -----------------------------------------------------------------------------------------------------------


def hint(part: Plugin, path: str) -> Any:
    """Return the type annotation of the field at a path; see ``field_type_and_value``."""
    return field_type_and_value(part, path)[0]


def field_type_and_value(part: Plugin, path: str) -> tuple[Any, Any]:
    """Return the type annotation and the value of the field at a path.

    Raises:
        ConfigError: there is no such field; the message has the nearest ones.
    """
    value: Any = part
    annotation: Any = type(part)
    for written in path.split("."):
        key = value.other_names.get(written, written) if isinstance(value, Plugin) else written
        if isinstance(value, (tuple, list)) and (index := list_index_of_key(key, len(value))) is not None:
            value = value[index]
        elif isinstance(value, Plugin) and key in field_types(type(value)):
            annotation, value = field_types(type(value))[key], getattr(value, key)
        else:
            raise ConfigError(
                f"This experiment has no field {path!r}.{_suggest_similar_paths(path, all_paths(part))}"
            )
    return annotation, value


def admits(annotation: Any, kind: type) -> bool:
    """Return whether an annotation admits a plain type: ``admits(Count, int)``."""
    return annotation is kind or any(admits(part, kind) for part in typing.get_args(annotation))


def plugins_in(hint: Any) -> list[type[Plugin]]:
    """Return the classes of parts that an annotation admits."""
    if isinstance(hint, type) and issubclass(hint, Plugin):
        return [hint]
    if typing.get_origin(hint) in (typing.Union, types.UnionType, tuple, typing.Annotated):
        return [cls for arg in typing.get_args(hint) for cls in plugins_in(arg)]
    return []


def all_paths(part: Plugin, where: str = "") -> list[str]:
    """Return the paths of all fields, in order."""
    paths = []
    for name in field_types(type(part)):
        path, value = f"{where}{name}", getattr(part, name)
        paths.append(path)
        for i, below in enumerate(value) if isinstance(value, tuple) else [(None, value)]:
            if isinstance(below, Plugin):
                paths += all_paths(below, f"{path}." if i is None else f"{path}.{i}.")
    return paths


def _suggest_similar_paths(path: str, paths: list[str]) -> str:
    """Suggest paths that end in the same name, or look similar."""
    last = path.rpartition(".")[2]
    alike = [p for p in paths if p.rpartition(".")[2] in (last, *SYNONYMS.get(last, ()))]
    alike = sorted(alike, key=lambda p: -difflib.SequenceMatcher(None, p, path).ratio())
    alike = (alike or difflib.get_close_matches(path, paths, n=3, cutoff=0.5))[:3]
    if not alike:
        alike = difflib.get_close_matches(last, paths, n=3, cutoff=0.3)
    return f" Did you mean {' or '.join(alike)}?" if alike else f" Known: {', '.join(paths)}."


# ---- values and labels -----------------------------------------------------------------------------------------------


def flat(tree: dict[str, Any], above: str = "") -> dict[str, Any]:
    """Return every value in a mapping by its dotted path; a list of plain values is one value, as text.

    Args:
        tree: an experiment as YAML has it.
        above: path of ``tree`` itself, with a dot at its end.
    """
    values: dict[str, Any] = {}
    for key, value in tree.items():
        if isinstance(value, list) and any(isinstance(item, dict) for item in value):
            value = {str(i): item for i, item in enumerate(value)}
        if isinstance(value, dict) and value:
            values |= flat(value, f"{above}{key}.")
        else:
            values[f"{above}{key}"] = str(value) if isinstance(value, (list, dict)) else value
    return values


def label(point: dict[str, Any]) -> str:
    """Describe a configuration: "lr=0.1, batch_size=8", with longer names if short ones are ambiguous."""
    short = names(list(point))
    return ", ".join(f"{short[path]}={format_field_value(value)}" for path, value in point.items())


def names(given: list[str]) -> dict[str, str]:
    """Return the shortest unambiguous endings of dotted paths."""
    short = {}
    for path in given:
        parts = path.split(".")
        ends = (".".join(parts[-n:]) for n in range(1, len(parts) + 1))
        unique = lambda end, path=path: not any(o != path and f".{o}".endswith(f".{end}") for o in given)
        short[path] = next((end for end in ends if unique(end)), path)
    return short


def format_field_value(value: Any) -> str:
    """Return a field's value for a table or a label; None is "null", as in YAML."""
    if value is None:
        return "null"
    return f"{value:g}" if isinstance(value, float) else str(value)
