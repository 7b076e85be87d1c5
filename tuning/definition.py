"""The definition of a sweep, validated against its experiment."""

from __future__ import annotations

import contextlib
import functools
import json
import math
from collections.abc import Iterable, Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from raysim import old_names, spec
from raysim.core.common.equality import same
from raysim.core.interfaces import DataError
from raysim.core.placement import Placement
from raysim.core.plugin import ConfigError, Plugin
from raysim.evaluation.evaluation import Evaluation
from raysim.evaluation.metric import Metric
from raysim.files.file_paths import absolute, anchor_paths
from raysim.report import judging
from raysim.report.headline import caution, intended_column, is_personal, tests_clients
from raysim.report.units import Mode, better, direction, is_cost
from raysim.runtime.measuring.guessed_loss import is_guessed
from raysim.runtime.processes import on_workers
from raysim.simulation import Simulation
from raysim.spec.dotted_paths import merge_changes
from raysim.spec.fields import field_at
from raysim.spec.sweep_overrides import read_tree as read_tree
from raysim.stopping import why_over
from raysim.stored import origin
from raysim.stored.digests import Digests
from raysim.stored.effects import field_of
from raysim.stored.moved_files import with_moved_code, with_moved_paths
from raysim.study import budgets, run_length
from raysim.study.comparable import is_of_loss, shared_metric
from raysim.study.pilot_runs import rounds_within_budget
from raysim.user_code.import_paths import looked_for_in
from raysim.user_code.places import code_places

from . import spaces
from .field_spaces import read_spaces, with_changes
from .records import Run, by_validation
from .results import comparable
from .search.adaptive import AdaptiveSearch
from .search.course import Course
from .search.declared import AUTO, fields_to_tune, neutral_values, with_starting_values, without_rates
from .spaces import Listed, label
from .sweep_block import (
    FINALISTS,
    SAMPLES as SAMPLES,
    SweepConfig as SweepConfig,
    drawn_points,
    most_points,
    read_block as read_block,
    require_varied,
)
from .sweep_checks import SweepChecks
from .sweep_folder import DATA, IN_DATA_LINE, OWNERS
from .tune import schedulers
from .tune.given_objects import OfRayTune
from .tune.schedulers import PBT, Scheduler

Key = tuple[int, int]
"""Number of a configuration, and a seed."""

_RECENT = 32  # most kinds of runs that a new run is compared with; a missed duplicate only costs time


class NotMeasured(ConfigError):
    """No run has a column that the sweep ranks by, so further runs would be wasted."""


def base_experiment(tree: dict[str, Any], over: dict[str, Any], is_adaptive: bool) -> Simulation:
    """Build the experiment, using the first value of any varied field that it lacks, or a usual one if it is tuned."""
    is_automatic = lambda written: written is None or (isinstance(written, str) and written == AUTO)
    if is_adaptive or any(map(is_automatic, over.values())):
        tree = with_starting_values(tree)
    try:
        return _build_experiment(tree)
    except ConfigError as first:
        for path, written in over.items():
            if is_automatic(written):
                continue
            value = spaces.read(path, written, lambda ends: ends).first
            with contextlib.suppress(ConfigError):  # an invalid path is reported when its space is read
                tree = merge_changes(tree, {path: _plain(value)})
        try:
            return _build_experiment(tree)
        except ConfigError as error:
            filled = "" if str(error) == str(first) else "With the first value of every field in sweep.over: "
            raise ConfigError(f"{filled}{error}") from None


def _build_experiment(tree: dict[str, Any]) -> Simulation:
    built = spec.build(Simulation, tree, "experiment", named=False)
    assert isinstance(built, Simulation)
    return built


def _plain(tree: Any) -> Any:
    """Plug-ins as mappings, for YAML."""
    if isinstance(tree, dict):
        return {k: _plain(v) for k, v in tree.items()}
    if isinstance(tree, (list, tuple)):
        return [_plain(v) for v in tree]
    return spec.to_plain(tree)


