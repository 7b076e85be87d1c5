"""The outline that a study stores before its first run, so that an unfinished folder can be shown."""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path

from pydantic import TypeAdapter

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io
from raysim._jobs.study.conditions import Grid
from raysim._report.column_formatting import Mode

OUTLINE = "study_outline.json"


@dataclass(frozen=True)
class StudyOutline:
    """What the tables need to know of a study, without its experiments; see ``StudyTables``.

    Args:
        derived: the names of ablations and of the variants of the sensitivity.
        seeds: 0 if unknown, as in the folders of releases up to 0.7.
        metric: that of the first panel.
    """

    name: str
    variants: tuple[str, ...]
    baseline: str
    conditions: tuple[str, ...] = ("",)
    axes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    derived: tuple[str, ...] = ()
    seeds: int = 0
    metric: str | None = None
    target: dict[str, float] | None = None
    last: int = 1
    best_by: tuple[str, Mode] | None = None

    def grid(self, variants: tuple[str, ...]) -> Grid:
        """Return some variants under the study's conditions."""
        return Grid(self.conditions, variants, axes=self.axes)


def write_outline(outline: StudyOutline, root: Path | str) -> None:
    """Record a study's outline, unless the folder may only be read."""
    with contextlib.suppress(OSError, ConfigError):
        if isinstance(root, Path):
            root.mkdir(parents=True, exist_ok=True)
        if read_outline(root) != outline:
            file_io.folder(root).write(OUTLINE, json.dumps(vars(outline), default=float))


def read_outline(root: Path | str) -> StudyOutline | None:
    """Return the outline in a folder; None if it is missing or damaged."""
    with contextlib.suppress(ValueError):
        outline = TypeAdapter(StudyOutline).validate_json(file_io.content(root, OUTLINE) or b"")
        outline.grid(outline.variants).levels()  # raises if the axes do not fit the conditions
        return outline
    return None
