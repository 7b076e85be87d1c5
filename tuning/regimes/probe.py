"""Scaling regimes: where a larger batch, cohort or other size stops helping, and which settings suit a larger run.

An experiment's YAML with one more block:

    regimes:
      along: cohort                        # any field that holds a number
      values: [5, 10, 20, 40, 80]
      over: [local.optimizer.lr, rule.server.lr]
      target: 0.3                          # of the loss; or budget: {rounds: 100}
      predict: [400]

At each value the fields are tuned (``tune_at_each_value.py``; for the learning rate alone
``regimes_grid_search.py``), on validation examples, and the winners are tested (``measure_variant_along_axis.py``).
Regimes are fitted to the costs (``critical_size_fits.py``), and shown beside theory and the gradient noise scale. Laws
are fitted to the settings (``hyperparameter_scaling_laws.py``), and tested (``predict_from_scaling_laws.py``).

For a language model, batch sizes are fitted and shown in tokens: those in one step of all clients of a round.

Batches come from shuffled epochs. Theory assumes independent draws, so use a training set several times larger than the
largest batch.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._core.common.token_counts import tokens_per_example
from raysim._core.files.check_folder_names import require_valid_folder_name
from raysim._core.files.path_fields import make_field_paths_absolute, resolve_paths_in_folder
from raysim._core.plugin import ConfigError, shown
from raysim._core.warning_categories import ResultWarning
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, folder_lock, provenance
from raysim._experiment.storage.job_lock import lock_job_folder
from raysim._experiment.storage.local_mirror_of_url import working_folder
from raysim._experiment.storage.report_files import replace_report_after_job
from raysim._jobs.event_reporting import job_reporting_context, report, report_start
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.runner import Runner
from raysim._jobs.study import budgets
from raysim._jobs.study.check_requested_columns import require_measured, runs_locally
from raysim._jobs.study.comparable_metrics import with_same_client_tests
from raysim._jobs.study.folder_names import folder_names_by_label
from raysim._jobs.study.variants import prefix_errors_with_variant, require_run_count_limit, variant
from raysim._report.formatted_table import WrittenTable
from raysim._report.headline_metric import misleading_metric_warning, personalised_column_if_needed
from raysim._report.job_events import Planned
from raysim._report.job_report_data import JobReport

from ..search.default_ranges import with_starting_values
from ..search.spaces import Listed, Range, Space
from ..storage.run_cache import RunCache
from ..storage.run_records import shared_selection_column
from ..vectorised.run_stack_with_fallback import Outcome
from . import advice, critical_size_fits, noise_scale, scaling_law_texts, write_result_files
from .concurrent_trials import has_enlarged_stages, search_parallelism, variant_workload
from .experiment_at_value import Experiments
from .measure_variant_along_axis import VariantSearch, set_up_validation_split
from .predict_from_scaling_laws import ValidatedScalingLaws
from .progress import VariantProgressReporter
from .regimes_config import (
    RegimesConfig,
    checked_client_sizes,
    is_learning_rate_grid_search,
    read,
    require,
    server_optimizer,
    with_every_evaluation,
    with_one_optimizer_setting,
)
from .regimes_report import build_report
from .result import Finding, RegimesResult
from .scaling_axis import LIKE_A_BATCH, experiment_at_axis_value
from .theoretical_critical_batch import TheoryConstants, theory
from .trial_measurements import TrialScorer
from .tune_at_each_value import COLD, initial_search_spaces

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure


ROOM = 1.5  # a predicted experiment has so many times the rounds that it should need at most, on average
TESTS = 4  # trials at each value that test its winner and the laws
RIVALS = 2  # and at the largest: the laws that have not seen it, and the kept settings
FINE = 100  # the fit of regimes needs sizes from 1 on; the smallest share becomes this
NOISE_BATCH = 64  # examples in a batch of the noise scale, unless all values are smaller


class Regimes:
    """Tunes an experiment along an axis, finds its regimes, and predicts; ``regimes`` and ``from_yaml`` make one.

    Args:
        block: the ``regimes`` block.
        variants: experiments by label.
        name: name of the search.
    """

    def __init__(
        self, block: RegimesConfig, variants: Mapping[str, Simulation], name: str = "regimes"
    ) -> None:
        trials = len(block.values) * (block.trials or block.steps.log_grid[2])
        require_run_count_limit("This search of regimes", trials * len(variants), block.seeds)
        variants = with_same_client_tests(variants)
        metric = personalised_column_if_needed(block.metric, variants.values())
        metric = shared_selection_column(metric, [s.evaluation for s in variants.values()])
        if text := misleading_metric_warning("regimes.metric", metric, variants.values()):
            warnings.warn(text, ResultWarning, stacklevel=2)
        self._on_grid, self._given = is_learning_rate_grid_search(block, variants.values()), dict(variants)
        has_steps = all(simulation.local.steps is not None for simulation in variants.values())
        cost = block.cost or (None if has_steps or block.target is None else "rounds")
        self.block = dataclasses.replace(block, metric=metric, cost=cost)
        budgets.limit_all_to_budget(variants, block.budget, "regimes.budget")
        self.variants = {
            # Hundreds of runs would flood a logger.
            label: with_every_evaluation(
                self.block, with_one_optimizer_setting(block, each.replaced(loggers=()))
            )
            for label, each in variants.items()
        }
        self.name, self.result = name, RegimesResult(name, self.block, on_grid=self._on_grid)
        require_valid_folder_name("The name of the search", name)
        self._experiments, self._spaces = Experiments(self.block, self._on_grid), {}
        for label, simulation in self.variants.items():
            with self._label_errors_with_variant(label):
                require(block, simulation, self._on_grid)
                self._spaces[label] = self._search_spaces(simulation)

    def __repr__(self) -> str:
        state = "run" if self.findings else "not run yet"
        return f"<Regimes {self.name!r} along {self.block.along}: {len(self.block.values)} values, {state}>"

    def _repr_html_(self) -> str | None:
        """Table and figure, once the search has findings."""
        return self.report().html(self.figure()) if self.findings else None

    def _label_errors_with_variant(self, label: str) -> contextlib.AbstractContextManager[None]:
        return prefix_errors_with_variant(label) if len(self.variants) > 1 else contextlib.nullcontext()

    def _search_spaces(self, simulation: Simulation) -> dict[str, Space]:
        if not self._on_grid:
            return initial_search_spaces(
                self.block, experiment_at_axis_value(simulation, self.block.axis, self.block.values[0])
            )
        path = "rule.server.lr" if server_optimizer(self.block, simulation) else "local.optimizer.lr"
        return {path: Range(*self.block.steps.log_grid[:2], log=True)}

    @classmethod
    def from_yaml(cls, text: str, overrides: list[str] | None = None, name: str = "") -> Regimes:
        """Read a search from YAML: an experiment and the block ``regimes``.

        Args:
            text: YAML.
            overrides: changes to either, as ``dotted.path=value``.
            name: name if the text has none.

        Raises:
            ConfigError: the message names the field, the value given and the values allowed.
        """
        tree = read_yaml_with_overrides(text, overrides or [])
        block = tree.pop("regimes", None)
        if not isinstance(block, dict):
            raise ConfigError(
                "This experiment has no block `regimes:`. Add one (regimes: {along: "
                "batch_size, values: [1, 2, 4, 8], target: 0.1}), or run it alone with: raysim run"
            )
        built = read(block)
        require_run_count_limit("This search of regimes", len(built.variants), built.seeds)
        if (
            built.axis == "clients"
            and isinstance(tree.get("partition"), dict)
            and "clients" in tree["partition"]
        ):
            # A cohort may need that many.
            tree["partition"] = tree["partition"] | {"clients": built.values[-1]}
        config.name_it(tree, name, "regimes")
        name = str(tree["name"])
        changed = {label: merge_changes(tree, changes) for label, changes in built.variants.items()} or {
            name: tree
        }
        return cls(
            built,
            {label: variant(with_starting_values(each), label) for label, each in changed.items()},
            name,
        )

    def anchored(self, folder: Path) -> Regimes:
        """Return the search with relative paths resolved against the folder of its file, where those files exist."""
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # this probe has given them
            anchored = {
                label: make_field_paths_absolute(resolve_paths_in_folder(each, folder))
                for label, each in self._given.items()
            }
            return Regimes(self.block, anchored, self.name)

    @with_job_snapshot
    @use_torch_defaults()
    def run(
        self,
        tell: Callable[[str], object] | None = None,
        folder: str | Path | None = None,
        fresh: bool = False,
        progress: bool | None = None,
    ) -> Regimes:
        """Tune every variant at every value, fit the regimes and the laws, and test the laws.

        Args:
            tell: called with a line about each step.
            folder: path or URL for the runs and results, so that the same call resumes after an interruption; None
                stores nothing.
            fresh: remove earlier runs first.
            progress: whether to show the progress, as for a study.

        Returns:
            The search itself with its findings, even if it was interrupted.

        Raises:
            ConfigError: the experiment's data do not fit the block, or the folder cannot be written.
        """
        experiments = self.variants.values()
        may_run = all(map(runs_locally, experiments))  # on a cluster, the first runs show a missing metric
        require_measured({"regimes.metric": [self.block.metric]}, experiments, may_run)
        with treat_batch_signals_as_ctrl_c(), job_reporting_context("regimes", self.name, progress, tell):
            if folder is None:
                self._search_all_variants(RunCache(None))
                return self
            place = file_io.normalise_path_or_url(folder)
            write_result_files.require_no_foreign_files(place)
            names = ("tried", write_result_files.PREDICTED, *folder_lock.PROBE, *write_result_files.COPIES)
            with (
                lock_job_folder(place, "search"),
                replace_report_after_job(place, self.report),
                working_folder(place, names) as working,
            ):
                cache = RunCache(
                    working.path, fresh, shown=place, upload=working.store, experiments=list(experiments)
                )
                if fresh:
                    write_result_files.remove_results(working.path)
                write_result_files.keep_earlier_results(working.path)
                self._search_all_variants(cache)
                write_result_files.write_results(working.path, self.result, self.predicted_files())
        return self

    def _search_all_variants(self, cache: RunCache) -> None:
        findings = {label: self._prepare_variant(label, s) for label, s in self.variants.items()}
        self._experiments = Experiments(self.block, self._on_grid)
        for found in findings.values():
            set_up_validation_split(self.block, found)
        self.result = RegimesResult(self.name, self.block, on_grid=self._on_grid)
        watches = {label: self._make_progress_reporter(label) for label in findings}
        begun = {label: cache.with_stored_metrics(s, self.block.metric) for label, s in self.variants.items()}
        report_start(cache.shown)

        def search(label: str, runner: Runner) -> None:
            found = self.findings[label] = findings[label]

            def run_all(runs: Sequence[Simulation]) -> list[Outcome]:
                if begun[label] is not self.variants[label]:
                    runs = [
                        each.replaced({"evaluation.metrics": begun[label].evaluation.metrics})
                        for each in runs
                    ]
                may_stack = not has_enlarged_stages(self.block)
                return cache.outcomes(runs, runner, may_stack, may_divide=not self._on_grid, labels=label)

            variant = VariantSearch(found, self._experiments, run_all)
            variant.run(watches[label])
            steps: list[Callable[[], None]] = [functools.partial(self._fit_regimes_and_noise, found, runner)]
            steps += [variant.fit_laws] if self.block.predict or not self._on_grid else []
            runner.each(lambda step: step(), steps)
            report(Planned(label, 0))

        works = {label: self._estimate_workload(found, cache) for label, found in findings.items()}
        width = search_parallelism(self.block, self._on_grid)
        searches = [
            Search(work, functools.partial(search, label), width=width) for label, work in works.items()
        ]
        run_searches(searches)
        for label in findings:  # in the order in which they were given
            self.findings[label] = self.findings.pop(label)
        cache.tidy()

    def _estimate_workload(self, found: Finding, cache: RunCache) -> JobWorkload:
        first_runs = [self._first_experiment_at(found, value) for value in self.block.values]
        return dataclasses.replace(
            variant_workload(self.block, first_runs, self._on_grid), began_on=cache.device()
        )

    def _first_experiment_at(self, found: Finding, value: float) -> Simulation:
        own = {
            p: space.encode_value(field_type_and_value(found.simulation, p)[1])
            for p, space in found.spaces.items()
        }
        for path, space in found.spaces.items():
            if isinstance(space, Listed) and not space.holds(own[path]):  # such as a rule that is not listed
                own[path] = space.encode_value(space.first)
        return self._experiments.make_without_length_plan(
            found, value, own, found.simulation.seed, self.block.max_rounds
        )

    def _make_progress_reporter(self, label: str) -> VariantProgressReporter:
        planned = {value: self._count_trials(label, value) for value in self.block.values}
        watch = VariantProgressReporter(label, self.block, planned, tests=TESTS * len(planned))
        watch.report_planned_runs()
        return watch

    def _count_trials(self, label: str, value: float) -> int:
        """Return the usual number of trials that tune a variant at a value."""
        if self._on_grid:
            return self.block.steps.log_grid[2]
        fields = len(self._spaces[label])
        return self.block.trials_for(fields) + (COLD * fields if value == self.block.values[0] else 0)

    def planned_trials(self) -> Iterator[tuple[str, float, Simulation, int]]:
        """Yield each variant's label with each value, its longest experiment there, and the usual number of trials."""
        block = self.block
        for label, simulation in self.variants.items():
            found = Finding(simulation, np.empty(0), spaces=self._spaces[label])
            for value in block.values:
                trials = self._count_trials(label, value)
                trials += RIVALS if value == block.values[-1] and not self._on_grid else 0
                yield label, value, self._first_experiment_at(found, value), trials + TESTS

    @property
    def errors(self) -> list[str]:
        """The errors of the runs that have failed."""
        return [error for found in self.findings.values() for error in found.errors]

    def table(self) -> pd.DataFrame:
        """Return a row per variant and value: best settings, and their costs as mean and ``_sd`` over seeds."""
        return advice.table(self._require_result())

    def text(self) -> str:
        """Return the regimes, the laws with their test, and at last what to use.

        Without ``predict``, the advice is to double the size for as long as that saves about a quarter of the cost.
        With two critical sizes, it is the largest size whose gain is nearly linear.
        """
        return advice.text(self._require_result())

    def report(self) -> JobReport:
        """Return the advice with the table and the charts, as the search's folder keeps them."""
        return build_report(self._require_result())

    def printed(self) -> WrittenTable:
        """Return the table for rich to print."""
        return advice.table_with_units(self._require_result())

    def figure(self) -> Figure:
        """Draw the cost of the target and the best settings, with shaded regimes and predictions."""
        from .figure import figure

        return figure(self._require_result())

    def predict(self, value: float, variant: str | None = None) -> Simulation:
        """Return the experiment at any value of the axis, with the settings that the laws predict.

        If the laws do no better in their test, it keeps the best settings of the largest measured value up to it.
        It ends at the target, and has rounds for the upper end of the expected cost and half as many again.

        Args:
            value: of the axis.
            variant: its label, if there are several.

        Raises:
            ConfigError: the laws do not hold, or the field refuses the value.
        """
        label, laws = self._require_valid_scaling_laws(variant, value)
        found, given = self.findings[label], self._given[label]
        rounds = math.ceil(ROOM * laws.expected_rounds(value).high)
        made = self._experiments.make(found, value, laws.point(value), given.seed, rounds, may_estimate=True)
        return made.replaced(
            stop=self._experiments.stop_rules_with_target(made),
            loggers=given.loggers,
            name=f"{self.name}-{value}",
        )

    def best_at(self, value: float, variant: str | None = None) -> Simulation:
        """Return the experiment at a measured value, with its best settings and a seed that the search has not used.

        It ends at the target, or after ``max_rounds``.

        Args:
            value: one of ``values``.
            variant: its label, if there are several.

        Raises:
            ConfigError: the value has no result.
        """
        found = self.findings[self._resolve_variant_label(variant)]
        if value not in found.tried:
            raise ConfigError(f"There is no result at {shown(value)}. Values with one: {list(found.tried)}.")
        seed = found.simulation.seed + 2 * self.block.seeds  # after those of the trials and of the laws' test
        made = self._experiments.make(found, value, found.settings(value), seed, self.block.max_rounds)
        return made.replaced(stop=self._experiments.stop_rules_with_target(made))

    def expected(self, value: float, variant: str | None = None) -> tuple[float, float, float]:
        """Return the mean cost of ``predict``'s experiment, or its metric at the budget, with its interval."""
        middle, *ends = map(
            TrialScorer(self.block).score_to_display_value,
            self._require_valid_scaling_laws(variant, value)[1].expected_score(value),
        )
        return middle, min(ends), max(ends)

    def predicted_files(self) -> dict[str, str]:
        """Return the YAML of each experiment in ``predict`` whose laws hold, by the name of its file."""
        folders, texts = folder_names_by_label(list(self.findings)), {}
        for label, found in self.findings.items():
            for value in self.block.predict if found.laws and found.laws.hold else ():
                assert found.laws is not None
                name = f"{folders[label]}-{value}.yaml" if len(folders) > 1 else f"{value}.yaml"
                said = (
                    scaling_law_texts.describe_prediction(self.block, found.laws, value),
                    scaling_law_texts.describe_laws(self.block, found.laws)[-1],
                )
                comments = "\n# ".join(" ".join(line.split()) for line in said)
                texts[name] = (
                    f"{write_result_files.HEAD}{comments}\n{provenance.experiment_text(self.predict(value, label))}"
                )
        return texts

    def _resolve_variant_label(self, variant: str | None) -> str:
        labels = list(self._require_result().findings)
        if variant not in labels and (variant is not None or len(labels) > 1):
            raise ConfigError(f"Name a variant, one of {', '.join(labels)}; got {shown(variant)}.")
        return variant or labels[0]

    def _require_valid_scaling_laws(
        self, variant: str | None, value: float
    ) -> tuple[str, ValidatedScalingLaws]:
        label = self._resolve_variant_label(variant)
        if type(value) not in (int, float) or not 0 < value < math.inf:
            raise ConfigError(f"The value to predict for must be a positive number, got {shown(value)}.")
        found = self.findings[label]
        if found.laws is None:  # a search on a grid fits them only when they are needed
            with use_torch_defaults():
                VariantSearch(found, self._experiments, RunCache(None).run_all).fit_laws()
        if found.laws is None or not found.laws.hold:
            raise ConfigError(scaling_law_texts.why_no_prediction(self.block, found))
        return label, found.laws

    @property
    def findings(self) -> dict[str, Finding]:
        """Findings so far, by variant."""
        return self.result.findings

    def _require_result(self) -> RegimesResult:
        if not self.findings:
            raise ConfigError("This search of regimes has not run yet. Call its run() first.")
        return self.result

    # ---- searching -------------------------------------------------------------------------------------------

    def _prepare_variant(self, label: str, simulation: Simulation) -> Finding:
        """Check a variant's data, and compute what theory predicts for them."""
        with self._label_errors_with_variant(label):
            shares_N = checked_client_sizes(self.block, simulation)
            known = theory(simulation, self.block.axis)
            if self.block.momentum == "theory" and known is None:
                raise ConfigError(
                    "momentum: theory needs plain SGD or MaSS, on data that a linear model fits exactly or with a "
                    "network, and a round that is a step on a batch. Write momentum: fixed, or leave it out."
                )
        dataset = simulation.load()[0]
        length, has_optimum = tokens_per_example(dataset.y_train), dataset.optimum is not None
        spaces = self._spaces[label]
        return Finding(
            simulation, shares_N, theory=known, length=length, spaces=spaces, has_optimum=has_optimum
        )

    def _fit_regimes_and_noise(self, found: Finding, runner: Runner) -> None:
        """Fit the regimes, and measure the noise."""
        block, sizes, values = self.block, self.result.sizes(found), sorted(found.best)
        if block.target is None:
            return
        if len(found.usable_values) >= sizes + 2:
            unit = self.result.tokens_per_batch_unit(found) or (
                1 if values[0] >= 1 else math.ceil(FINE / values[0])
            )
            costs = [self.result.cost(found, v) for v in found.usable_values]
            found.fit = critical_size_fits.fit(found.usable_values, costs, sizes, block.level, unit)
        if block.noise and values and block.axis in LIKE_A_BATCH:
            best, seed = found.tried[values[0]][0], found.simulation.seed
            rounds = math.ceil(best.rounds[0])
            run = runner.hardware.with_device_applied(
                self._experiments.make(found, values[0], best.point, seed, rounds).replaced(rounds=rounds)
            )
            try:
                largest = min(int(block.values[-1]), NOISE_BATCH) if block.axis == "batch_size" else None
                found.noise = runner.call(functools.partial(noise_scale.along, run, batch_size=largest))
            except ConfigError as error:
                found.no_noise = str(error)

    def at(
        self,
        simulation: Simulation,
        known: TheoryConstants | None,
        value: float,
        lr: float,
        seed: int,
        rounds: int,
    ) -> Simulation:
        """Return the experiment at one value of the axis, with one learning rate."""
        return self._experiments.at(simulation, known, value, lr, seed, rounds)


def regimes(
    simulation: Simulation,
    tell: Callable[[str], object] | None = None,
    *,
    folder: str | Path | None = None,
    fresh: bool = False,
    progress: bool | None = None,
    **block: Any,
) -> Regimes:
    """Tune an experiment along an axis, find its regimes, and predict settings for larger runs.

    Args:
        simulation: the experiment.
        tell: called with a line about each step.
        folder: path or URL for the runs and results, so that the same call resumes; None stores nothing.
        fresh: remove earlier runs first.
        progress: whether to show the progress, as for a study.
        **block: the fields of the block ``regimes``: along, values, over, target, predict, ...

    Returns:
        The search, with its table, figure, text and predictions.
    """
    built, name = read(block), simulation.name or "experiment"
    variants = {}
    for label, changes in built.variants.items():
        with prefix_errors_with_variant(label):
            variants[label] = simulation.replaced(changes)
    return Regimes(built, variants or {name: simulation}, simulation.name or "regimes").run(
        tell, folder, fresh, progress
    )
