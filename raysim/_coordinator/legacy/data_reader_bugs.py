"""Runs whose data an earlier release read differently: they resume with a warning."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from raysim._coordinator.legacy.format_6_client_bugs import load_data_as_format_6
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import matching_paths, paths_in_experiment
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment.storage import provenance
from raysim.data import Corpus, HuggingFace, ImageFolder, Leaf, Loaders, Table
from raysim.data.image_folder import files_below
from raysim.data.tokens.legacy.text import FAULTS, legacy_readings

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation
    from raysim._experiment.storage.checkpoint import Checkpoint
    from raysim._experiment.storage.manifest import ArrayFingerprint, Origin

_IN_IMAGES = "images that are transparent or stored rotated"
_CORRECTED: list[tuple[int, type[Data], str]] = [
    (3, Table, "numbers with separators, or the spelling of names"),
    (3, ImageFolder, _IN_IMAGES),
    (3, HuggingFace, _IN_IMAGES),
    (3, Leaf, _IN_IMAGES),
    (4, Corpus, "the type of tokens with an index, or other files beside them"),
]
"""The last format of runs with a reader's fault, the reader, and what it misread."""
_ONLY_IN_LOWER_CASE: dict[type[Data], tuple[str, ...]] = {
    Table: (".parquet", ".pq"),
    Leaf: (".json",),
    Corpus: (".bin", ".npy", ".ds", ".idx"),
}


def describe_legacy_misreading(data: Data, format: int) -> str:
    """Return what the release with this format misread in such data; "" if nothing."""
    data = getattr(data, "data", data)  # what UnitSphere scales
    if format <= 5 and isinstance(data, Loaders) and data.was_miscounted():
        return "the numbers of examples in loaders, which weight the clients"
    if format <= 7 and _has_upper_case_suffix(data):
        return "files with a suffix in upper case"
    return "; ".join(
        fault for last, reader, fault in _CORRECTED if format <= last and isinstance(data, reader)
    )


def _has_upper_case_suffix(data: Data) -> bool:
    """Return whether the data include files that the releases up to format 7 skipped."""
    skipped = _ONLY_IN_LOWER_CASE.get(type(data))
    if skipped is None:
        return False
    places = [place for path in paths_in_experiment(data) for place in matching_paths(expand_user_path(path))]
    files = [file for place in places for file in files_below(place)]
    if isinstance(data, Corpus):  # it also filters the matches of a pattern
        files += places
    return any(file.suffix.lower() in skipped and not file.suffix.islower() for file in files)


def format_4_augmentation_bugs(data: Data) -> Iterator[str]:
    """Yield the fault of the releases up to format 4 with a data set that has its own transform."""
    if isinstance(data, HuggingFace) and data.augment and data.dataset is not None:
        splits = data.dataset.values() if isinstance(data.dataset, Mapping) else [data.dataset]
        if any(split.format["type"] == "custom" for split in splits):
            yield "augment had no effect after the data set's own transform"


def load_legacy_data_for_resume(
    place: Path | str, simulation: Simulation, last: Checkpoint | None
) -> Dataset | None:
    """Return the data as the release that began a run read them, with a warning; None if today's are to be used."""
    found = None if last is None else find_matching_legacy_data(simulation, last.manifest.get("origin"))
    if found is None:
        return None
    read, fault = found
    what = "text" if fault == FAULTS else "data"
    warnings.warn(
        f"An earlier release of raysim began the run in {place}, and read its {what} differently ({fault}). The "
        "run continues with that reading. For the corrected one, run its experiment.yaml again.",
        ReproducibilityWarning,
        stacklevel=2,
    )
    return read


def find_matching_legacy_data(simulation: Simulation, then: Origin | None) -> tuple[Dataset, str] | None:
    """Return the earlier reading that a run began with, and its fault; None if it is today's, or the files changed.

    Args:
        simulation: the run's experiment.
        then: what it began with; None for format 1, which recorded nothing.
    """
    if then is not None and "format" in then:
        return None
    readings = _legacy_dataset_variants(simulation)
    today = _try_data_fingerprints(simulation, None) if readings else None
    if then is not None and today is not None and today.items() <= then["data"].items():
        return None
    for i, (read, _) in enumerate(readings):
        prints = _try_data_fingerprints(simulation, read)
        if prints is not None and (then is None or prints.items() <= then["data"].items()):
            # Loading has reordered the arrays of the first reading.
            return None if prints == today else _legacy_dataset_variants(simulation)[i]
    return None


def _legacy_dataset_variants(simulation: Simulation) -> list[tuple[Dataset, str]]:
    texts = [(read, FAULTS) for read in legacy_readings(simulation.data)]
    return [*texts, *filter(None, [load_data_as_format_6(simulation)])]


def _try_data_fingerprints(
    simulation: Simulation, read: Dataset | None
) -> dict[str, ArrayFingerprint] | None:
    with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the run shows them
        return provenance.fingerprint_data(*simulation.load(read))
    return None


def update_data_origin_and_warn(place: Path | str, then: Origin, now: Origin, fault: str) -> Origin:
    """Return the start of a run with today's data, and warn.

    Args:
        place: the run's folder.
        then: what it began with.
        now: the same today, with other data.
        fault: what its release misread in such data.

    Raises:
        ConfigError: the run's checkpoints do not fit the data.
    """
    began = (
        f"An earlier release of raysim began the run in {place}, with other data than this release reads. If the "
        f"files are unchanged, that release misread them ({fault})."
    )
    shapes = [(each["weights"]["kind"], each["data"]["shares"]["kind"]) for each in (then, now)]
    if shapes[0] != shapes[1]:
        raise ConfigError(
            f"{began} They now need another network or have other clients, so only that release can finish the run. "
            "Its result so far can be read; to begin again, run its experiment.yaml."
        )
    warnings.warn(
        f"{began} The run continues on the data as they are read now. To use the same throughout, run its "
        "experiment.yaml again.",
        ReproducibilityWarning,
        stacklevel=3,
    )
    devices = {name: value for name, value in then["data"].items() if name == "devices"}
    return {**then, "data": now["data"] | devices, "outputs": now["outputs"], "corrected": True}
