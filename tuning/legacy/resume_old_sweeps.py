"""Resumes sweeps of releases up to format 5: adds the experiment records that their runs lack, and warns of errors."""

from __future__ import annotations

import contextlib
import copy
import io
import json
import math
import warnings
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd
from pyarrow import ArrowException

from raysim._coordinator.legacy.data_reader_bugs import describe_legacy_misreading
from raysim._core.interfaces import Data, DataError
from raysim._core.plugin import ConfigError
from raysim._core.user_code.yaml_code_header import python_only_components
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, provenance
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, Effect, top_level_field
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.manifest import FORMAT
from raysim._experiment.storage.result_matching import CodeChange, DataChange, ExperimentRecord
from raysim._report import run_scoring
from raysim.data.tokens.legacy.text import FAULTS, legacy_readings

from ..results import incomparable_metrics
from ..results.best_configuration import BestConfiguration
from ..storage.read_sweep_yaml import StoredSweep
from ..storage.run_records import Run, group_by_trial, has_all_or_none_stopped
from ..storage.sweep_metadata import SweepOutline
from ..sweeps.definition import SweepDefinition
from ..sweeps.run_warnings import describe_substitution

LAST_WITHOUT_RECORDS = 5
"""The last format whose runs have no records."""

# ---- records -------------------------------------------------------------------------------------------------------


def add_missing_records(
    runs: list[Run], stored: StoredSweep, changes: list[config.Difference], digests: DigestCache
) -> list[Run]:
    """Give each run without a record that of the stored sweep with the run's values, if that can be known.

    Args:
        runs: the stored runs.
        stored: the stored sweep.
        changes: how the new experiment differs from the stored one.
        digests: of the present files.
    """
    if all(run.record for run in runs):
        return runs
    old, unknown = _rebuild_stored_sweep(stored, changes)
    known: dict[str, ExperimentRecord | None] = {}
    recorded = []
    for run in runs:
        name = json.dumps([run.values, run.data])
        if run.record is None and name not in known:
            known[name] = _reconstruct_run_record(run, old, unknown, stored, digests)
        record = None if run.record else known[name]
        is_measured = _has_added_metric(run, stored)
        recorded.append(replace(run, record=record.to_json()) if record and is_measured else run)
    return recorded


def _has_added_metric(run: Run, stored: StoredSweep) -> bool:
    """Return False if the sweep now ranks by a metric in place of its varied loss, and the run lacks that."""
    metric = stored.new.block.metric
    return (
        not describe_substitution(stored.new)
        or run.status == "diverged"
        or any(metric in row for row in run.rows)
    )


def _rebuild_stored_sweep(
    stored: StoredSweep, changes: list[config.Difference]
) -> tuple[SweepDefinition, list[config.Difference]]:
    """Return the stored sweep, and the changes since that cannot be undone."""
    unknown: list[config.Difference] = [c for c in changes if isinstance(c, (CodeChange, DataChange))]
    if stored.old is not None:
        return stored.old, unknown
    old = copy.copy(stored.new)
    for change in (change for change in changes if change not in unknown):
        try:
            old.base = config.apply_changes(old.base, {change.path: change.was})
        except ConfigError:  # only its fingerprint is known
            unknown.append(change)
    return old, unknown


def _reconstruct_run_record(
    run: Run,
    old: SweepDefinition,
    unknown: list[config.Difference],
    stored: StoredSweep,
    digests: DigestCache,
) -> ExperimentRecord | None:
    values = {path: _decode_run_value(path, value, old, stored.new) for path, value in run.values.items()}
    try:
        experiment = old.with_values(values | {"seed": 0})
        record = ExperimentRecord.of(experiment, digests)
    except (ConfigError, DataError):
        return None
    if any(_affects_run(change, run, values, old.base, experiment) for change in unknown):
        return None
    now = record.data.get("data")
    if (
        not run.data
        or run.data == now
        or _warn_if_data_was_misread(experiment.data, run.data, run.format, stored.folder)
    ):
        return record
    return replace(record, data={**record.data, "data": run.data})


