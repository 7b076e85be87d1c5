"""The definition of a sweep, validated against its experiment."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim._core.common.auto_values import Auto
from raysim._core.files.path_fields import make_field_paths_absolute, resolve_paths_in_folder
from raysim._core.plugin import ConfigError
from raysim._core.seeds import seed_like
from raysim._core.user_code.find_moved_code import candidate_code_folders
from raysim._core.user_code.import_paths import search_modules_in
from raysim._exchange.evaluation.metric_interface import Metric
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides as read_tree
from raysim._experiment.method_settings import (
    common_client_test_share,
    may_choose_client_tests,
    with_stored_settings,
)
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import provenance
from raysim._experiment.storage.find_moved_files import read_with_moved_code, with_moved_paths
from raysim._experiment.storage.recorded_metrics import with_recorded_metrics
from raysim._jobs.study import budgets
from raysim._jobs.study.comparable_metrics import is_loss_column, loss_independent_metric
from raysim._report import run_scoring
from raysim._report.column_formatting import Mode, direction, is_cost_column

from ..ray_tune import schedulers
from ..ray_tune.schedulers import PBT, Scheduler
from ..results import incomparable_metrics
from ..search import spaces
from ..search.bayesian_optimisation import AdaptiveSearch
from ..search.default_ranges import AUTO, fields_to_tune, neutral_values, with_starting_values
from ..search.spaces import Listed, label
from ..search.typed_spaces import read_spaces, with_field_values
from ..storage.sweep_metadata import SweepOutline
from .sweep_checks import SweepChecks
from .sweep_config import (
    SweepConfig as SweepConfig,
    most_points,
    parse_sweep_config as read_block,
    predetermined_points,
    require_varied_fields,
)
from .sweep_metric import (
    is_validation_open,
    one_per_evaluation_setup,
    resolve_metric_columns,
    with_shared_metric,
    with_validation_examples,
)

Key = tuple[int, int]
"""Number of a configuration, and a seed."""


class NotMeasured(ConfigError):
    """No run has a column that the sweep ranks by, so further runs would be wasted."""


def base_experiment(tree: dict[str, Any], over: dict[str, Any], is_adaptive: bool) -> Simulation:
    """Build the experiment that a sweep varies, filling in the varied fields that ``tree`` lacks.

    Such a field gets the first value of its space, or its component's example value if it is tuned automatically.
    """
    if is_adaptive or any(map(_is_auto_space, over.values())):
        tree = with_starting_values(tree)
    try:
        return _build_experiment(tree)
    except ConfigError as first:
        for path, written in over.items():
            if _is_auto_space(written):
                continue
            value = spaces.read(path, written, lambda ends: ends).first
            with contextlib.suppress(ConfigError):  # an invalid path is reported when its space is read
                tree = merge_changes(tree, {path: as_plain_tree(value)})
        try:
            return _build_experiment(tree)
        except ConfigError as error:
            filled = (
                ""
                if str(error) == str(first)
                else "With the first value of every hyper-parameter in sweep.over: "
            )
            raise ConfigError(f"{filled}{error}") from None


def _is_auto_space(written: Any) -> bool:
    return written is None or (isinstance(written, str) and written == AUTO)


def _build_experiment(tree: dict[str, Any]) -> Simulation:
    built = config.build(Simulation, tree, "experiment", named=False)
    assert isinstance(built, Simulation)
    return built


def as_plain_tree(tree: Any) -> Any:
    """Return a tree with its plug-ins as mappings, for YAML."""
    if isinstance(tree, dict):
        return {k: as_plain_tree(v) for k, v in tree.items()}
    if isinstance(tree, (list, tuple)):
        return [as_plain_tree(v) for v in tree]
    return config.to_plain(tree, keeps_auto=True)


# ---- the sweep -------------------------------------------------------------------------------------------------


class SweepDefinition:
    """What a sweep varies and ranks by. Every configuration that is known in advance can be built.

    Args:
        base: the experiment.
        block: the ``sweep`` block.
        name: name of the sweep and its folder.
        folder: folder of the sweep's file, against which relative paths are resolved.
        may_vary_nothing: it is a variant, which may be a single configuration.
        holds_out: hold out validation examples if the sweep would otherwise choose on the test set.

    Attributes:
        initial_points: the configurations that are known before any run. ``StagedSearch`` has the later ones.
        sampler: proposes the configurations of an adaptive search, and keeps no results; None for other sweeps.
        kinds: one experiment for each distinct way in which the configurations are evaluated.
        shared_metric: the column that takes the place of a loss that the sweep varies.
        declared: the fields that it varies only because their components declare them tunable.
        follows_client_tests: its share of clients' test examples was not given, but follows that of other variants.
        metrics_of_best: the metrics that the user asks for, if its runs measure those of the stored ones instead.
        makes_pilot_runs: False for a dry run, which need not know the lengths that a budget allows.

    Raises:
        ConfigError: the message names the field, the value given and the values allowed.
    """

    # The folder that the sweep was read from, if it varies files that may have moved with that folder.
    _stored_in: Path | str | None = None
    follows_client_tests = False
    metrics_of_best: tuple[Metric, ...] | None = None
    makes_pilot_runs = True

    def __init__(
        self,
        base: Simulation,
        block: SweepConfig,
        name: str = "",
        folder: Path | None = None,
        may_vary_nothing: bool = False,
        holds_out: bool = True,
    ) -> None:
        if not may_vary_nothing:
            require_varied_fields(block)
        self.name = name or base.name or "sweep"
        self.base = make_field_paths_absolute(base.replaced(name=self.name))
        self.declared: set[str] = set()
        if block.search == "adaptive" and not block.over:
            block = replace(block, over=fields_to_tune(base))
            self.declared = set(block.over)
        self.block = block
        self.kinds: list[Simulation] = []
        self.shared_metric: str | None = None
        self.spaces = read_spaces(base, block.over, folder)
        self.scheduler: Scheduler | None = schedulers.read(block.scheduler)
        checks = SweepChecks(self.base, block, self.spaces, self.scheduler)
        checks.require_few()
        self.sampler = None
        self.initial_points = predetermined_points(block, self.spaces)
        if block.search == "adaptive":
            self.sampler = self._build_sampler()
            self.initial_points = self.sampler.first_stage()[: most_points(block, self.spaces)]
            if not self.initial_points:
                self.simulation(self.first_point)  # raises the reason
        checks.check(len(self.initial_points))
        self._holds_out = holds_out
        self._set_up_ranking(block)

    def _set_up_ranking(self, block: SweepConfig) -> None:
        self._given = self.base, block
        if self._holds_out and self._is_validation_open():
            self.base, block = with_validation_examples(self.base, block)
        self._resolve_ranking(block)

    def _is_validation_open(self) -> bool:
        """Return whether every configuration may get validation examples; that follows its data and its privacy."""
        deciding = ("data", "evaluation", "uplink", "local.privacy")
        differs = any(path == "local" or path.startswith(deciding) for path in self.spaces)
        others = self.known_experiments() if differs else ()
        return is_validation_open(self.base) and all(map(is_validation_open, others))

    def keep_stored_defaults(self, stored: dict[str, Any], only_tests: bool = False) -> None:
        """Take the settings that the user has not given from a stored sweep, whose defaults may have been others.

        Args:
            stored: its sweep.yaml as plain data.
            only_tests: take only the share of clients' test examples, since it is the sweep of another variant.
        """
        base, block = self._given
        evaluation = stored.get("evaluation") or {}
        if self.follows_client_tests or isinstance(base.evaluation.test, Auto):
            base = base.replaced({"evaluation.test": evaluation.get("test", 0.0)})
            if self._given[0].evaluation.test and not base.evaluation.test:
                block = _with_server_columns(block)
        if not only_tests:  # ``hold_out_as_stored`` decides on validation examples
            base = with_stored_settings(base, stored | {"evaluation": evaluation | {"validation": AUTO}})
        self.base = base
        self._set_up_ranking(block)

    def hold_out_as_stored(self, text: str) -> None:
        """Choose on the examples that the sweep in a sweep.yaml began with, unless the user has set their share."""
        base, block = self._given
        try:
            tree = config.read(text, ())
            ranked_by = read_block(tree["sweep"]).ranking_columns if "sweep" in tree else ()
        except ConfigError:  # damage is reported when the sweep is read
            ranked_by, tree = (), {}
        share = (tree.get("evaluation") or {}).get("validation", 0.0)
        if share == AUTO or not isinstance(base.evaluation.validation, Auto):
            return
        was, now = (
            any(c.startswith("val_") for c in each) for each in (ranked_by, self.block.ranking_columns)
        )
        if bool(share) != bool(self.base.evaluation.validation) or (not share and now and not was):
            self.base = base.replaced({"evaluation.validation": share})
            self._resolve_ranking(block)

    def measure_as_stored(self, text: str, place: Path | str) -> None:
        """Measure the metrics that the sweep in a sweep.yaml began with, unless it ranks by a new one or shows it."""
        begun = with_recorded_metrics(self.base, text, place)
        added = self.base.evaluation.measured - begun.evaluation.measured
        needed = [
            *self.block.ranking_columns,
            *self.block.columns,
            *(rule.column or "" for rule in begun.stop),
        ]
        if begun is not self.base and not any(name in column for name in added for column in needed):
            self.metrics_of_best = self.base.evaluation.metrics
            self.base = begun
            self.kinds = one_per_evaluation_setup(self.known_experiments()) or [self.base]

    def _resolve_ranking(self, block: SweepConfig) -> None:
        self.block = block
        self.kinds = one_per_evaluation_setup(self.known_experiments()) or [self.base]
        self._hold_out_same_client_tests()
        self.shared_metric = self._add_shared_metric()
        self.block = self.resolve_metrics(block)

    def _build_sampler(self) -> AdaptiveSearch:
        start = {}
        for path, space in self.spaces.items():
            with contextlib.suppress(ConfigError):  # the field exists only in another choice of component
                start[path] = space.encode_value(field_type_and_value(self.base, path)[1])
        neutral = neutral_values(self.base, self.spaces)
        return AdaptiveSearch(
            self.spaces, start, self.block.seed, self.admits, neutral, at_once=self.block.at_once
        )

    def admits(self, point: dict[str, Any]) -> bool:
        """Return whether a configuration is a valid experiment."""
        try:
            self.simulation(point)
        except ConfigError:
            return False
        return True

    @property
    def free_fields(self) -> int:
        """The number of fields that have more than one value."""
        return sum(space.size > 1 for space in self.spaces.values())

    @property
    def size(self) -> float:
        """The number of configurations that an adaptive search can reach; 1 for other sweeps."""
        return self.sampler.size if self.sampler else 1

    @property
    def first_point(self) -> dict[str, Any]:
        """The first configuration; for a search, the first value of every space."""
        if self.initial_points:
            return self.initial_points[0]
        return {path: space.encode_value(space.first) for path, space in self.spaces.items()}

    def known_points(self) -> Iterator[dict[str, Any]]:
        """Yield all configurations; for a search, the first with each listed value."""
        yield from self.initial_points or [self.first_point]
        for path, space in () if self.initial_points else self.spaces.items():
            for value in space.every()[1:] if isinstance(space, Listed) else ():
                yield self.first_point | {path: value}

    def known_experiments(self, points: Sequence[dict[str, Any]] = ()) -> Iterator[Simulation]:
        """Yield the experiments of some configurations, or else of ``known_points``."""
        for i, point in enumerate(points or self.known_points()):
            try:
                yield self.simulation(point)
            except ConfigError as error:
                if self.initial_points:  # a search may never draw this combination
                    raise ConfigError(f"Configuration {i} ({label(point)}): {error}") from None

    def _hold_out_same_client_tests(self) -> None:
        """If only some configurations are personalised, give the others the same test examples."""
        share = common_client_test_share(self.kinds)
        if share and all(may_choose_client_tests(each) for each in self.known_experiments()):
            self.base = self.base.replaced({"evaluation.test": share})
            self.kinds = one_per_evaluation_setup(self.known_experiments())

    def _add_shared_metric(self) -> str | None:
        """If the sweep varies the loss, add a metric that all runs share to the evaluation, and return its column."""
        by_function = self.base.evaluation.function is not None
        if (
            by_function
            or not is_loss_column(self.block.metric)
            or not incomparable_metrics.fields_changing_loss(self.spaces)
        ):
            return None
        shared = loss_independent_metric(self.kinds)
        if not isinstance(shared, Metric):
            return shared
        if shared not in self.base.evaluation.metrics:
            self.base = self.base.replaced({"evaluation.metrics": (*self.base.evaluation.metrics, shared)})
            self.kinds = one_per_evaluation_setup(self.known_experiments()) or [self.base]
        return shared.column

    def resolve_metrics(self, block: SweepConfig) -> SweepConfig:
        """Return a copy of the block whose metric names are replaced by the columns that this sweep's runs report."""
        if self.shared_metric and is_loss_column(block.metric):
            block = with_shared_metric(block, self.shared_metric, self.base)
        return resolve_metric_columns(block, self.kinds)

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
        config.name_it(tree, name, "sweep")
        with search_modules_in(
            *([] if folder is None else [folder]), *candidate_code_folders(text, folder or "")
        ):
            base = base_experiment(tree, block.over, block.search == "adaptive")
            return cls(
                base if folder is None else resolve_paths_in_folder(base, folder),
                block,
                "",
                folder,
                may_vary_nothing=is_stored,
                holds_out=not is_stored,
            )

    @classmethod
    def read_stored(cls, text: str, place: Path | str, overrides: list[str] | None = None) -> SweepDefinition:
        """Read the sweep.yaml of the folder ``place``, updating the paths of files and code that have moved."""
        definition = read_with_moved_code(
            lambda text: cls.from_yaml(text, overrides, is_stored=True), text, place
        )
        definition.base = with_stored_settings(
            with_moved_paths(definition.base, place), config.read(text, ())
        )
        definition._given = definition.base, definition._given[1]
        if any(path.startswith(provenance.READERS) for path in definition.spaces):
            definition._stored_in = place.absolute() if isinstance(place, Path) else place
        return definition

    def simulation(self, point: dict[str, Any], seed: int | None = None) -> Simulation:
        """Return the experiment of a configuration, before its length is known; see ``experiment_of_run``.

        If it depends on its length, it stops at the budget in ``at``.

        Args:
            point: coded values by field.
            seed: seed to use instead of the experiment's.
        """
        experiment = self._experiment_without_budget(point, seed)
        return (
            budgets.limit_to_budget_if_needed(experiment, self.budget, self.spaces)
            if self.budget
            else experiment
        )

    def _experiment_without_budget(self, point: dict[str, Any], seed: int | None) -> Simulation:
        values = {path: self.spaces[path].decode_value(value) for path, value in point.items()}
        if seed is not None:
            values["seed"] = seed_like(self.base.seed, seed)
        return self.with_values(values)

    @property
    def budget(self) -> run_scoring.Budget | None:
        """The budget in ``at``, if it is one."""
        return run_scoring.parse_cost_budget(self.block.at)

    def with_values(self, values: dict[str, Any]) -> Simulation:
        """Return the experiment with values by dotted path."""
        changed = with_field_values(self.base, values)
        return changed if self._stored_in is None else with_moved_paths(changed, self._stored_in)

    @property
    def outline(self) -> SweepOutline:
        """What tables and figures need to know of the sweep."""
        return SweepOutline(
            name=self.name,
            block=self.block,
            spaces=self.spaces,
            mode=self.mode,
            seeds=self.seeds,
            evaluation=self.kinds[0].evaluation,
            rounds=self.base.rounds,
        )

    @property
    def mode(self) -> Mode:
        """The metric's direction, "min" or "max". Call ``require_direction`` first."""
        return self.block.mode or direction(self.block.metric) or "min"

    @functools.cached_property
    def seeds(self) -> tuple[int, ...]:
        """Seeds of each configuration's runs, and then those that only finalists get."""
        return tuple(range(self.base.seed, self.base.seed + self.block.seeds + self.block.extra_seed_count))

    @property
    def one_trial_per_seed(self) -> bool:
        """True if each seed is a separate Ray Tune trial; schedulers and searches need the mean over seeds."""
        return self.scheduler is None and not self.block.has_tune_searcher

    @property
    def uses_pbt(self) -> bool:
        """True with population-based training, in which a run that diverged may continue from another's model."""
        return isinstance(self.scheduler, PBT)


def _with_server_columns(block: SweepConfig) -> SweepConfig:
    """Return sweep settings that rank by the global model, for when clients have no test examples."""
    target = run_scoring.parse_metric_target(block.at)
    at = {_server_column(column): value for column, value in target.items()} if target else block.at
    return replace(block, metric=_server_column(block.metric), at=at)


def _server_column(column: str) -> str:
    return column if is_cost_column(column) else column.replace("client_", "", 1)


def with_point(definition: SweepDefinition, experiment: Simulation, point: dict[str, Any]) -> Simulation:
    """Return a copy of ``experiment`` with the values of one of the sweep's configurations."""
    return with_field_values(
        experiment, {path: definition.spaces[path].decode_value(v) for path, v in point.items()}
    )
