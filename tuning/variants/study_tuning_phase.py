"""The tuning phase of a study: a sweep over its variants, on validation examples and on separate seeds."""

from __future__ import annotations

import contextlib
import copy
import functools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.plugin import ConfigError, shown
from raysim._experiment.config import read_yaml
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import Stop
from raysim._jobs.event_reporting import notify
from raysim._jobs.run_searches import Search
from raysim._jobs.study import keep_test_set_unused
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.variants import prefix_errors_with_variant
from raysim._report import column_formatting, run_scoring
from raysim._report.column_definitions import may_be_probe_column
from raysim._report.headline_metric import personalised_column_if_needed

from ..results.best_configuration import truncate_experiment
from ..search.probing import count_looks, count_probes
from ..search.spaces import Listed
from ..search.staged_search import StagedSearch
from ..storage.sweep_folder import Folder
from ..sweeps.definition import SweepDefinition, base_experiment, with_point
from ..sweeps.sweep_config import SweepConfig, parse_sweep_config
from . import build_variant_sweeps, fixed_and_tuned_fields
from .special_case_variants import link_special_cases
from .tuning_report import TuningReport
from .variant_headroom import VariantTrials
from .variant_sweep import VariantSweep


def build_variant_with_defaults(
    tree: dict[str, Any], label: str, changes: list[dict[str, Any]], tune: dict[str, Any], over: Any
) -> Simulation:
    """Build a variant of a tuned study from YAML's data, which may leave out values that are to be tuned."""
    spaces = _parse_tune_config(tune).over | build_variant_sweeps.parse_variant_spaces(label, over)
    with prefix_errors_with_variant(label):
        return base_experiment(functools.reduce(merge_changes, changes, tree), spaces, is_adaptive=True)


def categorical_alternatives(sweep: VariantSweep) -> Iterator[Simulation]:
    """Yield the experiments among which tuning chooses a part or a switch. They may report other columns."""
    for found in sweep.variants.values():
        listed = [space for space in found.definition.spaces.values() if isinstance(space, Listed)]
        has_choice = any(type(value) not in (int, float) for space in listed for value in space.values)
        if has_choice and isinstance(found.definition, SweepDefinition):
            yield from found.definition.known_experiments()


def _parse_tune_config(tune: dict[str, Any]) -> SweepConfig:
    has_scheduler = tune.get("scheduler") not in (None, "none")
    block = parse_sweep_config({"search": "quasi" if has_scheduler else "adaptive"} | tune, "study.tune")
    return replace(block, samples="auto") if block.search == "adaptive" and block.samples is None else block


