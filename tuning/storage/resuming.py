"""Resumes a sweep, possibly after its definition has changed, by matching stored runs to the new configurations.

A record (``ExperimentRecord``) identifies an experiment by its fields and by digests of its code and data. A stored run
is reused if its record equals that of a configuration, or differs only in code under which it has been repeated whole.
"""

from __future__ import annotations

import hashlib
import json
import warnings
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.user_code.fingerprint import diff_ignoring_module_names
from raysim._core.user_code.record_comparison import has_dependency_digests
from raysim._core.warning_categories import PerformanceWarning
from raysim._experiment import config
from raysim._experiment.migrations import jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.renamed_code import find_renaming
from raysim._experiment.storage.result_matching import CodeChange, DataChange, ExperimentRecord
from raysim._jobs import stored_runs
from raysim._report.column_formatting import format_count

from ..search import spaces
from ..search.staged_search import StagedSearch
from ..sweeps.definition import SweepDefinition
from . import replaying
from .missing_records import add_missing_records
from .read_sweep_yaml import StoredSweep
from .run_records import Run, group_by_trial, has_all_or_none_stopped
from .sweep_folder import SHORTER, Folder
from .write_sweep_yaml import text_with_digests

Point = dict[str, Any]


class Records:
    """Computes and caches the ``ExperimentRecord`` of each configuration of a sweep.

    Args:
        definition: the sweep.
        digests: a cache of the digests of code and data that have been computed already.
    """

    def __init__(self, definition: SweepDefinition, digests: DigestCache | None = None) -> None:
        self.definition = definition
        self.digests = digests or DigestCache()
        self._known: dict[str, ExperimentRecord | None] = {}

    def of_point(self, point: Point, built: Simulation | None = None) -> ExperimentRecord | None:
        """Return the record of a configuration, with seed 0; None if it cannot be built, or lacks its files.

        Pass the experiment as ``built`` if it exists already, to avoid building it again.
        """
        name = json.dumps(point)
        if name not in self._known:
            try:
                built = built or self.definition.simulation(point, 0)
                self._known[name] = ExperimentRecord.of(built, self.digests)
            except (ConfigError, DataError):
                self._known[name] = None
        return self._known[name]

    def of_run(self, run: Run) -> ExperimentRecord | None:
        """Return the record of the configuration that a run began with."""
        return self.of_point(
            self.definition.initial_points[run.trial] if self.definition.uses_pbt else run.values
        )

    def digest(self) -> str:
        """Return a digest of all known configurations. Call it before they run, which may change the user's objects."""
        records = map(self.of_point, self.definition.known_points())
        return hashlib.sha256(
            "".join(record.checkpoint_key for record in records if record).encode()
        ).hexdigest()


