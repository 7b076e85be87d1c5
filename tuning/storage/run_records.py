"""Runs in a log: their storage format, and their values of a metric."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from dataclasses import dataclass, field, fields, replace
from typing import Any

import numpy as np
import pandas as pd
from pydantic import TypeAdapter, ValidationError

from raysim._clients.cohort import READS_VALIDATION
from raysim._coordinator.replay.digests import KEY
from raysim._core.common.auto_values import Auto
from raysim._core.plugin import ConfigError
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._experiment import secret_noise
from raysim._experiment.migrations.jobs import migrate_trial
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.manifest import FORMAT, Damaged, parse_json, trial_digest
from raysim._experiment.storage.result_matching import ExperimentRecord
from raysim._report.column_formatting import Mode, direction, format_with_unit, label
from raysim._report.run_scoring import (
    At,
    Row,
    deciding_rows,
    finite_column_mean,
    has_diverged,
    parse_metric_target,
    rows_with_best_value,
    table_to_metric_rows,
)


@dataclass
class Run:
    """One run of a configuration.

    Args:
        trial: number of the configuration.
        seed: seed of the run.
        values: coded values by field.
        status: "finished", "diverged", "stopped" (by the scheduler) or "failed", which is run again.
        rows: metrics, a mapping for each evaluated round.
        seconds: duration; runs that trained together share theirs.
        error: traceback if it failed.
        history: [round, values] for each phase, if the values changed during the run.
        data: digest of its data files, if a release up to format 5 made it in a sweep that varies the data.
        format: identifies the release that made the run: see ``manifest.FORMAT``.
        record: its whole experiment but for the seed, as ``ExperimentRecord.to_json``; None up to 0.5.0.
        device: "cpu" or "cuda"; "" in sweeps that an earlier release began, whose runs each chose their own.
        length: the rounds within its budget, for which its noise and schedules were planned; None if they were not.
        is_refinement: a search made it after the runs of its finalists.
        stage: the number of its stage among those runs, from 1; else 0, as in releases up to 0.9.
        is_choice: it ends a look, with the configuration that the search has chosen.
        replay: digests of its data and its first and last models; None up to 0.9, and if its values changed.
        precedes_looks: a release up to 0.9 made it, so its search ends with the stages that it has.
    """

    trial: int
    seed: int
    values: dict[str, Any]
    status: str
    rows: list[dict[str, Any]] = field(default_factory=list)
    seconds: float = 0.0
    error: str = ""
    history: list[Any] = field(default_factory=list)
    data: str | None = None
    format: int = FORMAT
    record: dict[str, Any] | None = None
    device: str = ""
    length: int | None = None
    is_refinement: bool = False
    stage: int = 0
    is_choice: bool = False
    replay: dict[str, Any] | None = None
    precedes_looks: bool = False

    @property
    def key(self) -> tuple[int, int]:
        """Identifies the run in its sweep."""
        return self.trial, self.seed

    @property
    def round(self) -> int:
        """The last round with metrics."""
        return int(self.rows[-1]["round"]) if self.rows else 0

    def value(self, metric: str, mode: str, at: At) -> float:
        """Return the value of a metric; NaN if it is missing, or if the run diverged or failed.

        Args:
            metric: a column of the metrics.
            mode: "min" or "max".
            at: see ``judging.At``.
        """
        return finite_column_mean(self.deciding_rows(metric, mode, at), metric)

    def deciding_rows(self, metric: str, mode: str, at: At) -> list[Row]:
        """Return the rows whose mean is ``value``."""
        return (
            deciding_rows(self.rows, metric, mode, at)
            if self.status_at(at) in ("finished", "stopped")
            else []
        )

    def status_at(self, at: At) -> str:
        """Return the status that counts for the rank: what happens beyond a budget or a target does not."""
        is_late = has_diverged(self.rows) and not has_diverged(self.rows, at)
        return "finished" if is_late and self.status == "diverged" else self.status


_RUN = TypeAdapter(Run)


def identify_run(simulation: Simulation, digests: DigestCache) -> Run:
    """Return the run of an experiment that belongs to no sweep, as yet without metrics."""
    record = ExperimentRecord.of(simulation.replaced(seed=0), digests)
    values = {"seed": "auto"} if secret_noise.needs_key(simulation) else {}  # its noise follows no given seed
    return Run(0, int(simulation.seed), values, "finished", record=record.to_json())


def with_metrics(run: Run, table: pd.DataFrame, device: str) -> Run:
    """Return a run with the table that training has given, including its columns without any value."""
    rows: list[Any] = table.to_dict("records")
    status = status_from_metrics(table_to_metric_rows(table, ()))
    replay = json.loads(table.attrs.get(KEY, "null"))
    return replace(
        run, status=status, rows=rows, seconds=rows[-1].get("seconds", 0.0), device=device, replay=replay
    )


def run_to_json_line(run: Run, sweep: str) -> str:
    """Return a run as a line of a file, with a digest of its result.

    Args:
        run: the run to serialise.
        sweep: digest of its sweep.
    """
    facts = {each.name: getattr(run, each.name) for each in fields(run)} | {"sweep": sweep}
    return json.dumps(facts | {"digest": trial_digest(facts)})


def read(line: str) -> tuple[Run, str | None]:
    """Read a line of ``run_to_json_line``; returns the run and the digest of its sweep, which format 1 did not write.

    Raises:
        Damaged: the line differs from what was written.
    """
    facts = parse_json(line)
    counts = facts.get("status") != "failed"  # failed runs are run again
    if counts and ("digest" in facts or "sweep" in facts) and facts.get("digest") != trial_digest(facts):
        raise Damaged("it was changed after it was written")
    try:
        run = _RUN.validate_python(migrate_trial(facts))
    except (ValidationError, TypeError, AttributeError) as error:
        raise Damaged(f"it is not a run: {str(error).splitlines()[0]}") from None
    numbers = (int, float, type(None))
    if any(
        type(row.get("round")) is not int or not all(type(v) in numbers for v in row.values())
        for row in run.rows
    ):
        raise Damaged("its rows are not metrics")
    return run, facts.get("sweep")


def group_by_trial(runs: Iterable[Run]) -> dict[int, list[Run]]:
    """Return the runs of each configuration by its number, in the order of their seeds."""
    groups: dict[int, list[Run]] = {}
    for run in sorted(runs, key=lambda run: run.key):
        groups.setdefault(run.trial, []).append(run)
    return groups


def has_all_or_none_stopped(runs: list[Run]) -> bool:
    """Return whether a scheduler stopped all of a configuration's runs at once, or none.

    Their last rounds may still differ by a stop rule, which the rows do not show. Runs that trained together share
    their time equally, and others do not.
    """
    stopped = [run for run in runs if run.status == "stopped"]
    if not stopped or len({run.round for run in runs}) == 1:
        return True
    return all(run.status != "finished" for run in runs) and len({run.seconds for run in stopped}) == 1


def closest_value_to_target(rows: list[dict[str, Any]], target: dict[str, float]) -> float:
    """Return the value of a target's metric that came nearest to the target; NaN if there is none."""
    [metric] = target
    return finite_column_mean(rows_with_best_value(rows, metric, direction(metric) or "min"), metric)


