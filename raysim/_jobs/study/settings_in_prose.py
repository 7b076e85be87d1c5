"""Sentences that name every setting of a study's experiments that can affect a result.

They are found by walking the fields, so a new part or field is named without a change here.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from raysim._core.callable_components import user_code_of_class
from raysim._core.common.equality import values_equal
from raysim._core.common.ownership import is_built_in
from raysim._core.files.path_fields import is_path_annotation
from raysim._core.plugin import Plugin, field_types
from raysim._core.user_training_components import NoOptimizer
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.conditions import Grid
from raysim._report.field_labels import field_label

WITHOUT_EFFECT = (
    *("name", "loggers", "probes", "record", "placement"),
    *("checkpoint_every", "checkpoint_seconds", "keep_checkpoints"),
)
"""The fields of an experiment that change no result, or only its rounding."""
_GROUPS = ("local", "evaluation", "execution")
_OF_DOWNLOADS = ("root", "download")
_MAX_ENTRIES = 20
_ALL = "All runs use"
_SENTENCES = {
    "data": "The data set is {}.",
    "partition": "The training examples are divided among the clients by {}.",
    "model": "The model is {}.",
    "local.optimizer": "The clients' optimiser is {}.",
    "rule": "The aggregation rule is {}.",
    "selection": "The clients of a round are chosen by {}.",
    "devices": "Time is simulated with {}.",
}
_NOUNS = {
    "data": "data set", "partition": "partition", "model": "model", "local.optimizer": "local optimiser",
    "rule": "rule", "selection": "client selection", "loss": "loss", "uplink": "uplink transforms",
    "downlink": "downlink compressor", "stop": "stop rules", "local.objective": "local objective",
}  # fmt: skip


def settings_as_text(experiment: Simulation, tuned: Collection[str] = ()) -> dict[str, str]:
    """Return an experiment's settings as text by path; the paths in ``tuned`` say so in the place of a value."""
    settings = _field_texts(experiment, "", tuned, skipped=(*WITHOUT_EFFECT, *_GROUPS))
    for group in _GROUPS:
        texts = _field_texts(getattr(experiment, group), f"{group}.", tuned)
        settings |= {f"{group}.{name}": text for name, text in texts.items()}
    return settings


def _field_texts(
    part: Plugin, above: str, tuned: Collection[str], skipped: Collection[str] = ()
) -> dict[str, str]:
    """Return the fields that were set, and the defaults that are parts or numbers in use, such as a momentum."""
    defaults = config.defaults(part)
    is_own = not is_built_in(user_code_of_class(type(part)))  # its defaults are in no manual
    texts = {}
    for name, hint in field_types(type(part)).items():
        value = getattr(part, name)
        path = f"{above}{name}"
        if name in skipped or isinstance(value, NoOptimizer):
            continue
        if name in _OF_DOWNLOADS and path.startswith(("data.", "public.", "evaluation.")):
            continue
        if (
            path in tuned
            or is_own
            or _is_active_default(value)
            or not values_equal(value, defaults.get(name))
        ):
            texts[name] = _file_names(value) if is_path_annotation(hint) else _value_text(value, path, tuned)
    return texts


def _is_active_default(value: Any) -> bool:
    if isinstance(value, tuple):
        return any(map(_is_active_default, value))
    if type(value) is int:  # a default of 1 mostly turns something off
        return value > 1
    return isinstance(value, Plugin) or (type(value) is float and value != 0)


def _file_names(paths: Any) -> str:
    """Return files without their folders, which would tell reviewers who the author is."""
    several = paths if isinstance(paths, tuple) else (paths,)
    return ", ".join(os.path.basename(str(path).rstrip("/")) for path in several)


