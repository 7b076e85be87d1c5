"""Studies: variants of an experiment, run with several seeds and compared in a table and a figure."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core.common.name_hints import instance_getattr_with_hint, with_argument_hints
from raysim._core.files.check_folder_names import require_valid_folder_name
from raysim._core.files.job_input_cache import cache_job_inputs
from raysim._core.files.path_fields import resolve_paths_in_folder
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError, validate_field_value
from raysim._core.user_code.import_paths import search_modules_in
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.job_lock import lock_job_folder
from raysim._experiment.storage.report_files import replace_report_after_job
from raysim._jobs.event_reporting import job_reporting_context
from raysim._jobs.study import built_in_studies, run_folders, variants as written
from raysim._jobs.study.ablations import parse_derived_variants
from raysim._jobs.study.build_compared_experiments import forbid_pilot_runs
from raysim._jobs.study.condition_error_hints import explain_condition_errors
from raysim._jobs.study.conditions import (
    Changes,
    Grid,
    annotate_overwrites,
    apply_conditions,
    read_conditions,
    search_spaces_by_cell,
)
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import HEAT_MAP, Panel
from raysim._report.column_formatting import format_count, is_cost_column
from raysim._report.run_scoring import At

from ..variants import study_tuning_phase
from ..variants.variant_sweep import VariantSweep
from . import set_variant_aside
from .looks import limit_first_look
from .plan import StudyPlan, StudySettings
from .planning import check_comparison, draft_plan, edit_plan, plan_study, settings_as_stored
from .results import StudyResults, build_tables
from .running import read_results, run_plan
from .study_views import StudyViews

_USUAL_PANELS = (Panel(),)
_OPTIONS = (
    "columns",
    "target",
    "baseline",
    "budget",
    "concurrent",
    "ablations",
    "sensitivity",
    "at",
    "transpose",
    "max_runs",
)
"""What a study takes as its block has it."""
_SETTINGS = (
    "name",
    "variants",
    "baseline",
    "panels",
    "columns",
    "grid",
    "target",
    "tune",
    "budget",
    "concurrent",
    "at",
    "transpose",
    "max_runs",
)
"""The attributes of a study that its plan is made from. The user may write to them."""


@with_argument_hints
class Study(StudyViews):
    """Experiments to compare, each run with several seeds.

    >>> import raysim as rs
    >>> sim = rs.Simulation(
    ...     data=rs.data.Digits(),
    ...     partition=rs.partitions.Dirichlet(clients=50, alpha=0.3),
    ...     model=rs.models.MLP(hidden=(32,)),
    ...     local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=5, batch_size=8),
    ...     rounds=3,
    ... )
    >>> rules = {"FedAvg": rs.rules.Averaging(), "FedProx": rs.rules.FedProx(mu=0.1)}
    >>> study = rs.Study("rules", {name: sim.replaced(rule=rule) for name, rule in rules.items()}, seeds=2)
    >>> study.run(folder=None)
    <Study 'rules': 2 variants with 2 seeds each, run>

    ``study.table("latex")`` then returns final values with their spread, and ``study.plot("accuracy")`` draws curves.

    Args:
        name: name of the study and its folder.
        variants: experiments by label, each with its first seed.
        seeds: runs of each variant, with seeds that count up from the experiment's. None for 8 to 40 with
            ``tune=True``, as the answer needs; for 15 after a written number of trials; and else for 1.
        panels: panels of the figure.
        columns: table columns in addition to loss, accuracy, uplink and time.
        grid: the variants and conditions that make up the labels, if these are cells already; see ``conditions``.
        target: a metric and its value; the table then counts costs up to that target. None for whole runs.
        baseline: the variant from which the others' differences are taken; None for the first.
        tune: True to tune every variant first, on validation examples and other seeds, and to go on while the answer
            is open; or the fields of the block ``sweep`` for that, such as
            ``{"trials": 32, "variants": {LABEL: {"over": {"rule.mu": [0, 1]}}}}``.
        budget: a cost and its limit, such as ``{"bits_up": 1e9}``, at which every run ends. Planned noise and
            schedules end with it. None for whole runs.
        concurrent: the most runs, or vectorised groups of them, that train at once; None for as many as fit.
        conditions: changes by label, or named axes of them, such as ``{"cohort size": {"few": {"cohort": 5}, "many":
            {"cohort": 20}}}``. Every variant runs under each, with the label "VARIANT, CONDITION". To add to a list
            of the variants, write ``{"uplink": [attack, ...]}``.
        ablations: ``{"of": LABEL, "variants": {LABEL: CHANGES}}``: changes to a variant with its chosen values.
        sensitivity: ``{"of": LABEL, "over": {FIELD: VALUES}}``: that variant with one field changed at a time.
        at: a run's result: "last", the mean of its last evaluations such as ``{"last": 5}``, or "best" by validation.
            None for that of ``tune``, or "last".
        transpose: swap the rows and columns of the tables of results.
        max_runs: the most runs of the whole study, with its tuning. A look that might exceed them does not begin, and
            the searches of the first look pause at their share. A higher number goes on from there.

    Attributes:
        runs: after ``run`` or ``read``, the metrics by label, with a table for each seed.
        variants: the experiments by label; after ``run`` or ``read``, with the chosen values and for the length that
            the budget allows with the first seed.

    Raises:
        ConfigError: there is no variant or no such baseline, or the name cannot name a folder.
    """

    def __init__(
        self,
        name: str,
        variants: Mapping[str, Simulation],
        seeds: int | None = None,
        panels: tuple[Panel, ...] = _USUAL_PANELS,
        columns: tuple[str, ...] = (),
        grid: Grid | None = None,
        target: dict[str, float] | None = None,
        baseline: str | None = None,
        tune: bool | Mapping[str, Any] | None = None,
        budget: dict[str, float] | None = None,
        concurrent: int | None = None,
        conditions: Mapping[str, Any] | None = None,
        ablations: Mapping[str, Any] | None = None,
        sensitivity: Mapping[str, Any] | None = None,
        at: At | None = None,
        transpose: bool = False,
        max_runs: int | None = None,
    ) -> None:
        written.require_experiments(variants, seeds)
        validate_field_value(written.StudyConfig, "concurrent", concurrent, "Study.concurrent")
        validate_field_value(written.StudyConfig, "max_runs", max_runs, "Study.max_runs")
        if cost := next(filter(is_cost_column, target or ()), None):
            raise ConfigError(
                f"study.target is {cost}, a cost, which every run is below before it starts. To compare at equal "
                "costs, write budget: {bits_up: 1e9}."
            )
        require_valid_folder_name("The study's name", name)
        spaces = {}
        if conditions and grid:
            raise ConfigError("A study takes conditions or a grid, not both.")
        if conditions:
            grid, variants, spaces = apply_conditions(variants, conditions, seeds or 1)
        if grid and not grid.axes and panels is _USUAL_PANELS:
            panels = (Panel(against=(HEAT_MAP,)),)
        tune = written.parse_at_option(at, written.tuning_fields(tune), target)
        if grid and tune is not None:
            tune = search_spaces_by_cell(tune, grid, spaces)
        layout = grid or Grid.without_conditions(variants)
        derived = parse_derived_variants(ablations, sensitivity, layout)
        written.require_run_count_limit(
            "This study", len(variants) + len(derived) * len(layout.conditions), seeds or 1
        )
        if baseline is None:
            baseline = layout.variants[0]
        if baseline not in layout.variants:
            raise ConfigError(
                f"study.baseline is {baseline!r}, which is no variant. Known: {', '.join(layout.variants)}."
            )
        self.name = name
        self.variants = dict(variants)
        self.baseline = baseline
        self.panels = panels
        self.columns = columns
        self.grid = grid
        self.target = target
        self.tune = tune
        self.budget = budget
        self.concurrent = concurrent
        self.ablations = ablations
        self.sensitivity = sensitivity
        self.at = at
        self.transpose = transpose
        self.max_runs = max_runs
        self.runs: dict[str, list[pd.DataFrame]] = {}
        settings = StudySettings(
            **{name: getattr(self, name) for name in _SETTINGS}, seeds=seeds, derived=tuple(derived)
        )
        self._set_result_attributes(StudyResults(draft_plan(settings)))

    def _set_result_attributes(self, results: StudyResults) -> None:
        """Keep a plan with its runs, and show both in the public attributes."""
        self._results = results
        for name in _SETTINGS:
            setattr(self, name, getattr(results.plan.settings, name))
        self.variants = results.plan.variants()
        self.runs = results.runs

    def _results_with_user_edits(self) -> StudyResults:
        """Return the plan and its runs, with whatever the user has written to the attributes since."""
        plan = self._results.plan
        settings = replace(plan.settings, **{name: getattr(self, name) for name in _SETTINGS})
        return replace(self._results, plan=edit_plan(plan, settings), runs=self.runs)

    def _replan_for_folder(self, stored: Path | str | None, only_reads: bool = False) -> StudyPlan:
        """Plan the study for a folder. The plan shows at once, since listeners follow ``tuning`` while it runs."""
        results = self._results_with_user_edits()
        settings = results.plan.settings
        if only_reads and stored is not None:
            settings = settings_as_stored(settings, stored)
        plan = plan_study(settings, stored)
        self._set_result_attributes(replace(results, plan=plan))
        return plan

    def _change_settings(self, **changes: Any) -> None:
        plan = self._results.plan
        plan = replace(plan, settings=replace(plan.settings, **changes))
        self._results = replace(self._results, plan=plan)

    @property
    def seeds(self) -> int:
        """The most compared runs of a variant, in the looks so far. A number that is assigned to it stays exact."""
        return self._results.plan.seeds

    @seeds.setter
    def seeds(self, seeds: int) -> None:
        self._change_settings(seeds=seeds)

    def __repr__(self) -> str:
        size = f"{format_count(len(self.variants), 'variant')} with {format_count(self.seeds, 'seed')} each"
        return f"<Study {self.name!r}: {size}, {'run' if self.runs else 'not run yet'}>"

    if not TYPE_CHECKING:  # which would take any name for granted

        def __getattr__(self, name: str) -> Any:
            return instance_getattr_with_hint(self, name)

    def _repr_html_(self) -> str | None:
        """Table and figure, once the study has run."""
        if not self.runs:
            return None
        return self.report().html(self.figure())

    @classmethod
    def from_yaml(
        cls, text: str, overrides: list[str] | None = None, name: str = "", seeds: int | None = None
    ) -> Study:
        """Read a study from YAML.

        Args:
            text: an experiment and the block ``study``.
            overrides: changes to either, as ``dotted.path=value``; a variant's own changes are applied last.
            name: name if the text has none.
            seeds: replaces the number in the text.

        Raises:
            ConfigError: the message names the variant and field, the value given and the values allowed.
        """
        tree = read_yaml_with_overrides(text, overrides or [])
        if "study" not in tree:
            raise ConfigError(
                "This experiment has no block `study:` with variants to compare. Add one (`study: {variants: {...}}`), "
                "or run it alone with: raysim run"
            )
        given = tree.pop("study")
        block = written.block(given)
        seeds = seeds or block.seeds
        config.name_it(tree, name, "study")
        written.require_run_count_limit("This study", len(block.variants), seeds or 1)
        if "tune" not in given and (
            label := next((k for k, v in block.variants.items() if v.get("over")), None)
        ):
            raise ConfigError(
                f"Variant {label!r} has spaces in over, but the study is not tuned. Add tune: true."
            )
        grid, made, tune = _build_variants(tree, block, seeds or 1)
        panels = (
            written.panels_for_condition_list(given, block.plot) if grid and not grid.axes else block.plot
        )
        options = {name: getattr(block, name) for name in _OPTIONS}
        return cls(str(tree["name"]), made, seeds, panels, grid=grid, tune=tune, **options)

    def anchored(self, folder: Path) -> Study:
        """Return the study with relative paths resolved against the folder of its file, where those files exist.

        Args:
            folder: folder of the study's file.

        Raises:
            ConfigError: the current folder has another file of that name.
        """
        settings = self._results.plan.settings
        made = {
            label: resolve_paths_in_folder(simulation, folder)
            for label, simulation in settings.variants.items()
        }
        options = {name: getattr(self, name) for name in _OPTIONS}
        with search_modules_in(folder):
            return Study(
                self.name, made, settings.seeds, self.panels, grid=self.grid, tune=self.tune, **options
            )

    @classmethod
    def of_rules(cls, overrides: list[str] | None = None, seeds: int | None = None) -> Study:
        """Return raysim's study of all rules."""
        return cls.from_yaml(built_in_studies.rules(), overrides, "rules", seeds)

    @classmethod
    def of_attacks(cls, overrides: list[str] | None = None, seeds: int | None = None) -> Study:
        """Return raysim's study of robust rules under attack."""
        return cls.from_yaml(built_in_studies.text("attacks"), overrides, "attacks", seeds)

    @with_job_snapshot
    @use_torch_defaults()
    @with_argument_hints
    def run(
        self,
        folder: str | Path | None = "auto",
        *,
        fresh: bool = False,
        tell: Callable[[str], Any] | None = None,
        redo: str | Sequence[str] = (),
        progress: bool | None = None,
    ) -> Study:
        """Tune the variants if that is asked for, and run each with every seed; finished runs are only read.

        Args:
            folder: a path or a URL for the runs, each in ``<variant>-<seed>``; "auto" is ``runs/<name>``, None writes
                nothing.
            fresh: first remove the study's earlier runs and tuning, also of seeds and variants that it no longer has.
            tell: called with a line for each run that has ended, and first with lines on what is tuned and on GPUs.
            redo: variants to tune and run again, with their ablations, as after a change of their code. Their earlier
                results move to the sub-folder ``set_aside``.
            progress: True shows the progress and prints notices; False shows nothing. None shows the progress in a
                terminal or notebook, unless ``tell`` is given.

        Returns:
            The study itself, with its runs.

        Raises:
            ConfigError: a variant cannot run, a condition makes two variants equal, a folder holds another
                experiment or other files, or another process runs the study.
            KeyboardInterrupt: on Ctrl-C; the next call resumes. Runs in other processes get 25 seconds to end their
                round and write a checkpoint.
            Exception: that of the first compared run that has failed, once all others have ended.
        """
        root = run_folders.study_root(folder, self.name)
        if isinstance(redo, str):
            redo = [redo]
        with (
            job_reporting_context("study", self.name, progress, tell),
            lock_job_folder(root, "study", may_only_read=not (fresh or redo)),
            replace_report_after_job(root, self.report),
        ):
            if root is not None and redo:
                set_variant_aside.archive_variant_results(self._replan_for_folder(root), root, redo)
            plan = self._replan_for_folder(stored=None if fresh else root)
            self._set_result_attributes(run_plan(plan, root, fresh=fresh))
        return self

    @property
    def tuning(self) -> VariantSweep | None:
        """The sweep that chose the values, with every trial and the figure of results against trials; or None."""
        tuning = self._results.plan.tuning
        return tuning and tuning.sweep

    def read(self, folder: str | Path = "auto", *, tell: Callable[[str], Any] | None = None) -> Study:
        """Read the finished runs, and train nothing.

        Args:
            folder: as for ``run``.
            tell: called with a line for each run, also for those that are left out.

        Returns:
            The study itself, with the finished runs.

        Raises:
            ConfigError: no run has finished.
        """
        with forbid_pilot_runs():
            plan = self._replan_for_folder(stored=run_folders.study_root(folder, self.name), only_reads=True)
            # All sweeps and seeds are compared with one reading of the data.
            with cache_job_inputs(), job_reporting_context("study", self.name, tell=tell):
                self._set_result_attributes(read_results(plan))
        return self

    def experiments(self, pilots_on: Placement | None = None) -> list[tuple[str, str, Simulation]]:
        """Return all runs: the variant's label, the name of the run's folder, and the experiment.

        Args:
            pilots_on: where pilot runs find the lengths that a budget allows, if noise or schedules need them and the
                study has not run; None for the variants' own placements.
        """
        self.check_comparison()
        return self._results_with_user_edits().plan.list_runs(pilots_on)

    def check_comparison(self) -> None:
        """Refuse variants that are not what their labels say, as ``run`` does."""
        plan = self._results_with_user_edits().plan
        check_comparison(plan.settings, plan.stored)

    def limit_runs(self) -> dict[str, tuple[int, int]]:
        """Return the least and the most runs of each label, for ``raysim plan``."""
        return limit_first_look(self._results.plan)

    def count_runs(self, label: str) -> int:
        """Return the compared runs of a label, with those of its ablations and sensitivity."""
        plan = self._results.plan
        if label not in plan.cells:  # the user has added it since
            return self.seeds
        return len(plan.family(label)) * plan.seeds_of(label)

    def _build_tables(self) -> StudyTables:
        return build_tables(self._results_with_user_edits())

    def _list_chosen_values(self) -> pd.DataFrame:
        tuning = self._results.plan.tuning
        return tuning.report.numbers() if tuning else pd.DataFrame()