def status_from_metrics(rows: list[dict[str, Any]]) -> str:
    """Return the status of a run that ended by itself."""
    return "finished" if rows and not has_diverged(rows) else "diverged"


# ---- validation and test examples ------------------------------------------------------------------------------


def selection_column(metric: str, evaluation: Evaluation) -> str:
    """Return the column to select by: the validation metric, if the experiment says to hold examples out."""
    return metric if isinstance(evaluation.validation, Auto) else evaluation.on_validation(metric)


def shared_selection_column(metric: str, evaluations: Iterable[Evaluation]) -> str:
    """Return the column to select by for several experiments.

    Raises:
        ConfigError: only some of them hold validation examples out.
    """
    columns = {selection_column(metric, evaluation) for evaluation in evaluations}
    if len(columns) > 1:
        raise ConfigError(
            "Only some variants hold validation examples out, so they would reach different targets. Give all of them "
            "the same evaluation.validation."
        )
    return next(iter(columns), metric)


def run_report_paths(runs: list[Run], folder: str = "") -> tuple[str, ...]:
    """Return the names by which a report refers to runs; ``folder`` is their sweep's within the job's."""
    return tuple(f"{folder}#{run.trial}-{run.seed}" for run in runs)


def reused_validation_note(runs: list[Run]) -> str:
    """Return a warning if the rule of some run has trained with its validation examples; else ""."""
    if not any(row.get(READS_VALIDATION) == 1 for run in runs for row in run.rows):
        return ""
    return (
        "The rule uses the validation examples, so tuning by them favours values that fit these examples. Judge by "
        "the test metrics only."
    )


def selection_bias_note(runs: list[Run], metric: str, at: At, mode: Mode, evaluation: Evaluation) -> str:
    """Compare the best configuration's test metric with the result of selecting on the test set.

    Returns:
        A sentence, or advice to hold examples out; "" if the metric is not measured on examples, or ranked at a target.
    """
    test = metric.removeprefix("val_")
    if not evaluation.is_tested(test):
        return ""
    if test == metric:
        advice = "Hold examples out to choose by: evaluation.validation=0.1"
        if evaluation.validation:
            advice = f"For clients, client_{metric.partition('_')[2]} is measured on validation examples too."
        return f"Chosen on test examples, so the best result is optimistic. {advice}"
    if caution := reused_validation_note(runs):
        return caution
    if parse_metric_target(at) or any(run.is_choice for run in runs):  # probes have different seeds
        return ""
    by_trial = group_by_trial(runs)
    whole = {t: group for t, group in by_trial.items() if all(run.status != "stopped" for run in group)}
    by_trial = whole or by_trial  # as in the table, where the stopped ones rank below
    most = max(map(len, by_trial.values()))
    by_trial = {t: group for t, group in by_trial.items() if len(group) == most}  # and those that lack seeds
    mean = lambda group, of: float(np.mean([of(run) for run in group]))
    sign = 1 if mode == "max" else -1
    best = lambda values: max((v for v in values.items() if math.isfinite(v[1])), key=lambda v: sign * v[1])
    values = {t: mean(group, lambda run: run.value(metric, mode, at)) for t, group in by_trial.items()}
    tests = {t: mean(group, lambda run: run.value(test, mode, at)) for t, group in by_trial.items()}
    if not any(map(math.isfinite, values.values())) or not any(map(math.isfinite, tests.values())):
        return ""
    chosen = mean(
        by_trial[best(values)[0]], lambda run: finite_column_mean(run.deciding_rows(metric, mode, at), test)
    )
    return (
        f"Chosen by {label(metric)}; its {label(test)} is {format_with_unit(test, chosen)}. "
        "Choosing on the test set would "
        f"have claimed {format_with_unit(test, best(tests)[1])}."
    )
