"""Reads a sweep's spaces, with the types that their fields have in the experiments that will run."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from raysim._core.files.path_fields import is_path_annotation, resolve_single_path
from raysim._core.plugin import ConfigError, Plugin
from raysim._experiment import config
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.effects_of_field_changes import top_level_field
from raysim.data import Loaders

from . import spaces
from .default_ranges import AUTO, range_around, schedule_base_value_path
from .spaces import Listed, Range, Space, label

_DECLARED = ("local.steps", "local.epochs", "local.batch_size")


class _FieldType(NamedTuple):
    hint: Any
    value: Any

    def is_integer_range(self, ends: bool, is_share: bool) -> bool:
        """Return whether a range gives whole numbers, given whether its ends are whole, or even 0 and 1."""
        if self.hint is Any:  # a parameter of the user's code: only its value shows its type
            return ends and not is_share and (self.value is None or type(self.value) is int)
        return config.admits(self.hint, int) and (ends or not config.admits(self.hint, float))


def read_spaces(base: Simulation, over: dict[str, Any], folder: Path | None) -> dict[str, Space]:
    """Return the spaces of a sweep by field.

    Args:
        base: the experiment.
        over: the spaces as they are written.
        folder: folder of the sweep's file, against which relative paths are resolved.

    Raises:
        ConfigError: a space is malformed, or one of the experiments has no such field.
    """
    automatic = [path for path, written in over.items() if isinstance(written, str) and written == AUTO]
    inner = {path: schedule_base_value_path(base, path) for path in automatic}
    over = {
        inner.get(path, path): range_around(base, inner[path]) if path in inner else written
        for path, written in over.items()
    }
    untyped = {path: spaces.read(path, written, lambda ends: ends) for path, written in over.items()}
    return {path: _read_space(path, over[path], _find_fields(base, path, untyped), folder) for path in over}


def with_field_values(base: Simulation, values: dict[str, Any]) -> Simulation:
    """Return an experiment with values by dotted path. A class or function has fields only once it is a part."""
    has_inner = lambda path: any(other.startswith(f"{path}.") for other in values)
    is_code = lambda value: callable(value) and not isinstance(value, Plugin)
    code = {path: value for path, value in values.items() if is_code(value) and has_inner(path)}
    if code:
        base = config.apply_changes(base, code)
    return config.apply_changes(base, {path: value for path, value in values.items() if path not in code})


def reject_ineffective_fields(
    experiments: Iterable[Simulation], varied: dict[str, Space], where: str = "sweep.over."
) -> None:
    """Refuse to vary a field that none of a sweep's experiments would follow."""
    paths = [path for path in _DECLARED if path in varied and varied[path].size > 1]
    runs = list(experiments) if paths else []
    for path in paths:
        if runs and all(_is_unused_work_declaration(each, path) for each in runs):
            raise ConfigError(
                f"{where}{path} would have no effect: the function in Local.train and its loader decide that. "
                "Give the function such a parameter, and vary local.train.NAME; for batches, vary the loaders in data."
            )


def _is_unused_work_declaration(experiment: Simulation, path: str) -> bool:
    """Return whether a field only declares a training function's work, and neither time nor the function reads it."""
    train = experiment.local.train
    if train is None or train.takes_client or experiment.devices or not experiment.rule.waits:
        return False
    return path != "local.batch_size" or isinstance(experiment.data, Loaders)


def _read_space(path: str, written: Any, fields: list[_FieldType], folder: Path | None) -> Space:
    if isinstance(written, Range):  # as it will be read from the folder
        needs_step = written.whole and not all(field.is_integer_range(True, False) for field in fields)
        written = replace(written, step=written.step or 1 if needs_step else written.step).as_mapping()
    real = spaces.read(path, written, lambda ends: False)
    is_share = isinstance(real, Range) and (real.low, real.high) == (0, 1)
    space = spaces.read(
        path, written, lambda ends: all(field.is_integer_range(ends, is_share) for field in fields)
    )
    if isinstance(space, Listed) and any(is_path_annotation(field.hint) for field in fields):
        resolved = (
            resolve_single_path(v, f"sweep.over.{path}", folder) if isinstance(v, str) else v
            for v in space.values
        )
        return replace(space, values=tuple(resolved))
    return space


def _find_fields(base: Simulation, path: str, untyped: dict[str, Space]) -> list[_FieldType]:
    """Return a field as it is with each value of the varied parts that hold it."""
    firsts = {other: space.first for other, space in untyped.items()}
    outer = {other: space for other, space in untyped.items() if path.startswith(f"{other}.")}
    choices = [
        {other: v} for other, space in outer.items() if isinstance(space, Listed) for v in space.values
    ]
    fields = []
    for choice in choices or [{}]:
        try:
            fields.append(_find_field(base, path, {other: firsts[other] for other in outer} | choice, firsts))
        except ConfigError as error:
            named = {other: untyped[other].encode_value(value) for other, value in choice.items()}
            raise ConfigError(f"sweep.over{f', with {label(named)}' if named else ''}: {error}") from None
    return fields


def _find_field(base: Simulation, path: str, parts: dict[str, Any], firsts: dict[str, Any]) -> _FieldType:
    """Look a field up in the experiment with these parts; if that fails, with more of the first values too."""
    beside = {
        other: value for other, value in firsts.items() if top_level_field(other) == top_level_field(path)
    }
    unknown = None
    if (experiment := _with_values_or_none(base, parts)) is not None:
        try:
            return _FieldType(*field_type_and_value(experiment, path))
        except ConfigError as error:
            unknown = error
    for values in (beside, firsts):  # a part may need these values, or exist only with them
        if (experiment := _with_values_or_none(base, values | parts)) is not None:
            with contextlib.suppress(ConfigError):
                return _FieldType(*field_type_and_value(experiment, path))
            return _FieldType(
                float, None
            )  # of a paper's method, such as FedAdam's lr, which its rule holds elsewhere
    if unknown is not None:
        raise unknown
    return _FieldType(Any, None)  # building the configurations tells what is wrong


def _with_values_or_none(base: Simulation, values: dict[str, Any]) -> Simulation | None:
    with contextlib.suppress(ConfigError):
        return with_field_values(base, values) if values else base
    return None