def match_stored_runs(
    there: str,
    text: str,
    search: StagedSearch,
    runs: list[Run],
    folder: Path | str,
    records: Records | None = None,
    may_run_code: bool = False,
    may_restart: bool = True,
) -> list[Run] | None:
    """Return a recorded sweep's runs, matched to the new configurations; None if the folder can stay as is.

    Runs are renumbered by the new configurations. A run that is not needed gets a negative number and is kept, since a
    later change may need it again.

    Args:
        there: the recorded sweep.yaml.
        text: sweep.yaml of the new sweep.
        search: the new sweep's search, in its first stage. It is advanced through the stages that have stored runs.
        runs: runs that have ended.
        folder: the sweep's folder.
        records: the records of the new sweep's configurations.
        may_run_code: repeat some runs to see whether they fit. Otherwise changed code is only a warning.
        may_restart: let all runs start again if the sweep has more rounds now.

    Raises:
        ConfigError: a difference affects every run; the message has its path and both values.
    """
    definition = search.definition
    records = records or Records(definition)
    written = there
    there, runs = _in_todays_names(there, runs, definition)
    stored = StoredSweep(there, text, definition, folder)
    changes = [c for c in stored.changes(records.digests) if not _is_overridden_by_sweep(c, stored)]
    longer = _reject_invalidating_changes(changes, stored)
    if longer and not may_restart:
        raise StaleRuns(
            f"{folder} holds a shorter sweep: {longer}, so all its runs would start again.",
            "To replace it, add --resume (in Python resume=True); to keep it, choose another --folder.",
        )
    ended = [run for run in runs if run.status != "failed"]
    if definition.uses_pbt or (stored.old and stored.old.uses_pbt):
        _reject_changes_to_pbt([*changes, *stored.sweep_config_changes()], ended, records, folder)
        if may_run_code:
            replaying.require_fitting_runs(definition, [(run, []) for run in ended], folder)
        return None
    is_reranked = stored.is_reranked
    edits = [c for c in changes if isinstance(c, CodeChange) and not c.is_within(stored.varied_fields)]
    ended = add_missing_records(ended, stored, [c for c in changes if c not in edits], records.digests)
    fitting = _adopt_present_records(ended, edits, records)
    is_renewed = may_run_code and replaying.require_fitting_runs(definition, fitting, folder)
    if not may_run_code:
        stored_runs.warn_of_unchecked_code([change for _, of_run in fitting for change in of_run])
    ranks_alike = stored.has_same_ranking()
    if not (len(changes) > len(edits) or is_reranked) and stored.has_same_search():
        search.restore_trials(runs, stored.has_same_budget())
    while True:
        renumbered = _renumber_runs(ended, search, records, ranks_alike)
        search.resume(renumbered)
        if not search.advance():
            break
    if longer:
        warnings.warn(
            f"In {folder}, {longer}: finished runs start again, because a sweep keeps no models. {SHORTER} has their "
            "metrics so far.",
            PerformanceWarning,
            stacklevel=2,
        )
        return [run for run in renumbered if run.trial >= 0]
    _warn_of_repeated_runs(ended, renumbered, search, records, folder)
    is_same_sweep = not (
        changes or stored.sweep_config_changes() or is_reranked or is_renewed or there != written
    )
    return None if is_same_sweep and _values_by_run(renumbered) == _values_by_run(ended) else renumbered


def is_same_experiment(folder: Folder, definition: SweepDefinition, digests: DigestCache) -> bool:
    """Return whether the sweep in a folder varies the same fields of the same experiment."""
    there = folder.text()
    there = find_renaming([there], [definition.base]).translate(there)
    stored = StoredSweep(there, text_with_digests(definition, digests), definition, folder.place)
    block = stored.stored_sweep_config
    return (
        block is not None
        and block.over.keys() == definition.spaces.keys()
        and all(_is_overridden_by_sweep(change, stored) for change in stored.changes(digests))
    )


def _in_todays_names(there: str, runs: list[Run], definition: SweepDefinition) -> tuple[str, list[Run]]:
    """Return a stored sweep and its runs with the names that the user's classes and functions have now."""
    records = {json.dumps(run.record) for run in runs if run.trial >= 0}
    if not any(map(has_dependency_digests, (there, *records))):
        return there, runs
    renaming = find_renaming([there, *records], [definition.base, *definition.known_experiments()])
    translate = lambda tree: json.loads(renaming.translate(json.dumps(tree)))
    if renaming.names:
        runs = [replace(run, values=translate(run.values), record=translate(run.record)) for run in runs]
    return renaming.translate(there), runs


def _values_by_run(runs: list[Run]) -> dict[tuple[int, int], str]:
    return {run.key: json.dumps(run.values) for run in runs if run.trial >= 0}


# ---- changes of the whole sweep ------------------------------------------------------------------------------------


def _is_overridden_by_sweep(change: config.Difference, stored: StoredSweep) -> bool:
    """Return whether a changed number is irrelevant, because both the old and the new sweep vary that field."""
    both = (
        change.path in stored.new.spaces
        and stored.stored_sweep_config is not None
        and change.path in stored.stored_sweep_config.over
    )
    return both and all(isinstance(value, (int, float)) for value in (change.was, change.now))


def _is_swept_field(change: config.Difference, varied: set[str]) -> bool:
    """Return whether the sweep varies the changed field, so that some runs may not depend on the change."""
    path = change.path.replace("[", ".").replace("]", "")
    if isinstance(change, DataChange):
        return any(f"{other}.".startswith(f"{path}.") for other in varied)
    return any(f"{path}.".startswith(f"{other}.") for other in varied)


