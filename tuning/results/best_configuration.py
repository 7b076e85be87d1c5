"""Finds the best configuration of a sweep, and builds an experiment that reproduces its winning result."""

from __future__ import annotations

import math

from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import Stop
from raysim._jobs.study.fit_schedules_to_length import describe_length_mismatches
from raysim._report import run_scoring
from raysim._report.column_formatting import direction, format_count, format_with_unit, label as column_label
from raysim._report.cost_to_target import in_words
from raysim._report.tuned_epsilon import tuned_column
from raysim.privacy.noise_calibration import is_noise_set_by_budget

from ..search.spaces import label
from ..storage.run_records import Run, closest_value_to_target, group_by_trial
from ..storage.sweep_metadata import SweepOutline
from ..sweeps.definition import SweepDefinition
from ..sweeps.rounds_within_budget import experiment_of_run
from . import ranking_criterion, table as tables


class NoBest(ConfigError):
    """Every configuration diverged, failed, missed the target or lacks the metric."""


class BestConfiguration:
    """The top-ranked configuration of a sweep, with its experiment and descriptions of its result.

    Args:
        runs: runs that have ended.
        definition: the sweep.

    Raises:
        NoBest: no configuration has a value of the metric.
    """

    def __init__(self, runs: list[Run], definition: SweepDefinition) -> None:
        self._definition = definition
        block = definition.block
        table = tables.summary_table(runs, definition.outline)
        self._configurations = len(table)
        self._row = table.iloc[0]
        if math.isnan(self._row[block.metric]):
            raise NoBest(why_no_best(runs, definition.outline))
        self._runs = group_by_trial(runs)[self._row["trial"]]
        self._run = self._runs[0]
        self._rows = self._run.deciding_rows(block.metric, definition.mode, block.at)

    def experiment(self) -> Simulation:
        """Return the best configuration's experiment with its first seed.

        The experiment ends in the round at which the run was scored, unless the sweep ranks at a target.
        """
        experiment = experiment_of_run(self._definition, self._run.values, self._run.seed, self._run.length)
        if (metrics := self._definition.metrics_of_best) is not None:
            experiment = experiment.replaced({"evaluation.metrics": metrics})
        row = self.early_stop_row()
        return experiment if row is None else truncate_experiment(experiment, row)

    def early_stop_row(self) -> run_scoring.Row | None:
        """Return the row of metrics at which ``experiment`` must stop early; None if it runs to its usual end."""
        if run_scoring.parse_metric_target(self._definition.block.at) or not self._rows[-1]["round"]:
            return None
        is_last = self._rows[-1] is self._run.rows[-1] and self._run.status == "finished"
        return None if is_last else self._rows[-1]

    def describe_length_mismatch(self) -> str:
        """Return a warning if privacy noise or a schedule was planned for more rounds than were scored; else ""."""
        at = self._definition.block.at
        if at == "best" or not self._rows or self._run.status == "stopped":
            return ""
        done = self._rows[-1]["round"]
        # This comes first, so that the user's code need not be imported.
        if done == self._definition.outline.written_rounds(self._run.values):
            return ""
        experiment = experiment_of_run(self._definition, self._run.values, self._run.seed, self._run.length)
        text = describe_length_mismatches(experiment, [done]) if done < experiment.rounds else ""
        return (
            text
            and f"The best value is that of round {done:,}, but {text}. The result depends on that length."
        )

    def describe_result(self) -> str:
        """Return one line with the best hyperparameter values and the metric's mean over seeds."""
        block = self._definition.block
        seeds = len(self._definition.seeds)
        runs = len(self._runs)
        mean = self._row[block.metric]
        sd = self._row[f"{block.metric}_sd"]
        tried = format_count(self._configurations, "configuration")
        head = f"Best of {tried} ({label(self._run.values) or 'as it is'})"
        head += f" by {block.which} {tuned_column(block.metric)}: {mean:.6g}"
        if not math.isnan(sd):
            head += f" ± {sd:.3g}"
        if missed := self._row.get("missed", 0):
            head += f", which {missed} of {runs} seeds never reached"
        if runs < seeds and not self._runs[-1].is_choice:
            head += f", with {runs} of {seeds} seeds so far"
        return head

    def describe_experiment(self) -> list[str]:
        """Return sentences on what ``experiment`` gives when it is run."""
        run = self._run
        metric = self._definition.block.metric
        if len(run.history) > 1:
            changed = "Values changed during the run (not in this file): from round"
            lines = [f"{changed} {round} {label(values)}" for round, values in run.history]
            return [
                "This file has the last values from the start, so it does not repeat that result.",
                *lines,
            ]
        if not self._rows:
            return [f"This file has seed {run.seed}, which never reaches it."]
        first = self._rows[0]["round"]
        last = self._rows[-1]["round"]
        rounds = f"in round {last}" if first == last else f"as the mean of rounds {first} to {last}"
        mean_value = run_scoring.finite_column_mean(self._rows, metric)
        sentence = f"This file has seed {run.seed}, and gives {mean_value:.6g} {rounds}"
        if run.device == "cuda":
            return [f"{sentence}, but for the rounding of a GPU, which training can amplify."]
        if run.history:  # only a trial of Ray Tune that trains alone has one
            return [f"{sentence}."]
        return [f"{sentence}, but for the rounding of vectorised runs, which training can amplify."]


def truncate_experiment(experiment: Simulation, row: run_scoring.Row) -> Simulation:
    """Return a copy of an experiment that trains identically, but stops at the given row of its metrics."""
    if is_noise_set_by_budget(experiment):  # with fewer rounds, the privacy noise would be calibrated lower
        return experiment.replaced(stop=(*experiment.stop, Stop(client_updates=row["client_updates"])))
    return experiment.replaced(rounds=min(experiment.rounds, int(row["round"])))


def why_no_best(runs: list[Run], outline: SweepOutline, where: str = "sweep.at") -> str:
    """Explain why no configuration is the best, and what to try; ``where`` is the field with the target or budget."""
    block = outline.block
    ended = [run for run in runs if run.status_at(block.at) in ("finished", "stopped")]
    if ended and (target := run_scoring.parse_metric_target(block.at)):
        if any(math.isfinite(run.value(block.metric, outline.mode, block.at)) for run in ended):
            return f"Some seeds reached {in_words(target)}, but other seeds of those settings diverged or failed."
        [metric] = target
        best = max if direction(metric) == "max" else min
        values = [value for run in ended if math.isfinite(value := closest_value_to_target(run.rows, target))]
        closest = f", the best was {format_with_unit(metric, best(values))}" if values else ""
        return f"No run reached {in_words(target)}{closest}. Raise rounds, or choose an easier target in {where}."
    if ended and (budget := run_scoring.parse_cost_budget(block.at)):
        return (
            f"No configuration was measured within {ranking_criterion.format_budget(budget)} with all its seeds. "
            f"Raise the budget in {where}, or evaluate more often."
        )
    if ended and not any(math.isfinite(run.value(block.metric, outline.mode, block.at)) for run in ended):
        return f"No run has a value of {column_label(block.metric)} in the rounds that count. Try at: best."
    return (
        "No configuration of this sweep finished with all its seeds: each one diverged or failed. Try smaller "
        "learning rates."
    )