class StudyTuning:
    """Chooses the values of a study's variants. Call ``prepare`` first.

    Args:
        name: the study's.
        tune: the fields of the block ``sweep``. Its ``variants`` may only add spaces to the study's.
        target: the study's.
        budget: the study's.
        grid: the study's conditions, if it has any.

    Attributes:
        target, budget: the study's, or those in ``tune["at"]``: tuning and comparison use one measure.
        at: "last", "best" or a number of last evaluations, as in ``tune``.
        sweep: the sweep; it has no folder and no runs before ``hold_open`` or ``read``.
        report: the tables and sentences on that sweep.
        fixed: by label, the fields that are not tuned since a condition sets them, or they tell variants apart.

    Raises:
        ConfigError: the message names the variant and the field.
    """

    sweep: VariantSweep
    report: TuningReport

    def __init__(
        self,
        name: str,
        tune: dict[str, Any],
        target: dict[str, float] | None,
        budget: dict[str, float] | None,
        grid: Grid | None = None,
    ) -> None:
        block = _parse_tune_config(tune)
        self.target = _require_matching_option("target", target, run_scoring.parse_metric_target(block.at))
        self.budget = _require_matching_option(
            "budget", budget, run_scoring.parse_cost_budget(block.at) and block.at
        )
        self.at = (
            "last"
            if run_scoring.parse_cost_budget(block.at) or run_scoring.parse_metric_target(block.at)
            else block.at
        )
        self._name = name
        self._written = block
        self._grid = grid
        self._allowed: dict[str, tuple[tuple[int, int], float]] = {}
        self._folders: dict[str, str] = {}
        self._looks: dict[str, int] = {}
        self._trials: dict[tuple[str, int, int], VariantTrials] = {}
        self._has_metric = "metric" in tune
        self._has_trials = bool(tune.get("trials") or tune.get("samples"))
        # A list of fields, or a search that is not adaptive, is the user's whole choice.
        self._adds_declared = not block.over or (
            block.search == "adaptive" and isinstance(tune["over"], Mapping)
        )

    def prepare(self, variants: Mapping[str, Simulation]) -> None:
        """Decide what is tuned, for experiments within the budget."""
        self._given = dict(variants)
        self._block = self._with_validation_metric(self._written)
        self._spaces = _spaces_of_variants(self._block, variants)
        self._experiments = {
            label: self._experiment_for_tuning(label, each) for label, each in variants.items()
        }
        self.fixed: dict[str, list[str]] = {label: [] for label in variants}
        asked = {label: [*self._block.over, *self._spaces.get(label, {})] for label in variants}
        if self._grid is not None:
            self._exclude_from_tuning(fixed_and_tuned_fields.fixed_by_conditions(variants, self._grid, asked))
        for group in self._variants_by_condition():
            self._exclude_from_tuning(
                fixed_and_tuned_fields.sole_distinguishing_fields(group, self._tuned_paths(), asked)
            )
        self._build_sweep(None)

    def _variants_by_condition(self) -> list[dict[str, Simulation]]:
        if self._grid is None:
            return [self._given]
        groups: dict[str, dict[str, Simulation]] = {}
        for label, condition, _ in self._grid.cells():
            if label in self._given:
                groups.setdefault(condition, {})[label] = self._given[label]
        return list(groups.values())

    def _tuned_paths(self) -> dict[str, list[str]]:
        paths = {}
        for label, each in self._given.items():
            with prefix_errors_with_variant(label):
                own = self._spaces.get(label, {})
                paths[label] = list(
                    build_variant_sweeps.variant_search_spaces(each, self._block, own, self._adds_declared)
                )
        return paths

    def _exclude_from_tuning(self, fields: Mapping[str, list[str]]) -> None:
        for label, paths in fields.items():
            self.fixed[label] += paths
            self._spaces[label] = self._spaces.get(label, {}) | dict.fromkeys(paths)

    def _with_validation_metric(self, block: SweepConfig) -> SweepConfig:
        """Rank as the study compares, but on validation examples."""
        at = "last" if run_scoring.parse_cost_budget(block.at) else block.at
        metric = block.metric
        if self.target and (not self._has_metric or column_formatting.is_cost_column(metric)):
            at = {self._validation_column(column): value for column, value in self.target.items()}
            metric = metric if self._has_metric else "client_updates"
        return replace(block, at=at, metric=self._validation_column(metric))

    def _validation_column(self, column: str) -> str:
        experiments = list(self._given.values())
        column = personalised_column_if_needed(column, experiments)
        if all(map(keep_test_set_unused.has_no_test_set, experiments)):
            return column
        return keep_test_set_unused.require_validation_column(column, experiments[0])

    def tuned_paths(self) -> set[str]:
        """Return the fields that the search of any variant varies."""
        return {path for found in self.sweep.variants.values() for path in found.outline.spaces}

    def locate(self, folder: Path | str) -> dict[str, str]:
        """Find each variant's trials in a folder, under whichever label; return the sub-folders by label."""
        definitions = {label: found.definition for label, found in self.sweep.variants.items()}
        self._folders = VariantSweep(self._name, definitions, folder).locate()
        return self._folders

    def _build_sweep(self, folder: Path | str | None, resumes: bool = True) -> None:
        made = build_variant_sweeps.define_variant_sweeps(
            self._name, self._experiments, self._block, self._spaces, adds_declared=self._adds_declared
        )
        self.sweep = VariantSweep(self._name, made, folder, self._grid)
        if self._folders:
            self.sweep.use_folders(self._folders)
        for label, found in self.sweep.variants.items():
            if found.folder and resumes and not self._has_trials:
                found.definition = _with_stored_trial_count(made[label], found.folder)
            if resumes:
                found.keep_earlier_fields()
            if label in self._allowed:
                found.search.allow(*self._allowed[label])
        self._trials.clear()
        self.report = TuningReport(
            sweep=self.sweep,
            variants=self._given,
            by_condition=self._variants_by_condition(),
            grid=self._grid,
            fixed=self.fixed,
            target=self.target,
            at=self.at,
        )

    def _experiment_for_tuning(self, label: str, experiment: Simulation) -> Simulation:
        """The experiment on seeds that the study does not use, which ends at the target and measures no more."""
        with prefix_errors_with_variant(label):
            experiment = keep_test_set_unused.prepare_for_tuning(
                experiment, self._block.seeds + self._block.extra_seed_count
            )
            stop = list(experiment.stop)
            target = run_scoring.parse_metric_target(self._block.at)
            if (
                target
                and keep_test_set_unused.may_stop_at(experiment, target)
                and Stop(target=target) not in stop
            ):
                stop.append(Stop(target=target))
            # Probes take time, and keep runs out of stacks.
            return experiment.replaced(
                stop=stop, probes=experiment.probes if self._needs_probes(stop) else ()
            )

    def _needs_probes(self, stop: Sequence[Stop]) -> bool:
        """Return whether tuning ranks, shows or stops by a column that a probe might measure."""
        watched = [column for rule in stop for column in (*(rule.target or ()), rule.metric) if column]
        return any(map(may_be_probe_column, (self._block.metric, *self._block.columns, *watched)))

    @contextlib.contextmanager
    def hold_open(self, folder: Path | str | None, fresh: bool) -> Iterator[Callable[[], dict[str, Search]]]:
        """Yield a function that returns each variant's search, with the work that is allowed at that time."""
        self._build_sweep(folder, resumes=not fresh)
        for line in self.report.describe_plan():
            notify(line)
        with self.sweep.hold_open(self.sweep.exists and not fresh, fresh) as list_searches:
            yield list_searches

    # ---- looks -----------------------------------------------------------------------------------------------

    @property
    def takes_looks(self) -> bool:
        """True if some search goes on in looks."""
        return any(found.outline.block.takes_looks for found in self.sweep.variants.values())

    def run_limits(self, looks: tuple[int, int]) -> np.ndarray:
        """Return the runs of each search with so many looks: its first stage's, the least and the most: [3, labels]."""
        searches = {
            label: StagedSearch(found.search.definition) for label, found in self.sweep.variants.items()
        }
        link_special_cases(searches)
        firsts = [len(each.due) if each.definition.sampler else each.total for each in searches.values()]
        return np.vstack([firsts, np.transpose([each.run_limits(looks) for each in searches.values()])])

    def allow(
        self, label: str, looks: tuple[int, int], max_runs: float = math.inf, is_last: bool = True
    ) -> None:
        """Set how far a variant's search goes. With ``is_last``, later looks in its folder do not count."""
        self._allowed[label] = looks, max_runs
        self._looks[label] = looks[1] * is_last
        self.sweep.variants[label].search.allow(looks, max_runs)

    def count_probes(self, label: str, look: int) -> int:
        """Return the most runs that a variant's search still makes until the end of a look."""
        definition = self.sweep.variants[label].search.definition
        if not definition.block.takes_looks:
            return 0
        return count_probes(definition, look) - count_probes(definition, self._looks[label])

    @property
    def is_paused(self) -> bool:
        """True if ``max_runs`` has kept a search from ending its first look."""
        return any(
            found.search.is_paused and not any(run.is_choice for run in found.runs)
            for found in self.sweep.variants.values()
        )

    def has_ended(self, label: str) -> bool:
        """Return whether a variant has all the runs that are allowed."""
        found = self.sweep.variants[label]
        found.search.tell(found.runs)
        while found.search.advance():
            pass
        return found.search.is_paused or len(found.runs) >= found.total

    def trials(self, label: str) -> VariantTrials:
        """Return what a variant's trials say at the end of its present look."""
        found = self.sweep.variants[label]
        key = label, self._looks.get(label, 0), len(found.runs)
        if key not in self._trials:
            self._trials[key] = VariantTrials(found, key[1])
        return self._trials[key]

    def rewind(self, trials: Mapping[str, Any]) -> None:
        """Keep only the runs of these ``trials``, which may be those of earlier looks."""
        for label, each in trials.items():
            found = self.sweep.variants[label]
            if len(each.runs) < len(found.runs):
                found.runs[:] = each.runs
            found.search.rewind(count_looks(each.runs))

    def require_unlocked_folder(self, folder: Path) -> None:
        """Refuse a folder in which another process is tuning."""
        for each in (Folder(folder / slug) for slug in self._folders.values()):
            with each.hold_lock() if each.exists else contextlib.nullcontext():
                pass

    def alternatives(self) -> Iterator[Simulation]:
        """See ``categorical_alternatives``."""
        return categorical_alternatives(self.sweep)

    @property
    def varies_loss(self) -> bool:
        """True if the metric that all compared runs share may depend on the chosen values."""
        paths = (path for found in self.sweep.variants.values() for path in found.definition.spaces)
        return any(path.partition(".")[0] in ("loss", "data", "evaluation") for path in paths)

    def read(self, folder: Path | str) -> None:
        """Read the sweep, and run nothing.

        Raises:
            ConfigError: it has not ended.
        """
        self._build_sweep(folder)
        for label in link_special_cases({label: each.search for label, each in self.sweep.variants.items()}):
            found = self.sweep.variants[label]
            with prefix_errors_with_variant(label):
                found.read_runs()
            if not self.has_ended(label):
                raise ConfigError(
                    f"The tuning of {label!r} in {folder} has {len(found.runs)} of its {found.total} runs, so there is "
                    "nothing to compare yet."
                )

    # ---- results ---------------------------------------------------------------------------------------------

    @property
    def metric(self) -> tuple[str, column_formatting.Mode] | None:
        """The column that the user has named to tune by, as the compared runs have it, and its direction."""
        definition = next(iter(self.sweep.variants.values())).definition
        return (definition.block.metric.removeprefix("val_"), definition.mode) if self._has_metric else None

    def winner(self, label: str) -> Simulation:
        """Return a variant's experiment with the values that were chosen, and with stop rules on validation."""
        found = self.sweep.variants[label]
        if len(found.failed) == len(found.runs):
            raise ConfigError(f"Variant {label!r}: every run of its tuning failed. {found.failed[0].error}")
        winner = with_point(found.search.definition, self._given[label], self.trials(label).winner[0].values)
        return keep_test_set_unused.with_validation_stop_rules(winner, self.target)

    def best_round_truncator(self, label: str) -> Callable[[Simulation], Simulation] | None:
        """Return what ends a compared run at the chosen round, if tuning has chosen one before the last."""
        trials = self.trials(label)
        row = trials.last_row()
        first = trials.winner[0]
        if row is None or not row["round"] or (row is first.rows[-1] and first.status == "finished"):
            return None
        return functools.partial(truncate_experiment, row=row)

    def report_up_to(self, trials: Mapping[str, VariantTrials]) -> TuningReport:
        """Return the report on these trials alone. The folder may also hold those of later looks."""
        sweep = self.sweep.up_to({label: each.runs for label, each in trials.items()})
        return replace(self.report, sweep=sweep, known=trials)


