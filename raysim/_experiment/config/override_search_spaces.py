"""Overrides of files with search spaces, whose keys are themselves dotted paths."""

from __future__ import annotations

import re
from typing import Any

from raysim._experiment.config.dotted_paths import apply_override, is_list_index, reject_conflicting_overrides
from raysim._experiment.config.reading import read

SPACES = ("grid", "choice", "uniform", "log_uniform", "log_grid", "log_complement")
"""The kinds of search space."""
_OVER = re.compile(r"((?:sweep|regimes|study\.tune|(?:sweep|study)\.variants\.[^.]+)\.over)\.(.*)")


def read_yaml_with_overrides(text: str, overrides: list[str]) -> dict[str, Any]:
    """Read YAML and apply overrides ``dotted.path=value``; in any ``over`` a whole path is one key.

    Raises:
        ConfigError: the text is not YAML, or an override has an invalid path.
    """
    tree = read(text, [])
    reject_conflicting_overrides(overrides)
    for override in overrides:
        path, equals, value = override.partition("=")
        if path.strip().startswith("study.tune.") and isinstance(tree.get("study"), dict):
            tree["study"]["tune"] = {} if tree["study"].get("tune") is True else tree["study"].get("tune")
        match = _OVER.fullmatch(path.strip())
        over = match and _get_or_add_search_spaces(tree, match[1])
        if match is None or not isinstance(over, dict):
            apply_override(tree, override)
            continue
        field = match[2]
        key = next((key for key in map(str, over) if _is_inside_search_space(key, field)), field)
        name = key.replace(".", "/")
        holder = {name: over.get(key)}
        apply_override(holder, f"{name}{field[len(key) :]}{equals}{value}")
        over[key] = holder[name]
    return tree


def _get_or_add_search_spaces(tree: dict[str, Any], path: str) -> Any:
    """Return what a file has under a path such as ``sweep.over``, which is added if it is missing."""
    node: Any = tree
    for name in path.split("."):
        if not isinstance(node, dict):
            return None
        if node.get(name) is None:
            node[name] = {}
        node = node[name]
    return node


def _is_inside_search_space(key: str, field: str) -> bool:
    """Return True if a path points inside a field's space, such as ``local.optimizer.lr.log_uniform.0``."""
    first = field.removeprefix(f"{key}.").partition(".")[0]
    return field.startswith(f"{key}.") and (first in SPACES or is_list_index(first))
