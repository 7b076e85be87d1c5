"""Translates between a ``param_space`` of Ray Tune and the flat points of the adaptive search."""

from __future__ import annotations

import contextlib
import copy
import functools
import numbers
import operator
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from raysim._core.plugin import ConfigError, shown

from ..search.configuration_vectors import Point
from ..search.spaces import Listed, Range, Space
from .inspect_user_tune_objects import is_tune_instance, is_uniform_or_log_uniform, read_domain

Keys = tuple[Any, ...]
"""The way to a value through nested dictionaries and lists."""

_PLACEHOLDER = "__ref_ph"  # begins the tuples of ray.tune.impl.placeholder
MIN_LOG_RATIO = 10  # a narrower logarithmic range holds too few round values, and is searched as a linear one
MAX_LISTED = 20  # a range with so few values is searched as a list, so that each can be reached


class ParamSpace:
    """The domains of a ``param_space``, wherever they are in it.

    Tune shows a searcher placeholders for choices that are no plain values, such as classes or NumPy's integers. What
    they stand for is unknown here, so a value in a first configuration is taken as one more choice.

    Args:
        config: the ``param_space``.
        first_configs: configurations to try first.

    Attributes:
        spaces: by dotted path. A choice among anything but numbers lists its indices, as text.

    Raises:
        ConfigError: there is no domain, or one that the search cannot use.
    """

    def __init__(self, config: dict[str, Any], first_configs: Sequence[dict[str, Any]] = ()) -> None:
        self.spaces: dict[str, Space] = {}
        self._paths: dict[Keys, str] = {}
        self._choices: dict[str, list[Any]] = {}
        for keys, domain in _find_domains(config, ()):
            path = _dotted_path(keys)
            if path in self.spaces:
                raise ConfigError(f"param_space has {path} twice, nested and with dots. Rename one of them.")
            self._paths[keys] = path
            self.spaces[path] = self._read_space(path, domain, _values_at(keys, first_configs))
        if not self.spaces:
            raise ConfigError(
                "param_space has nothing to search. Add a domain, such as {'lr': tune.loguniform(1e-3, 1)}."
            )
        self._varied = {keys[0]: config[keys[0]] for keys in self._paths}

    def _read_space(self, path: str, domain: Any, first: list[Any]) -> Space:
        if not is_tune_instance(domain, "Categorical"):
            return _read_range(path, domain)
        values = [value.item() if isinstance(value, np.generic) else value for value in domain.categories]
        if not values or any(_find_domains(values, (path,))):
            raise ConfigError(
                f"param_space: the choice {path} needs at least one value, and no domains inside it. Put those "
                "beside the choice."
            )
        if all(type(value) in (int, float) for value in values):
            return Listed(tuple(sorted(set(values))))
        if any(type(value) is tuple and value[:1] == (_PLACEHOLDER,) for value in values):
            for value in first:
                values += [] if value in values else [value]
        self._choices[path] = values
        return Listed(tuple(map(str, range(len(values)))))

    def holds(self, point: Point) -> bool:
        """Return whether all values of a point are within their domains."""
        return all(self.spaces[path].holds(value) for path, value in point.items())

    def point_to_config(self, point: Point) -> dict[str, Any]:
        """Return the entries of ``param_space`` that hold domains, with the values of a point. Tune adds the rest."""
        return self._fill_tree(self._varied, (), point)

    def _fill_tree(self, tree: Any, keys: Keys, point: Point) -> Any:
        if keys in self._paths:
            path = self._paths[keys]
            if path in self._choices:
                return copy.deepcopy(self._choices[path][int(point[path])])
            return point[path]
        filled = {key: self._fill_tree(child, (*keys, key), point) for key, child in _children(tree)}
        if isinstance(tree, dict):
            return filled
        return type(tree)(filled.values()) if filled else tree

    def config_to_point(self, config: dict[str, Any]) -> Point:
        """Return the point of a configuration, which is nested like ``param_space``.

        Raises:
            ConfigError: it lacks a value, or has one outside its domain.
        """
        point = {}
        for keys, path in self._paths.items():
            try:
                value = functools.reduce(operator.getitem, keys, config)
            except (LookupError, TypeError):
                raise ConfigError(f"The configuration {shown(config)} has no value for {path}.") from None
            point[path] = self._encode_value(path, value)
            if point[path] is None:
                raise ConfigError(f"{path} is {shown(value)}, which is outside its domain in param_space.")
        return point

    def _encode_value(self, path: str, value: Any) -> Any:
        """Return a value as a point has it; None if its domain lacks it."""
        space = self.spaces[path]
        if isinstance(space, Listed):
            values = self._choices.get(path, space.values)
            return space.values[values.index(value)] if value in values else None
        if not isinstance(value, numbers.Real) or not space.low <= float(value) <= space.high:
            return None
        return round(float(value)) if space.whole else float(value)


def _values_at(keys: Keys, configs: Sequence[dict[str, Any]]) -> list[Any]:
    found = []
    for config in configs:
        with contextlib.suppress(LookupError, TypeError):  # ``config_to_point`` reports it
            found.append(functools.reduce(operator.getitem, keys, config))
    return found


def _read_range(path: str, domain: Any) -> Space:
    if not is_uniform_or_log_uniform(domain):
        raise ConfigError(
            f"param_space: {path} has no range, which the adaptive search needs. Use tune.uniform, loguniform, "
            "randint, lograndint, one of their q forms, or choice."
        )
    space = read_domain(path, domain)
    if not isinstance(space, Range):
        return Listed((domain.lower,))
    if space.size <= MAX_LISTED:
        step = space.step or 1
        first = space.round_value(space.low)
        return Listed(tuple(space.round_value(first + i * step) for i in range(int(space.size))))
    return replace(space, log=space.log and space.high >= MIN_LOG_RATIO * space.low)


def _find_domains(tree: Any, keys: Keys) -> Iterator[tuple[Keys, Any]]:
    if isinstance(tree, dict) and "grid_search" in tree:
        raise ConfigError(
            f"param_space: {_dotted_path(keys)} is a grid_search, but the adaptive search chooses its own values. "
            "Use tune.choice."
        )
    if is_tune_instance(tree, "Domain"):
        yield keys, tree
    for key, child in _children(tree):
        yield from _find_domains(child, (*keys, key))


def _children(tree: Any) -> list[tuple[Any, Any]]:
    if isinstance(tree, dict):
        return list(tree.items())
    return list(enumerate(tree)) if type(tree) in (list, tuple) else []


def _dotted_path(keys: Keys) -> str:
    return ".".join(map(str, keys))
