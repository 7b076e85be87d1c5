"""The plan of a study: its settings, and one cell for each label. ``planning.py`` makes it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._jobs.study import keep_test_set_unused, run_folders
from raysim._jobs.study.ablations import Derived
from raysim._jobs.study.build_compared_experiments import ComparedVariant
from raysim._jobs.study.condition_conflicts import ConditionOverwrite
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.curves_and_heat_maps import drawn_columns
from raysim._jobs.study.run_folders import PlannedRun
from raysim._jobs.study.stored_cells import StoredCells
from raysim._jobs.study.variants import HEAT_MAP, Panel
from raysim._report.column_formatting import Mode
from raysim._report.run_scoring import At, averaging_window_size

from ..variants import study_tuning_phase

SEEDS = (8, 16, 40)
"""The compared runs of a variant in each look; see ``looks.py``."""


@dataclass(frozen=True)
class StudySettings:
    """What the user has asked for; see ``Study`` for most fields.

    Args:
        variants: the experiments by label, under their conditions.
        seeds: None unless the user has written a number.
        derived: the ablations, and the variants of the sensitivity.
    """

    name: str
    variants: Mapping[str, Simulation]
    baseline: str
    seeds: int | None = None
    panels: tuple[Panel, ...] = (Panel(),)
    columns: tuple[str, ...] = ()
    grid: Grid | None = None
    target: dict[str, float] | None = None
    tune: dict[str, Any] | None = None
    budget: dict[str, float] | None = None
    concurrent: int | None = None
    at: At | None = None
    transpose: bool = False
    max_runs: int | None = None
    derived: tuple[Derived, ...] = ()

    @property
    def layout(self) -> Grid:
        """The grid, also for a study without conditions."""
        return self.grid or Grid.without_conditions(self.variants)

    @property
    def overwrites(self) -> list[ConditionOverwrite]:
        """Where conditions undo differences between the cells that the study still has."""
        return [each for each in self.layout.overwrites if self.variants.keys() >= set(each.labels)]


@dataclass(frozen=True)
class StudyCell:
    """A variant, an ablation or a value of a sensitivity, under one condition.

    Args:
        label: its name in the results.
        variant: that name without the condition.
        slug: the name of its runs' folders, without the seed.
        compared: makes the experiment of each seed.
        experiment: that of the first seed, as far as it is known.
        origin: the label that an ablation or a sensitivity starts from, and how; None for a variant.
    """

    label: str
    variant: str
    slug: str
    compared: ComparedVariant
    experiment: Simulation
    origin: tuple[str, Derived] | None = None

    def folder_names(self, seeds: int) -> dict[int, str]:
        """Return the name of each run's folder, by its seed."""
        first = self.experiment.seed
        return {seed: f"{self.slug}-{seed}" for seed in range(first, first + seeds)}

    def places(self, root: Path | str | None, seeds: int) -> list[Path | str]:
        """Return the folders of its runs; there are none if the study has no folder."""
        if not root:
            return []
        return [run_folders.run_folder_in_study(root, name) for name in self.folder_names(seeds).values()]

    def list_runs(self, seeds: int, pilots_on: Placement | None = None) -> list[PlannedRun]:
        """Return its runs. A length that is not known yet takes a pilot run."""
        names = self.folder_names(seeds)
        return [(self.label, name, self.compared.experiment(seed, pilots_on)) for seed, name in names.items()]


@dataclass(frozen=True)
class StudyPlan:
    """What a study will run. Running it gives another plan, whose cells have their chosen values and lengths.

    Args:
        settings: those that are in force.
        cells: by label, first the variants and then what is derived from them.
        tuning: the searches that choose the values, which own their trials; None if nothing is tuned.
        stored: the folder whose runs are reused, if there is one.
        stored_cells: finds each label's runs there.
        usual_slugs: by label, the first folders to try for values that tuning has chosen.
        notices: lines that tell the user how that folder has changed the plan.
        default_seeds: the seeds of each cell, unless the settings have a number; None if the looks decide.
        looks: by the label of a variant, the last look in which it takes part; the first if it is missing.
    """

    settings: StudySettings
    cells: Mapping[str, StudyCell]
    tuning: study_tuning_phase.StudyTuning | None = None
    stored: Path | str | None = None
    stored_cells: StoredCells | None = None
    usual_slugs: Mapping[str, str] = field(default_factory=dict)
    notices: tuple[str, ...] = ()
    default_seeds: int | None = 1
    looks: Mapping[str, int] = field(default_factory=dict)

    @property
    def seeds(self) -> int:
        """The most compared runs in a cell."""
        return self.settings.seeds or self.default_seeds or SEEDS[self.look - 1]

    @property
    def takes_looks(self) -> bool:
        """True if the study goes on while its answer is open."""
        return not (self.settings.seeds or self.default_seeds)

    @property
    def look(self) -> int:
        """The number of the latest look."""
        return max(self.looks.values(), default=1)

    def require_tuning(self) -> study_tuning_phase.StudyTuning:
        """Return the tuning of a plan that is known to have one."""
        assert self.tuning is not None
        return self.tuning

    def seeds_of(self, label: str) -> int:
        """Return the number of compared runs in a cell."""
        origin = self.cells[label].origin
        look = self.looks.get(origin[0] if origin else label, 1)
        return SEEDS[look - 1] if self.takes_looks else self.seeds

    @property
    def at(self) -> At:
        """Which value of a run counts."""
        return self.tuning.at if self.tuning else self.settings.at or "last"

    def variants(self) -> dict[str, Simulation]:
        """Return the experiments by label, without ablations and sensitivity."""
        return {label: cell.experiment for label, cell in self.cells.items() if cell.origin is None}

    def variant_names(self) -> dict[str, str]:
        """Return the variant of each label, without its condition."""
        return {label: cell.variant for label, cell in self.cells.items()}

    def variant_order(self) -> list[str]:
        """Return each variant's name once; its place decides its colour."""
        return list(dict.fromkeys(cell.variant for cell in self.cells.values()))

    def family(self, label: str) -> list[StudyCell]:
        """Return a cell, followed by those of its ablations and sensitivity."""
        if not self.settings.derived:
            return [self.cells[label]]
        derived = [cell for cell in self.cells.values() if cell.origin and cell.origin[0] == label]
        return [self.cells[label], *derived]

    def list_runs(self, pilots_on: Placement | None = None) -> list[PlannedRun]:
        """Return the compared runs of all cells."""
        return [
            run
            for cell in self.cells.values()
            for run in cell.list_runs(self.seeds_of(cell.label), pilots_on)
        ]

    def list_curve_columns(self) -> set[str] | None:
        """Return the columns of which the study needs more than final values; None for all."""
        settings = self.settings
        if self.best_round_metric() or (averaging_window_size(self.at) or 1) > 1:
            return None
        curves = [panel for panel in settings.panels if panel.against != (HEAT_MAP,)]
        return {*(settings.target or ()), *drawn_columns(curves, settings.target)}

    def best_round_metric(self) -> tuple[str, Mode] | None:
        """Return the column and direction that choose each run's best round, unless tuning chooses the round."""
        if self.settings.at != "best" or self.tuning is not None:
            return None
        return keep_test_set_unused.best_round_column(
            self.settings.panels[0].metric, self.variants().values()
        )
