"""Folders of a study's runs, on disk or behind a URL."""

from __future__ import annotations

import itertools
import re
import warnings
from collections.abc import Callable
from pathlib import Path

import pandas as pd

from raysim.core.common.equality import same
from raysim.core.plugin import ConfigError
from raysim.files import file_paths
from raysim.files.folder_names import command
from raysim.report.headline import is_personal, metrics_table
from raysim.runtime import launch
from raysim.runtime.earlier.reused_runs import may_be_wrong, ran_as_written, warn_of_reused
from raysim.runtime.folder import resuming
from raysim.runtime.listeners.events import Watch
from raysim.runtime.listeners.logged_runs import Loggers
from raysim.simulation import Simulation
from raysim.stopping import written
from raysim.stored import checkpoint, identity, origin, owner, reading, same_experiment, storage
from raysim.stored.owner import gone
from raysim.user_code.header import missing_parts

ENDED = ("finished", "diverged")
TUNING = "tuning"
"""The sub-folder with the sweep of a tuned study."""
_CURE = (
    "Remove that folder to run this variant again, use --fresh (in Python fresh=True) to run all of them again, or "
    "another folder to keep both."
)


def inside(root: Path | str, name: str) -> Path | str:
    """Return a run's folder inside its study's folder."""
    return root / name if isinstance(root, Path) else f"{root}/{name}"


def slugs(labels: list[str]) -> dict[str, str]:
    """Return the name of a folder for each label.

    Raises:
        ConfigError: two labels give the same name.
    """
    slugs = {label: re.sub(r"[^\w.+=-]+", "-", label).strip("-.") or "variant" for label in labels}
    first: dict[str, str] = {}
    for label, slug in slugs.items():
        twin = first.setdefault(slug.lower(), label)
        if twin != label:
            raise ConfigError(
                f"Variants {twin!r} and {label!r} would share the folder {slug}. Give them names that differ in "
                "letters or digits."
            )
    return slugs


def has_run(place: Path | str) -> bool:
    """Return whether a folder holds a run."""
    return storage.text(place, "run.json") is not None


def state(place: Path | str) -> str:
    """Return the status of a run, even if it has not started or its process has died."""
    if not has_run(place):
        return "not begun"
    status = reading.read_status(place)["status"]
    return "running, but its process has died" if status == "running" and gone(place) else status


def require_room(root: Path | str, runs: dict[str, Simulation]) -> None:
    """Refuse a study's folder with other files in the folders of its runs, before the first run starts.

    Args:
        root: folder of the study, a path or a URL.
        runs: experiments by the names of their folders.

    Raises:
        ConfigError: there are other files; the message lists them.
    """
    if storage.is_url(root):
        return
    new = {name: run for name, run in runs.items() if not has_run(inside(root, name))}
    if len(new) == len(runs):  # notes and figures may be added later
        owner.require_root(root)
    for name, run in new.items():  # a killed start may have left its experiment
        text = origin.with_versions(origin.experiment_text(launch.with_absolute_paths(run)))
        owner.require_vacant(inside(root, name), text)


def fits(root: Path | str, experiments: list[tuple[str, str, Simulation]]) -> bool:
    """Return whether the first run in a study's folder is one of the given experiments.

    Args:
        root: folder of the study.
        experiments: labels, names of folders, and experiments.
    """
    for _, name, simulation in experiments:
        place = inside(root, name)
        if has_run(place):
            return holds(place, simulation)
    return False


def holds(place: Path | str, simulation: Simulation) -> bool:
    """Return whether a folder holds a run of this experiment."""
    return has_run(place) and not identity.changed_fields(reading.read_experiment(place), simulation, place)


def free_slug(root: Path | str, slug: str, seed: int, first: Callable[[Path | str], Simulation]) -> str:
    """Return the first of slug, slug.2, slug.3, ... whose runs are those of a tuned variant, or have not begun.

    So runs with values that an earlier, shorter tuning chose stay where they are.

    Args:
        root: folder of the study.
        slug: the variant's usual one.
        seed: its first seed.
        first: returns the experiment with that seed, given a folder that may hold it.
    """
    names = itertools.chain([slug], (f"{slug}.{number}" for number in itertools.count(2)))
    is_free = lambda place: not has_run(place) or holds(place, first(place))
    return next(name for name in names if is_free(inside(root, f"{name}-{seed}")))


