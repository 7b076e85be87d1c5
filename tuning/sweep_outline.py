"""The outline of a sweep for tables and figures, read from its folder without building its experiment.

This also shows sweeps of experiments with parts that exist only in Python, and runs no code that an experiment names.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from raysim import spec
from raysim.core.plugin import ConfigError
from raysim.evaluation.evaluation import Evaluation
from raysim.report.units import Mode, direction
from raysim.user_code.import_paths import imports_refused

from . import spaces
from .definition import SweepDefinition
from .records import Run, group_by_trial, selection_bias_note
from .results import comparable
from .search.course import Course
from .spaces import Listed, Space
from .sweep_block import SweepConfig, drawn_points, most_points, read_block
from .sweep_folder import Folder


@dataclass(frozen=True)
class SweepOutline:
    """A sweep without its experiment.

    Args:
        name: name of the sweep.
        block: the ``sweep`` block.
        spaces: spaces by field.
        mode: whether small or large values of the metric are better.
        seeds: seeds of each configuration's runs.
        evaluation: examples that are held out; None if reading this would run code.
        rounds: the experiment's limit of rounds; None if the file has none.
    """

    name: str
    block: SweepConfig
    spaces: dict[str, Space]
    mode: Mode
    seeds: tuple[int, ...]
    evaluation: Evaluation | None
    rounds: int | None = None

    @classmethod
    def read(cls, text: str) -> SweepOutline:
        """Read a sweep from the text of ``SweepDefinition.text``.

        Raises:
            ConfigError: the text has no sweep.
        """
        tree = spec.read(text, [])
        if "sweep" not in tree:
            raise ConfigError("sweep.yaml has no block `sweep`, so no sweep wrote it.")
        block = read_block(tree["sweep"])
        return cls(
            name=str(tree.get("name") or "sweep"),
            block=block,
            spaces={
                path: spaces.read(path, written, lambda ends: ends) for path, written in block.over.items()
            },
            mode=block.mode or direction(block.metric) or "min",
            seeds=tuple(range(block.seeds + block.rechecks)),
            evaluation=_evaluation(tree.get("evaluation")),
            rounds=tree["rounds"] if type(tree.get("rounds")) is int else None,
        )

    @property
    def total(self) -> int:
        """Number of runs in the whole sweep; the most, if its search decides."""
        return self.block.count_runs(self.count_trials(()))

    def count_trials(self, runs: Sequence[Run]) -> int:
        """Return the number of configurations in the whole sweep, as far as its runs show where a search has ended."""
        trials = group_by_trial(runs)
        has_finalists = any(len(group) > self.block.seeds for group in trials.values())
        if self.block.is_open_ended and trials and (has_finalists or not self.block.rechecks):
            return len(trials)
        return len(drawn_points(self.block, self.spaces)) or most_points(self.block, self.spaces)

    def written_rounds(self, point: dict[str, Any]) -> int | None:
        """Return the limit of rounds that the user wrote for a configuration; None if it is not known."""
        return point.get("rounds", self.rounds)

    def choice(self, runs: list[Run]) -> str:
        """Compare the best configuration's test metric with a choice on the test set; see ``selection_bias_note``."""
        block = self.block
        return (
            selection_bias_note(runs, block.metric, block.at, self.mode, self.evaluation)
            if self.evaluation
            else ""
        )

    def require_known(self, runs: list[Run]) -> None:
        """Refuse runs with values that sweep.yaml describes differently, which a figure would leave out."""
        for path, space in self.spaces.items():
            words = {run.values[path] for run in runs if isinstance(run.values[path], str)}
            if isinstance(space, Listed) and not words <= set(space.every()):
                raise ConfigError(f"Values of {path} exist only in Python: draw this sweep from Python.")


class WithoutExperiment(SweepDefinition):
    """A stored sweep whose experiment cannot be built here. Whatever needs that raises ``ConfigError(why)``."""

    def __init__(self, outline: SweepOutline, why: str, runs: Sequence[Run] = ()) -> None:
        self.outline = outline
        self.name = outline.name
        self.block = outline.block
        self.spaces = outline.spaces
        self.seeds = outline.seeds
        self.points, self.finalists, self.search = drawn_points(self.block, self.spaces), [], None
        self.most_points, self.course = outline.count_trials(runs), Course()
        self._why = why

    @property
    def base(self) -> NoReturn:  # type: ignore[override]
        """The experiment, which is missing."""
        raise ConfigError(self._why)

    def written_rounds(self, point: dict[str, Any]) -> int | None:
        """Return what the outline knows."""
        return self.outline.written_rounds(point)

    @property
    def stops(self) -> bool:
        """False, since only the experiment can tell why a run ended."""
        return False

    @property
    def uses_pbt(self) -> bool:
        """True if the scheduler is pbt, however the block writes it."""
        return re.search(r"\bpbt\b", str(self.block.scheduler), re.IGNORECASE) is not None

    @property
    def evaluation(self) -> Evaluation:
        """The experiment's evaluation, unless that is code too."""
        return self.outline.evaluation or self.base

    def require_runnable(self) -> NoReturn:
        """Refuse to run without the experiment."""
        raise ConfigError(self._why)

    def cautions(self) -> list[str]:
        """Return the warnings that do not depend on the experiment."""
        by_function = self.outline.evaluation is None
        return list(
            filter(
                None, (comparable.caution(c, self.spaces, by_function) for c in self.block.deciding_columns)
            )
        )


def read_sweep(folder: Path) -> tuple[list[Run], SweepOutline]:
    """Read the finished runs of a sweep, and its outline.

    Raises:
        ConfigError: the folder holds no sweep, or no run has ended yet.
    """
    stored = Folder(folder)
    outline, runs = SweepOutline.read(stored.text()), stored.runs()
    if not runs:
        raise ConfigError("No run of this sweep has ended yet.")
    outline.require_known(runs)
    return runs, outline


def _evaluation(tree: object) -> Evaluation | None:
    """The experiment's evaluation; None if it names code."""
    with contextlib.suppress(ConfigError), imports_refused("is code."):
        built = spec.build(Evaluation, tree if isinstance(tree, dict) else {}, "evaluation")
        assert isinstance(built, Evaluation)
        return built
    return None


if TYPE_CHECKING:
    AnySweep = SweepDefinition | SweepOutline