def _with_stored_trial_count(definition: SweepDefinition, place: Path | str) -> SweepDefinition:
    """Return a search with the usual fixed number of trials, if the one in its folder has that."""
    stored = Folder(place)
    with contextlib.suppress(ConfigError, KeyError, TypeError):  # damage is reported when the sweep is read
        if definition.sampler and stored.exists and not read_yaml(stored.text())["sweep"]["samples"]:
            definition = copy.copy(definition)
            definition.block = replace(definition.block, samples=None)
    return definition


def _require_matching_option(what: str, of_study: Any, of_tuning: Any) -> Any:
    if of_study and of_tuning and of_study != of_tuning:
        raise ConfigError(
            f"study.{what} is {shown(of_study)}, but study.tune.at is {shown(of_tuning)}. Tuning uses the study's "
            "measure: leave at out."
        )
    return of_study or of_tuning or None


def _spaces_of_variants(block: SweepConfig, variants: Mapping[str, Simulation]) -> dict[str, dict[str, Any]]:
    for label, fields in block.variants.items():
        if label not in variants or not isinstance(fields, dict) or fields.keys() - {"over"}:
            raise ConfigError(
                f"study.tune.variants gives variants spaces of their own, as in {{{next(iter(variants))!r}: "
                f"{{'over': {{...}}}}}}, got {shown({label: fields})}. Known: {', '.join(variants)}."
            )
    return {
        label: build_variant_sweeps.parse_variant_spaces(label, fields.get("over"))
        for label, fields in block.variants.items()
    }