def _decode_run_value(path: str, coded: Any, *sweeps: SweepDefinition) -> Any:
    """Return a run's value from the first sweep that lists it: YAML and Python encode listed parts differently."""
    spaces = (sweep.spaces[path] for sweep in sweeps if path in sweep.spaces)
    return next((space.decode_value(coded) for space in spaces if space.holds(coded)), coded)


def _affects_run(
    change: config.Difference, run: Run, values: dict[str, Any], base: Simulation, experiment: Simulation
) -> bool:
    """Return whether a change of the sweep's experiment may concern a run, whose values may have replaced that part."""
    if isinstance(change, DataChange):
        return not (change.path == "data" and run.data)
    if isinstance(change, CodeChange):
        changed = [part.thing for part in config.own_parts(base) if part.where == change.path]
        return any(thing is part.thing for thing in changed for part in config.own_parts(experiment))
    replaced = [path for path, value in values.items() if not isinstance(value, dict)]  # a mapping is merged
    return not any(f"{change.path}.".startswith(f"{path}.") for path in replaced)


# ---- readers that were corrected -----------------------------------------------------------------------------------


def drop_reader_fix_changes(
    changes: list[config.Difference], stored: StoredSweep, runs: list[Run]
) -> list[config.Difference]:
    """Leave out a change of the examples that a corrected reader explains, with a warning."""
    format = min((run.format for run in runs), default=FORMAT)

    def is_explained(change: config.Difference) -> bool:
        if not isinstance(change, DataChange) or change.path != "data" or stored.has_owner_digest:
            return False
        return _warn_if_data_was_misread(stored.new.base.data, change.was, format, stored.folder)

    return [change for change in changes if not is_explained(change)]


def _warn_if_data_was_misread(data: Data, digest: str, format: int, folder: Path | str) -> bool:
    """Return whether a corrected reader explains that runs of this format recorded another digest, and warn if so."""
    texts = [provenance.FileDigests.of(read).examples for read in legacy_readings(data)]
    fault = FAULTS if digest in texts else describe_legacy_misreading(data, format)
    if fault:
        warnings.warn(
            f"An earlier release of raysim began the sweep in {folder}, with other data than this release reads. If "
            f"the files are unchanged, that release misread them ({fault}). New runs get the corrected data; compute "
            "all again with --fresh (in Python: fresh=True).",
            ReproducibilityWarning,
            stacklevel=3,
        )
    return bool(fault)


# ---- tables that were wrong ----------------------------------------------------------------------------------------


def warn_if_metric_changed(stored: StoredSweep) -> bool:
    """Return whether the stored block now means another column than it did, and warn if so."""
    written = stored.stored_sweep_config
    now = written and (stored.old or stored.new).resolve_metrics(written)
    if written is None or now is None or now.ranking_columns == written.ranking_columns:
        return False
    is_of_loss = incomparable_metrics.fields_changing_metric(written.metric, stored.new.spaces)
    why = "which differs between its configurations" if is_of_loss else "of the server's model"
    before, after = (" at ".join(block.ranking_columns) for block in (written, now))
    warnings.warn(
        f"An earlier release of raysim ranked the sweep in {stored.folder} by {before}, {why}. "
        f"It now ranks by {after}, so the best may change. Trials that a scheduler stopped run "
        "again. What a search has drawn stays, unless you use --fresh (in Python: fresh=True).",
        ReproducibilityWarning,
        stacklevel=2,
    )
    return True


def was_stopped_without_metric(run: Run, metric: str) -> bool:
    """Return whether a scheduler stopped a run in a round in which the metric was not measured."""
    is_earlier = run.format <= LAST_WITHOUT_RECORDS and run.status == "stopped" and bool(run.rows)
    return is_earlier and math.isnan(run_scoring.column_value_or_nan(run.rows[-1], metric))