def _is_in_python_only(value: Any, path: str) -> bool:
    """Return whether no file can hold a value of a space, or a list of them."""
    if isinstance(value, Plugin):
        return bool(spec.opaque(value, path))
    if isinstance(value, (dict, list, tuple)):
        entries = value.values() if isinstance(value, dict) else value
        return any(_is_in_python_only(entry, path) for entry in entries)
    return not (value is None or isinstance(spec.to_plain(value), (bool, int, float, str)))


# ---- the sweep -------------------------------------------------------------------------------------------------


class SweepDefinition:
    """A validated sweep: every configuration that is known in advance can be built.

    Args:
        base: the experiment.
        block: the ``sweep`` block.
        name: name of the sweep and its folder.
        folder: folder of the sweep's file, against which relative paths are resolved.
        may_vary_nothing: it is a variant, which may be a single configuration.

    Attributes:
        points: the configurations that are known. An adaptive search adds to them (``search/stages.py``).
        finalists: the numbers of those that it runs with further seeds.
        course: the rest of that search's state.
        fits_lengths: False if an earlier release began it, whose runs are as they are written under any budget.

    Raises:
        ConfigError: the message names the field, the value given and the values allowed.
    """

    _stored_in: Path | str | None = (
        None  # the folder that it was read from, if its files may have moved with that
    )
    fits_lengths = True
    resolved = old_names.Attribute("resolve_metrics")
    stored = old_names.Attribute("read_stored")

    def __init__(
        self,
        base: Simulation,
        block: SweepConfig,
        name: str = "",
        folder: Path | None = None,
        may_vary_nothing: bool = False,
    ) -> None:
        if not may_vary_nothing:
            require_varied(block)
        self.name = name or base.name or "sweep"
        self.base = absolute(base.replaced(name=self.name))
        if block.search == "adaptive" and not block.over:
            block = replace(block, over=fields_to_tune(base))
        self.block = block
        self._lengths: dict[tuple[str, int], int] = {}
        self.spaces = read_spaces(base, block.over, folder)
        self.scheduler: Scheduler | None = schedulers.read(block.scheduler)
        checks = SweepChecks(self.base, block, self.spaces, self.scheduler)
        checks.require_few()
        self.search = self._adaptive_search() if block.search == "adaptive" else None
        self.points = drawn_points(block, self.spaces)
        self.course = Course()
        self.restart()
        self.how = checks.how
        checks.check(len(self.points))
        self._kinds = self._distinct_runs()
        self._shared_metric = self._find_shared_metric()
        self.block = self.resolve_metrics(block)

    def restart(self) -> None:
        """Forget the stages that an adaptive search has added."""
        self.finalists: list[int] = []
        self.most_points = most_points(self.block, self.spaces)
        self.course.restart()
        if self.search:
            own = max(2, self.most_points - len(self.course.special_cases))  # their winners are tried too
            self.points = self.search.first_stage()[: min(own, self.most_points)]

    def as_special_case(self, point: dict[str, Any] | None) -> dict[str, Any] | None:
        """Return the configuration with some values, and neutral ones for the rest; None if there is none."""
        if self.search is None or point is None or not point.keys() < self.spaces.keys():
            return None
        values = self.search.neutral | point
        is_held = lambda path, space: path in values and (space.holds(values[path]) or space.size == math.inf)
        if not all(is_held(path, space) for path, space in self.spaces.items()):
            return None
        whole = {path: values[path] for path in self.spaces}
        return whole if self._admits(whole) else None

    def _adaptive_search(self) -> AdaptiveSearch:
        start = {}
        for path, space in self.spaces.items():
            with contextlib.suppress(ConfigError):  # only another varied part has the field
                start[path] = space.encode_value(field_at(self.base, path)[1])
        neutral = neutral_values(self.base, self.spaces)
        search = AdaptiveSearch(self.spaces, start, self.block.seed, self._admits, neutral)
        if not search.first_stage():
            self.simulation({path: space.encode_value(space.first) for path, space in self.spaces.items()})
        return search

    def _admits(self, point: dict[str, Any]) -> bool:
        try:
            self.simulation(point)
        except ConfigError:
            return False
        return True

    def _distinct_runs(self) -> list[Simulation]:
        """Build every known configuration, and return one for each way in which their models are measured."""
        kinds: list[tuple[Any, Simulation]] = []
        for each in self.known_experiments():
            way = each.evaluation, each.evaluate_every, each.loss, is_personal(each), tests_clients(each)
            if not any(same(way, other) for other, _ in kinds[-_RECENT:]):
                kinds.append((way, each))
        return [each for _, each in kinds] or [self.base]

    @property
    def first_point(self) -> dict[str, Any]:
        """The first configuration; for a search, the first value of every space."""
        return (
            self.points[0]
            if self.points
            else {p: space.encode_value(space.first) for p, space in self.spaces.items()}
        )

    def known_points(self) -> Iterator[dict[str, Any]]:
        """Yield all configurations; for a search, the first with each listed value."""
        yield from self.points or [self.first_point]
        for path, space in () if self.points else self.spaces.items():
            for value in space.every()[1:] if isinstance(space, Listed) else ():
                yield self.first_point | {path: value}

    def known_experiments(self) -> Iterator[Simulation]:
        """Yield the experiments of ``known_points``."""
        for i, point in enumerate(self.known_points()):
            try:
                yield self.simulation(point)
            except ConfigError as error:
                if self.points:  # a search may never draw this combination
                    raise ConfigError(f"Configuration {i} ({label(point)}): {error}") from None

    def _find_shared_metric(self) -> str | None:
        """Return a column to rank by in place of a loss that the sweep varies, and have the runs measure it."""
        by_function = self.base.evaluation.function is not None
        if by_function or not is_of_loss(self.block.metric) or not comparable.fields_of_loss(self.spaces):
            return None
        shared = shared_metric(self._kinds)
        if not isinstance(shared, Metric):
            return shared
        if shared not in self.base.evaluation.metrics:
            self.base = self.base.replaced({"evaluation.metrics": (*self.base.evaluation.metrics, shared)})
            self._kinds = self._distinct_runs()
        return shared.column

    def resolve_metrics(self, block: SweepConfig) -> SweepConfig:
        """Return the block with its metrics as columns: of the models in use, on validation examples if held out."""
        if self._shared_metric and is_of_loss(block.metric):
            [own] = [m.better for m in self.base.evaluation.metrics if m.column == self._shared_metric] or [
                None
            ]
            metric = block.metric.removeprefix("train_").replace("loss", self._shared_metric)
            block = replace(block, metric=metric, mode=own)
        at = block.at
        if target := judging.target_of(at):
            at = {self._column(metric): value for metric, value in target.items()}
        metric = self._column(block.metric)
        return replace(
            block, metric=metric, at=at, mode=block.mode or self._kinds[0].evaluation.direction(metric)
        )

    def _column(self, metric: str) -> str:
        column = intended_column(metric, self._kinds)
        columns = {by_validation(column, each.evaluation) for each in self._kinds}
        return columns.pop() if len(columns) == 1 else column

    def cautions(self) -> list[str]:
        """Return warnings of a metric that judges the wrong model, or whose meaning a varied field changes."""
        by_function = self.base.evaluation.function is not None
        texts = [caution("The sweep", column, self._kinds) for column in self.block.deciding_columns]
        texts += [
            comparable.caution(column, self.spaces, by_function) for column in self.block.deciding_columns
        ]
        return list(filter(None, texts))

    def substitution(self) -> str:
        """Return a sentence if the sweep ranks by another metric than the loss that was asked for, else ""."""
        return comparable.explanation(self.block.metric, self.spaces) if self._shared_metric else ""

    @functools.cached_property
    def period(self) -> int:
        """Rounds whose multiples are those in which a scheduler can compare all configurations."""
        periods = {(each.evaluate_every, each.evaluation.every or 1) for each in self._kinds}
        counted = 2 if len(periods) > 1 and judging.is_of_clients(self.block.metric) else 1
        return math.lcm(*(rounds for pair in periods for rounds in pair[:counted]))

    @classmethod
    def from_yaml(
        cls,
        text: str,
        overrides: list[str] | None = None,
        name: str = "",
        folder: Path | None = None,
        is_stored: bool = False,
    ) -> SweepDefinition:
        """Read a sweep from YAML.

        Args:
            text: an experiment and the block ``sweep``.
            overrides: changes to either, as ``dotted.path=value``.
            name: name if the text has none.
            folder: folder of the text's file, against which relative paths are resolved.
            is_stored: a sweep wrote the text. That of a variant may vary nothing.
        """
        tree = read_tree(text, overrides or [])
        if "sweep" not in tree:
            raise ConfigError(
                "This experiment has no block `sweep:`. Say what to vary, such as sweep: {over: {local.optimizer.lr: "
                "{log_uniform: [1e-3, 1]}}}, or run it alone with: raysim run"
            )
        block = read_block(tree.pop("sweep"))
        if block.variants:
            raise ConfigError("This sweep has variants. Read it with raysim.tuning.sweep, or: raysim sweep")
        spec.name_it(tree, name, "sweep")
        with looked_for_in(*([] if folder is None else [folder]), *code_places(text, folder or "")):
            base = base_experiment(tree, block.over, block.search == "adaptive")
            return cls(base if folder is None else anchor_paths(base, folder), block, "", folder, is_stored)

    @classmethod
    def read_stored(cls, text: str, place: Path | str, overrides: list[str] | None = None) -> SweepDefinition:
        """Read the sweep.yaml of the folder ``place``, with the new places of files and code that have moved."""
        definition = with_moved_code(lambda text: cls.from_yaml(text, overrides, is_stored=True), text, place)
        definition.base = with_moved_paths(definition.base, place)
        if any(path.startswith(origin.READERS) for path in definition.spaces):
            definition._stored_in = place.absolute() if isinstance(place, Path) else place
        return definition

    def simulation(self, point: dict[str, Any], seed: int | None = None) -> Simulation:
        """Return the experiment of a configuration, before its length is known; see ``experiment_of_run``.

        Args:
            point: coded values by field.
            seed: seed to use instead of the experiment's.
        """
        return self.within_budget(point, seed) if self.fits_lengths else self._as_written(point, seed)

    def _as_written(self, point: dict[str, Any], seed: int | None) -> Simulation:
        values = {path: self.spaces[path].decode_value(value) for path, value in point.items()}
        if seed is not None:
            values["seed"] = seed
        return self.with_values(values)

    @property
    def budget(self) -> judging.Budget | None:
        """The budget in ``at``, if it is one."""
        return judging.budget_of(self.block.at)

    def within_budget(self, point: dict[str, Any], seed: int | None = None) -> Simulation:
        """Return a configuration's experiment. It ends at the budget in ``at`` if it must know its length."""
        experiment = self._as_written(point, seed)
        return budgets.within_if_needed(experiment, self.budget, self.spaces) if self.budget else experiment

    def length_of(self, point: dict[str, Any], seed: int, placement: Placement | None = None) -> int | None:
        """Return the rounds that a run's budget allows; None if it need not know. ``placement`` is a pilot run's."""
        if (
            not self.fits_lengths
            or not self._may_have_budget
            or not run_length.needs_length(self.simulation(point))
        ):
            return None
        others = without_rates(point, self.base)  # so most configurations share a pilot run
        key = json.dumps(others, sort_keys=True), seed
        if key not in self._lengths:
            pilot = self.simulation(others if self._admits(others) else point, seed)
            self._lengths[key] = rounds_within_budget(pilot, placement)
        return self._lengths[key]

    @property
    def _may_have_budget(self) -> bool:
        """False for most sweeps, which then need not build an experiment to find out."""
        is_varied = any(field_of(path) in ("stop", "uplink") or "privacy" in path for path in self.spaces)
        return bool(self.budget or is_varied or run_length.binding_budgets(self.base))

    def experiment_of_run(self, point: dict[str, Any], seed: int, length: int | None) -> Simulation:
        """Return the experiment of a configuration and a seed, written for its ``length_of``."""
        experiment = self.simulation(point, seed)
        return experiment if length is None else run_length.ending_after(experiment, length, self.spaces)

    def planned_run(self, point: dict[str, Any], seed: int, placement: Placement | None = None) -> Simulation:
        """Return the experiment that is to run, after a pilot run if it needs one."""
        return self.experiment_of_run(point, seed, self.length_of(point, seed, placement))

    def with_point(self, experiment: Simulation, point: dict[str, Any]) -> Simulation:
        """Return another experiment with the values of a configuration."""
        return with_changes(
            experiment, {path: self.spaces[path].decode_value(v) for path, v in point.items()}
        )

    def with_values(self, values: dict[str, Any]) -> Simulation:
        """Return the experiment with values by dotted path."""
        changed = with_changes(self.base, values)
        return changed if self._stored_in is None else with_moved_paths(changed, self._stored_in)

    def require_metric(self, columns: Iterable[str]) -> None:
        """Refuse a metric that no run has, or whose direction is unknown.

        Raises:
            ConfigError: the message lists a run's columns, or says how to set the direction.
        """
        columns = [name for name in columns if name != "round"]
        if (
            "loss" not in columns
            and is_guessed(self.base)
            and not set(self.block.deciding_columns) <= set(columns)
        ):
            raise NotMeasured(
                f"The sweep ranks by {' at '.join(self.block.deciding_columns)}, but raysim cannot tell which loss "
                f"fits the function in Local.train. Set Simulation.loss, or rank by one of {', '.join(columns)}."
            )
        if self.block.metric not in (*columns, "round"):
            raise NotMeasured(
                f"sweep.metric is {self.block.metric!r}, which no run measures. Known: {', '.join(columns)}."
            )
        if (budget := judging.budget_of(self.block.at)) and budget[0] not in (*columns, "round"):
            costs = ", ".join(["rounds", *filter(is_cost, columns)])
            raise NotMeasured(f"sweep.at is a budget of {budget[0]}, which no run counts. Known: {costs}.")
        self.require_direction()

    def require_direction(self) -> None:
        """Refuse a metric if it is unknown whether small or large values are better.

        Raises:
            ConfigError: the message says how to set the direction.
        """
        how = "mode: max or mode: min in the block sweep (sweep.mode=max on the command line, mode='max' in Python)"
        better(self.block.metric, self.block.mode, how)

    def why_over(self, run: Run) -> str:
        """Return the stop rule that ended a run, in words; "" if none did."""
        if run.status != "finished":
            return ""
        varied = any(path.partition(".")[0] == "stop" for path in self.spaces)
        return why_over(self.simulation(run.values, run.seed) if varied else self.base, run.rows)

    def written_rounds(self, point: dict[str, Any]) -> int | None:
        """Return the limit of rounds that the user wrote for a configuration."""
        return point.get("rounds", self.base.rounds)

    @property
    def stops(self) -> bool:
        """True if the experiment has stop rules."""
        return bool(self.base.stop) or any(field_of(path) == "stop" for path in self.spaces)

    @property
    def evaluation(self) -> Evaluation:
        """The experiment's evaluation."""
        return self._kinds[0].evaluation

    @property
    def mode(self) -> Mode:
        """The metric's direction, "min" or "max". Call ``require_direction`` first."""
        return self.block.mode or direction(self.block.metric) or "min"

    @functools.cached_property
    def seeds(self) -> tuple[int, ...]:
        """Seeds of each configuration's runs, and then those that only finalists get."""
        return tuple(range(self.base.seed, self.base.seed + self.block.seeds + self.block.rechecks))

    @property
    def due(self) -> list[Key]:
        """The runs of the known configurations, seed by seed."""
        every, usual = range(len(self.points)), self.block.seeds
        return [
            (i, seed) for n, seed in enumerate(self.seeds) for i in (every if n < usual else self.finalists)
        ]

    @property
    def samples(self) -> int:
        """Draws for each combination of the grids."""
        return self.block.sample_count

    @property
    def total(self) -> int:
        """Number of runs in the whole sweep."""
        is_drawn = self.block.search in ("random", "quasi")
        planned = self.block.count_runs(len(self.points) if is_drawn else self.most_points)
        return planned + max(0, len(self.finalists) - FINALISTS) * self.block.rechecks

    def without_effect(self, on_gpus: bool = False) -> list[str]:
        """Return a sentence for each field of the placement that is set, and that this sweep cannot use.

        Args:
            on_gpus: whether it reserves GPUs from Ray.
        """
        place, usual = self.base.placement, Placement()
        reasons = {}
        if not place.actors:
            reasons["cpus_per_actor"] = "there are no actors. A trial's own CPUs are placement.threads"
            reasons["timeout"] = "there are no actors to wait for"
        elif place.gpus_per_actor and place.device == "cpu":
            reasons["device"] = "actors use the GPU that gpus_per_actor gives them"
        if self.how == "population" and not (on_gpus or on_workers(place)):
            reasons["wait"] = "this sweep runs in one process"
        given = [name for name in reasons if getattr(place, name) != getattr(usual, name)]
        return [f"placement.{name} has no effect: {reasons[name]}." for name in given]

    apart = old_names.Attribute("one_trial_per_seed")
    revives = old_names.Attribute("uses_pbt")

    @property
    def one_trial_per_seed(self) -> bool:
        """True if each seed is a separate Ray Tune trial; schedulers and searches need the mean over seeds."""
        return self.scheduler is None and not self.block.is_proposed

    @property
    def uses_pbt(self) -> bool:
        """True if a run that diverged may continue from another's model."""
        return isinstance(self.scheduler, PBT)

    def text(self, digests: Digests | None = None) -> str:
        """Return sweep.yaml: the sweep, and digests of its experiment's files.

        Raises:
            DataError: files that every run needs cannot be read.
        """
        try:
            inputs = (digests or Digests()).of_inputs(self.base)
        except DataError:
            if not any(path.startswith(origin.READERS) for path in self.spaces):
                raise
            inputs = {}  # the runs may read other files
        data = " ".join(inputs[name] for name in IN_DATA_LINE if name in inputs)
        owners = f"{OWNERS}{inputs['owners']}\n" if "owners" in inputs else ""
        return self.written() + owners + (f"{DATA}{data}\n" if data else "")

    def written(self) -> str:
        """Return the sweep as its folder records it; parts that exist only in Python are replaced by fingerprints."""
        hidden = spec.opaque(self.base)
        for path, space in self.spaces.items():
            values = space.values if isinstance(space, Listed) else ()
            if _is_in_python_only(values, path):
                hidden.append(f"sweep.over.{path}")
        if not hidden:
            return origin.own_code(self.base) + self.to_yaml()
        over = {path: space.as_mapping() for path, space in self.spaces.items()}
        block = self._block_fields() | {"over": over}
        head = f"# Not complete: {', '.join(hidden)} exists in Python only.\n"
        return head + origin.comparable_yaml(self.base) + origin.comparable_yaml({"sweep": block})

    def to_yaml(self) -> str:
        """Return the sweep as a file with every field.

        Raises:
            ConfigError: a part exists only in Python.
        """
        block = self._block_fields()
        block["over"] = {path: _plain(space.as_mapping()) for path, space in self.spaces.items()}
        mode = self.block.mode or direction(self.block.metric)
        block |= {"mode": mode, "scheduler": schedulers.as_yaml(self.scheduler)}
        return spec.write_yaml(spec.picture(self.base) | {"sweep": block})

    def _block_fields(self) -> dict[str, Any]:
        """The block's fields. Newer ones are left out until they are set, so stored sweeps stay as they are."""
        given = {f.name: getattr(self.block, f.name) for f in fields(SweepConfig)}
        given |= {"columns": list(self.block.columns)}
        given = {name: v.as_mapping() if isinstance(v, OfRayTune) else v for name, v in given.items()}
        unset = {"variants": {}, "columns": [], "recheck": None}
        return {name: value for name, value in given.items() if name not in unset or value != unset[name]}

    def require_runnable(self) -> None:
        """Refuse to run a sweep whose folder has only the class of its searcher or scheduler."""
        for given in (self.block.search, self.scheduler):
            if isinstance(given, OfRayTune) and given.thing is None:
                raise ConfigError(
                    f"This sweep has a {given.kind}, which exists in Python only. Resume it from there: "
                    "raysim.tuning.sweep(experiment, over, folder=..., resume=True), with that object."
                )