def read_ended_run(
    simulation: Simulation, place: Path | str, known: resuming.FingerprintCache
) -> pd.DataFrame:
    """Return the metrics of a finished run, with a warning if its data have changed."""
    require_same(simulation, place)
    try:
        resuming.require_same_files(place, simulation, known)
    except ConfigError:
        warnings.warn(
            "The data files have changed since the study ran. For new results, run it with fresh=True.",
            stacklevel=3,
        )
    return metrics_table(reading.read_metrics(place), is_personal(simulation))


def _reuse_run(simulation: Simulation, place: Path | str, known: resuming.FingerprintCache) -> pd.DataFrame:
    """Return the metrics of a finished run in place of running it, which needs the same data."""
    require_same(simulation, place)
    try:
        resuming.require_same_files(place, simulation, known)
    except ConfigError as error:
        raise ConfigError(
            f"{error} To read the finished runs, use --ended (in Python Study.read). {_CURE}"
        ) from None
    return metrics_table(reading.read_metrics(place), is_personal(simulation))


def warn_of_earlier(root: Path | str, experiments: list[tuple[str, str, Simulation]]) -> None:
    """Warn if an earlier release finished runs of a study, and measured or stopped them wrongly."""
    earlier = (simulation for _, name, simulation in experiments if _ended_earlier(inside(root, name)))
    warn_of_reused(f"The study in {root}", earlier)


def _ended_earlier(place: Path | str) -> bool:
    format = _format_of(place)
    return format is not None and may_be_wrong(format)


def is_of_release_6(place: Path | str) -> bool:
    """Return whether a release up to 0.6 ended the run in a folder."""
    format = _format_of(place)
    return format is not None and ran_as_written(format)


def _format_of(place: Path | str) -> int | None:
    try:
        last = next(checkpoint.manifests(place), None) if state(place) in ENDED else None
    except ConfigError:  # damage is reported when the run is read
        return None
    return None if last is None else last.get("format", 1)


def metrics(
    simulation: Simulation,
    place: Path | str | None,
    fresh: bool,
    known: resuming.FingerprintCache,
    loggers: Loggers,
    watch: Watch | None = None,
) -> pd.DataFrame:
    """Return the metrics of a run: read them if it has finished, else resume or start it."""
    if place is None:
        return launch.drive(simulation, None, watch=watch, group=loggers).uninterrupted().metrics
    if fresh and has_run(place):  # other files stay
        _remove(place)
    if not has_run(place):
        result = launch.drive(simulation, place, watch=watch, group=loggers)
    else:
        status = reading.read_status(place)["status"]
        if status in ENDED:
            return _reuse_run(simulation, place, known)
        require_same(simulation, place)
        if status == "running" and isinstance(place, str):
            raise ConfigError(
                f"{place} is running or was interrupted. If a cluster runs it, compare the finished runs with --ended; "
                f"otherwise resume it first: {command('resume', place)}"
            )
        result = launch.resume(
            place, simulation if _needs_experiment(simulation, place) else None, watch=watch, group=loggers
        )
    return result.uninterrupted().metrics


def _needs_experiment(simulation: Simulation, place: Path | str) -> bool:
    """Return True if resuming needs the given experiment, because its file is incomplete or its data have moved.

    So it does if the study had chosen the device, which this machine may lack, or had kept the loggers to itself.
    """
    text = reading.read_experiment(place)
    if missing_parts(text):
        return True
    stored = origin.parse_experiment(text, place)
    if stored.placement.device != simulation.placement.device or not same(stored.loggers, simulation.loggers):
        return True
    return file_paths.paths(stored) != file_paths.paths(launch.with_absolute_paths(simulation))


def _remove(place: Path | str) -> None:
    if isinstance(place, str):
        raise ConfigError(
            f"--fresh removes folders on disk only. Remove {place} yourself, or use another URL."
        )
    owner.remove_run(place)


def require_same(simulation: Simulation, place: Path | str) -> None:
    """Refuse a folder with a run of another experiment; its placement does not matter."""
    try:
        same_experiment.require_same_experiment(reading.read_experiment(place), simulation, place)
        same_experiment.require_unchanged(place, simulation)  # nor corrected since
    except ConfigError as error:
        raise ConfigError(f"{error} {_CURE}") from None
    rules = written(simulation.stop)
    if reading.read_status_or_start(place).get("stop", rules) != rules:
        raise ConfigError(
            f"The run in {place} was resumed with other stop rules than those of this study. {_CURE}"
        )