def _build_variants(
    tree: dict[str, Any], block: written.StudyConfig, seeds: int
) -> tuple[Grid | None, dict[str, Simulation], dict[str, Any] | None]:
    """Return the grid of a study's file, its experiments by label, and the fields of its tuning with their spaces."""
    tune = written.tuning_fields(block.tune)

    def merge(variant: str, changes: tuple[Changes, ...]) -> dict[str, Any]:
        steps = written.split_off_search_spaces(variant, (block.variants[variant], *changes))[0]
        return functools.reduce(merge_changes, steps, tree)

    def build(variant: str, changes: tuple[Changes, ...], label: str = "") -> Simulation:
        steps, over = written.split_off_search_spaces(label, (block.variants[variant], *changes))
        if tune is None:
            return written.variant(tree, label, *steps)
        return study_tuning_phase.build_variant_with_defaults(tree, label, steps, tune, over)

    grid = Grid.without_conditions(block.variants)
    conditions: dict[str, tuple[Changes, ...]] = {"": ()}
    if block.conditions:
        grid, conditions = read_conditions(block.conditions, block.variants, seeds)
    made = {}
    spaces = {}
    for label, condition, variant in grid.cells():
        spaces[label] = written.split_off_search_spaces(
            label, (block.variants[variant], *conditions[condition])
        )[1]
        with explain_condition_errors(variant, conditions[condition], grid.variants, build):
            made[label] = build(variant, conditions[condition], label)
    if not block.conditions:
        return None, made, None if tune is None else written.with_per_variant_spaces(tune, spaces)
    grid = annotate_overwrites(grid, conditions, made, build=build, merge=merge)
    return grid, made, None if tune is None else search_spaces_by_cell(tune, grid, spaces)