def _reject_invalidating_changes(changes: list[config.Difference], stored: StoredSweep) -> str:
    """Raise on a change that invalidates all runs, as a likely mistake. Return a text on added rounds, or ""."""
    longer = ""
    folder = stored.folder
    for change in (change for change in changes if not _is_swept_field(change, stored.varied_fields)):
        if change.path == "rounds" and isinstance(change.was, int) and change.was < change.now:
            longer = str(change)
        elif isinstance(change, DataChange):
            misread = " If they are unchanged, the release that began it read them otherwise: use --fresh."
            raise StaleRuns(
                f"The data files of the sweep in {folder} have changed since it started.",
                f"Restore them, or choose another --folder.{misread if jobs.read_start(folder).is_earlier else ''}",
            )
        elif not isinstance(change, CodeChange):
            raise StaleRuns(
                f"{folder} holds another sweep: {change}, so none of its runs fits.", replaying.CURE
            )
    return longer


def _reject_changes_to_pbt(
    changes: list[config.Difference], runs: list[Run], records: Records, folder: Path | str
) -> None:
    """Raise on any change to a sweep with population-based training, whose trials continue from each other's models."""
    for run in () if changes else runs:
        record = records.of_run(run)
        if run.record and record and run_record_key(run) not in record.keys:
            changes = changes or _describe_difference(
                run, records.definition.initial_points[run.trial], records
            )
    if changes:
        change = "the values in over differ" if changes[0].path == "over" else changes[0]
        raise StaleRuns(
            f"The sweep in {folder} differs: {change}. The scheduler pbt trains all configurations together, so they "
            "cannot be changed later.",
            "Choose another --folder.",
        )


# ---- runs ----------------------------------------------------------------------------------------------------------


def run_record_key(run: Run) -> str | None:
    """Return the key of a run's record; None if it has none."""
    return _stored_record(run).key if run.record else None


def _stored_record(run: Run) -> ExperimentRecord:
    return ExperimentRecord(**(run.record or {}))


def _adopt_present_records(
    runs: list[Run], edits: list[CodeChange], records: Records
) -> list[tuple[Run, list[CodeChange]]]:
    """Give today's record to the runs that differ from it at most in the code of fields that are not varied.

    Args:
        runs: the stored runs.
        edits: how that code differs from its record in sweep.yaml.
        records: today's.

    Returns:
        These runs, each with the changes that are still to be excused.
    """
    found = []
    known: dict[tuple[str | None, str], list[config.Difference]] = {}
    spaces_ = records.definition.spaces
    for run in runs:
        record = records.of_run(run) if run.record and run.values.keys() == spaces_.keys() else None
        if record is None:
            continue
        key = run_record_key(run)
        name = key, record.key
        if name not in known:
            known[name] = [] if key in record.keys else _describe_difference(run, run.values, records)
        changes = [c for c in known[name] if isinstance(c, CodeChange) and not c.is_within(spaces_)]
        is_comparable = key in record.keys or has_dependency_digests(record.key)
        if is_comparable and len(changes) == len(known[name]):
            run.record = run.record if key in record.keys else record.to_json()
            found.append((run, changes or ([] if key == record.key and run.replay else edits)))
    return found


def _points_to_match(runs: list[Run], search: StagedSearch) -> Sequence[Point]:
    """Return the sweep's configurations; if none is known in advance, those of stored runs that lie in its spaces."""
    if search.points:
        return search.points
    definition = search.definition
    in_order = sorted(runs, key=lambda run: (run.trial < 0, run.trial))
    inside = (run.values for run in in_order if spaces.spaces_contain_point(definition.spaces, run.values))
    points = ({path: values[path] for path in definition.spaces} for values in inside)
    return list({json.dumps(point): point for point in points}.values())