def _value_text(value: Any, path: str, tuned: Collection[str]) -> str:
    if path in tuned:
        return "tuned"
    if isinstance(value, Plugin):
        texts = _field_texts(value, f"{path}.", tuned)
        fields = ", ".join(_field_phrase(name, text) for name, text in texts.items())
        return f"{type(value).__name__} ({fields})" if fields else type(value).__name__
    if isinstance(value, (tuple, list, dict)) and len(value) > _MAX_ENTRIES:
        return f"{len(value):,} entries"
    if isinstance(value, (tuple, list)):
        return f"[{', '.join(_value_text(entry, f'{path}.{i}', tuned) for i, entry in enumerate(value))}]"
    if isinstance(value, dict):
        return f"({', '.join(f'{key} {_value_text(entry, path, ())}' for key, entry in value.items())})"
    if value is None or isinstance(value, (int, float, str)):
        return str(value)
    if hasattr(value, "shape"):
        return f"of shape {list(value.shape)}"
    return getattr(value, "__name__", type(value).__name__)


def format_changes(changes: Mapping[str, Any]) -> str:
    """Return values by path for a sentence."""
    return join_words(_setting_phrase(path, _value_text(value, path, ())) for path, value in changes.items())


def join_words(words: Iterable[str], last: str = "and") -> str:
    """Return the distinct words as "a, b and c"."""
    *others, final = dict.fromkeys(words) or [""]
    return f"{', '.join(others)} {last} {final}" if others else final


def _field_phrase(name: str, text: str) -> str:
    words = field_label(f"part.{name}")
    if text == "tuned":
        return f"tuned {words}"
    return f"{text} {words}" if name == "clients" else f"{words} = {text}"


def _setting_phrase(path: str, text: str) -> str:
    if path in _NOUNS:
        return f"the {_NOUNS[path]} {text}"
    group = path.partition(".")[0]
    words = f"{group} {field_label(path)}" if group in ("evaluation", "execution") else field_label(path)
    return f"a tuned value of {words}" if text == "tuned" else f"{words} = {text}"


def _settings_as_sentences(subject: str, settings: Mapping[str, str]) -> Iterator[str]:
    """What all runs share gets a sentence for each main part of the experiment."""
    left = dict(settings)
    for path, sentence in _SENTENCES.items() if subject == _ALL else ():
        if path in left:
            yield sentence.format(left.pop(path))
    if left:
        yield f"{subject} {format_changes(left)}."


def describe_settings(
    settings: Mapping[str, Mapping[str, str]], grid: Grid, told: Collection[str]
) -> Iterator[str]:
    """Yield the settings of all labels, each once: for all, for a method, for a level or a condition, or for a cell.

    Args:
        settings: ``settings_as_text`` by label.
        grid: the variants and conditions.
        told: paths that other sentences give, which are named here only if they differ between labels.
    """
    cells = [cell for cell in grid.cells() if cell[0] in settings]
    levels = grid.levels()
    groupings = [
        dict.fromkeys(settings, _ALL),
        {name: f"{variant} uses" for name, _, variant in cells},
        *(
            {name: f"Runs with {axis} {levels[c][i]} use" for name, c, _ in cells}
            for i, axis in enumerate(grid.axes)
        ),
        {name: f"Runs under {condition} use" for name, condition, _ in cells},
        {name: f"{variant} under {condition} uses" for name, condition, variant in cells},
    ]
    stated: dict[str, dict[str, str]] = {subject: {} for each in groupings for subject in each.values()}
    for path in dict.fromkeys(path for each in settings.values() for path in each):
        texts = {name: each.get(path) for name, each in settings.items()}
        if path in told and len(set(texts.values())) == 1:
            continue
        subjects = next(each for each in groupings if _is_constant_within_groups(texts, each))
        for name, text in texts.items():
            if text is not None:
                stated[subjects[name]][path] = text
    for subject, own in stated.items():
        yield from _settings_as_sentences(subject, own)


def _is_constant_within_groups(texts: Mapping[str, str | None], groups: Mapping[str, str]) -> bool:
    return len({(groups[name], text) for name, text in texts.items()}) == len(set(groups.values()))