def warn_of_wrong_table(
    definition: SweepDefinition | SweepOutline, runs: list[Run], folder: Path | str
) -> None:
    """Warn if the files that an earlier release wrote say something that the sweep's runs do not."""
    if not runs or any(run.format > LAST_WITHOUT_RECORDS for run in runs):
        return
    if faults := list(_find_result_errors(definition, runs, folder)):
        warnings.warn(
            f"An earlier release of raysim wrote the sweep in {folder}, and {'; and '.join(faults)}. Resuming the "
            "sweep corrects its table and best.yaml.",
            ReproducibilityWarning,
            stacklevel=1,  # one place, so that a sweep that is read and then resumed warns once
        )


def _find_result_errors(
    definition: SweepDefinition | SweepOutline, runs: list[Run], folder: Path | str
) -> Iterator[str]:
    block = definition.block
    if any(was_stopped_without_metric(run, block.metric) for run in runs):
        yield f"its scheduler compared rounds in which {block.metric} was not measured"
    if not definition.uses_pbt and not all(map(has_all_or_none_stopped, group_by_trial(runs).values())):
        yield "its means mix runs that a scheduler stopped in different rounds"
    if any(len(run.history) > 1 for run in runs) and _keeps_torch_state(definition):
        yield "values that pbt changed may not have reached the torch optimiser that clients keep; use --fresh"
    written = _read_stored_run_values(folder)
    now = {run.key: run.value(block.metric, definition.mode, block.at) for run in runs}
    if any(not _is_close(value, now[key]) for key, value in written.items() if key in now):
        yield f"it ranked by other numbers than {block.which.rstrip(':')} {block.metric}"
    elif fault := _describe_best_yaml_error(definition, runs, folder):
        yield fault


def _keeps_torch_state(definition: SweepDefinition | SweepOutline) -> bool:
    if isinstance(definition, SweepOutline):  # parts exist in Python only
        return False
    local = definition.base.local
    others = [path for path in definition.spaces if path.startswith(("local.optimizer", "local.scheduler"))]
    reached = [] if local.scheduler else ["local.optimizer.lr"]
    return local.is_own and local.keep_state and others not in ([], reached)


def _is_close(a: float, b: float) -> bool:
    return math.isclose(a, b, rel_tol=1e-9) or not (math.isfinite(a) or math.isfinite(b))


def _read_stored_run_values(folder: Path | str) -> dict[tuple[int, int], float]:
    """The value of each run in trials.parquet; none if that is missing or damaged."""
    with contextlib.suppress(ArrowException, OSError, KeyError, TypeError, ValueError):
        table = pd.read_parquet(io.BytesIO(file_io.content(folder, "trials.parquet") or b""))
        return {(row["trial"], row["seed"]): float(row["value"]) for row in table.to_dict("records")}
    return {}


def _describe_best_yaml_error(
    definition: SweepDefinition | SweepOutline, runs: list[Run], folder: Path | str
) -> str:
    """Return how best.yaml differs from the experiment whose result it claims; "" if it does not."""
    text = file_io.text(folder, "best.yaml")
    if not text or python_only_components(text) or isinstance(definition, SweepOutline):
        return ""
    with contextlib.suppress(ConfigError):  # there is no best, or the user has edited the file
        best = BestConfiguration(runs, definition)
        record = ExperimentRecord.from_yaml(text, folder, digested=True)
        # The file may leave out the precision, whose default was another then.
        for change in record.differences(best.experiment(), NO_NUMBER | Effect.DRAWS | Effect.ROUNDING):
            edited = (
                ""
                if top_level_field(change.path) in ("rounds", "stop")
                else " (if runs were added since, use --fresh)"
            )
            return f"its best.yaml is not the experiment with the best result: {change}{edited}"
    return ""