def _trial_indices_by_record_key(
    points: Sequence[Point], runs: list[Run], search: StagedSearch, records: Records
) -> dict[str, list[int]]:
    """Map each record key to the indices of its configurations, under any module name the user's script has had."""
    numbers: dict[str, list[int]] = {}

    def find_others() -> list[Run]:
        current = (
            Records(records.definition, records.digests.with_fresh_fingerprints()) if numbers else records
        )
        for number, record in enumerate(map(current.of_point, points)):
            for key in record.keys if record else ():
                if number not in numbers.setdefault(key, []):
                    numbers[key].append(number)
        return [run for run in runs if run.record and run_record_key(run) not in numbers]

    experiments = search.definition.known_experiments(search.points)
    parts = (part for each in experiments for part in config.own_parts(each))
    diff_ignoring_module_names(find_others, (part.thing for part in parts))
    return numbers


def _renumber_runs(runs: list[Run], search: StagedSearch, records: Records, ranks_alike: bool) -> list[Run]:
    """Give each run the index and values of a configuration with the same record, or else a negative index."""
    definition = records.definition
    points = _points_to_match(runs, search)
    numbers = _trial_indices_by_record_key(points, runs, search, records)
    due = set(search.due) if definition.sampler else None
    matched: dict[tuple[int, int], Run] = {}
    unused: dict[tuple[str, int], Run] = {}
    for run in sorted(runs, key=lambda run: run.trial < 0):
        if run.status == "stopped" and not ranks_alike:
            continue
        key = run_record_key(run)
        free = [number for number in numbers.get(key or "", ()) if (number, run.seed) not in matched]
        free = [number for number in free if due is None or (number, run.seed) in due]
        if free and (due or run.seed in definition.seeds):
            number = next((number for number in free if points[number] == run.values), free[0])
            matched[number, run.seed] = replace(run, trial=number, values=points[number])
            search.mark(matched[number, run.seed])
        elif key:
            unused.setdefault((key, run.seed), run)
    # A scheduler judges the mean over seeds, so a stopped trial is kept only if all its seeds stopped together.
    groups = group_by_trial(matched.values())
    complete_trials = {
        n
        for n, group in groups.items()
        if len(group) == len(definition.seeds) and has_all_or_none_stopped(group)
    }
    counting = [run for run in matched.values() if run.status != "stopped" or run.trial in complete_trials]
    return [*counting, *(replace(run, trial=-1 - i) for i, run in enumerate(unused.values()))]


def _describe_difference(run: Run, point: Point, records: Records) -> list[config.Difference]:
    """Return how a configuration's experiment differs from that of a run."""
    if run.record is None:
        return []
    try:
        experiment = records.definition.simulation(point, 0)
        return _stored_record(run).differences(experiment, digests=records.digests)
    except (ConfigError, DataError):
        return [DataChange("data", None, None)]


def _values_and_seed(run: Run) -> tuple[str, int]:
    return json.dumps(run.values, sort_keys=True), run.seed


def _warn_of_repeated_runs(
    before: list[Run], placed: list[Run], search: StagedSearch, records: Records, folder: Path | str
) -> None:
    """Warn of runs that are repeated although the sweep still has their values."""
    definition = records.definition
    wanted = {json.dumps(point, sort_keys=True) for point in _points_to_match(before, search)}
    kept = {_values_and_seed(run) for run in placed if run.trial >= 0}
    counted_before = [run for run in before if run.trial >= 0 and run.status != "stopped"]
    repeated = [
        run for run in counted_before if _values_and_seed(run)[0] in wanted and run.seed in definition.seeds
    ]
    repeated = [run for run in repeated if _values_and_seed(run) not in kept]
    if definition.sampler:  # runs that are not due yet are kept
        keys = {run_record_key(run) for run in placed if run.trial >= 0}
        repeated = [
            run
            for run in repeated
            if run_record_key(run) not in keys and _describe_difference(run, run.values, records)
        ]
    if repeated:
        first = repeated[0]
        why = next(map(str, _describe_difference(first, first.values, records)), "its experiment has changed")
        warnings.warn(
            f"The sweep in {folder} repeats {format_count(len(repeated), 'run')}. "
            f"For {spaces.label(first.values)}, {why}.",
            PerformanceWarning,
            stacklevel=3,
        )
