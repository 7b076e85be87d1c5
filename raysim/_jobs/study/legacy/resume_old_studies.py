"""Resumes studies that earlier releases began. Up to 0.6 variants ran as written, so those studies still do."""

from __future__ import annotations

import itertools
import warnings
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path

from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, read_run_folder
from raysim._jobs.study import budgets, keep_test_set_unused, run_folders
from raysim._jobs.study.fit_schedules_to_length import is_cut_short_by_budget, needs_length_in_advance

CUT = "noise or a schedule was planned for another length than the budget allows"
RARE = "variants were evaluated in different rounds, which favours some"
GUESSED = "it measures what tuning could still gain. Only a fresh start goes on while the answer is open"
TESTED = "stop rules read test examples"


def legacy_variant(experiment: Simulation, budget: Mapping[str, float] | None) -> Simulation:
    """Return a variant as a release up to 0.6 ran it."""
    if budget and "rounds" in budget:
        return experiment.replaced(rounds=int(budget["rounds"]))
    return budgets.limit_to_budget(experiment, budget)


def legacy_differences(written: Simulation, now: Simulation) -> Iterator[str]:
    """Yield what makes a variant ``legacy_variant`` differ from the one that is compared now, but for its length."""
    if (written.evaluate_every, written.evaluation.every) != (now.evaluate_every, now.evaluation.every):
        yield RARE
    if not (values_equal(written.local, now.local) and values_equal(written.rule, now.rule)):
        yield CUT


def legacy_differences_if_tuned(
    written: Simulation, now: Simulation, target: Mapping[str, float] | None
) -> Iterator[str]:
    """Yield ``legacy_differences``, and that of stop rules which a tuned study now moves to validation examples."""
    yield from legacy_differences(written, now)
    if keep_test_set_unused.with_validation_stop_rules(now, target) is not now:
        yield TESTED


def find_legacy_untuned_variants(
    root: Path | str, written: Mapping[str, Simulation], now: Mapping[str, Simulation], seeds: int
) -> dict[str, list[str]]:
    """Return the variants whose stored runs are as written, although they would differ now; each with its faults.

    Args:
        root: folder of the study.
        written: the variants ``legacy_variant``.
        now: as they are compared now.
        seeds: the number of runs of each.
    """
    found = {}
    for label, slug in run_folders.folder_names_by_label(list(written)).items():
        first = written[label]
        is_changed = not values_equal(first, now[label])
        if not (is_changed or needs_length_in_advance(first)):
            continue
        runs = [first.replaced(seed=seed) for seed in range(first.seed, first.seed + seeds)]
        places = [run_folders.run_folder_in_study(root, f"{slug}-{run.seed}") for run in runs]
        stored = [
            (run, place)
            for run, place in zip(runs, places, strict=True)
            if run_folders.folder_holds_experiment(place, run)
        ]
        faults = list(legacy_differences(first, now[label]))
        if any(_was_cut_short_by_budget(run, place) for run, place in stored):
            faults.append(CUT)
        if stored and (is_changed or faults):
            found[label] = faults
    return found


def list_legacy_runs(root: Path | str) -> list[str]:
    """Return the names of the compared runs in a study's folder that a release up to 0.7 began."""
    names = [name for name in file_io.list_folder(root) if name.rpartition("-")[2].isdigit()]
    return [
        name
        for name in names
        if run_folders.is_from_release_0_7_or_older(run_folders.run_folder_in_study(root, name))
    ]


def count_legacy_seeds(root: Path | str, slugs: Collection[str]) -> int:
    """Return the number of seeds that a release up to 0.7 ran for all of these cells, as far as it began them.

    Those releases did not record the number. Before the first compared run it is their default, 1.
    """
    counts = Counter(name.rpartition("-")[0] for name in list_legacy_runs(root))
    found = []
    for slug in filter(counts.get, slugs):
        # The values that a longer tuning chose have run in slug.2, slug.3 and so on.
        later = itertools.takewhile(counts.get, (f"{slug}.{number}" for number in itertools.count(2)))
        found.append(counts[[slug, *later][-1]])
    return min(found, default=1)


def _was_cut_short_by_budget(experiment: Simulation, place: Path | str) -> bool:
    try:
        return is_cut_short_by_budget(experiment, read_run_folder.read_metrics(place))
    except ConfigError:  # damage is reported when the run is read
        return False


def warn_of_legacy_differences(what: str, faults: Iterable[str]) -> None:
    """Warn that the stored runs of a job, such as "study in runs/x", are not those that its author meant."""
    if faults := list(dict.fromkeys(faults)):
        warnings.warn(
            f"The {what} goes on as it was begun, in the way of an earlier release of raysim: {'; '.join(faults)}. "
            "Its results may be wrong. Compute them again with --fresh (in Python: fresh=True).",
            ReproducibilityWarning,
            stacklevel=1,  # one place, so that a job that is read and then resumed warns once
        )


def warn_of_legacy_verdict(
    root: Path | str, names: Collection[str], corrections: Callable[[bool], list[str]]
) -> None:
    """Warn if an earlier release made the runs with these names, and printed a wrong verdict on them."""
    places = [run_folders.run_folder_in_study(root, name) for name in names]
    is_older = any(map(run_folders.is_from_release_0_6_or_older, places))
    if (is_older or any(map(run_folders.is_from_release_0_7_or_older, places))) and (
        reasons := corrections(is_older)
    ):
        warn_of_corrections(root, reasons)


def warn_of_corrections(root: Path | str, reasons: Iterable[str]) -> None:
    """Warn that a study's verdict may differ from the one that an earlier release printed."""
    warnings.warn(
        f"An earlier release of raysim ran the study in {root}. Its runs are kept, but its verdict is corrected: "
        f"{'; '.join(reasons)}.",
        ReproducibilityWarning,
        stacklevel=1,
    )
