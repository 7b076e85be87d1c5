"""Reads a run's folder for results, figures and commands. Files are checked by ``manifest.py``."""

from __future__ import annotations

import contextlib
import io
import math
import re
import tempfile
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.warning_categories import InfrastructureWarning, ResultWarning
from raysim._experiment.storage import checkpoint, file_io, manifest, table_logs
from raysim._experiment.storage.manifest import (
    CLIENTS,
    COHORTS,
    EXPERIMENT,
    LAYERS,
    NOTES,
    STATUS,
    CheckpointError,
    Damaged,
    Shapes,
)

if TYPE_CHECKING:
    from pandas import DataFrame


# ---- status and small files ------------------------------------------------------------------------------------------


def read_status(place: Path | str) -> dict[str, Any]:
    """Return the content of run.json.

    Raises:
        ConfigError: the folder holds no run, or run.json is damaged.
    """
    text = file_io.text(place, STATUS)
    if text is None:
        missing = not file_io.is_url(place) and not Path(place).exists()
        why = "it does not exist" if missing else "it has no run.json"
        is_file = str(place).endswith((".yaml", ".yml"))
        advice = (
            " Give the folder that its run printed, such as runs/NAME-1."
            if is_file
            else _nearby_runs_hint(place)
        )
        raise ConfigError(f"{place} is not a run's folder: {why}.{advice}")
    try:
        return manifest.parse_status(text)
    except Damaged as error:
        raise ConfigError(
            f"{place}/run.json is damaged ({error}). Delete it, then: {command('resume', place)}"
        ) from None


def _nearby_runs_hint(place: Path | str) -> str:
    """Name the runs in a folder, such as a study's, or the run that a file belongs to."""
    if file_io.is_url(place):
        return ""
    if (Path(place).parent / STATUS).is_file() and Path(place).is_file():
        return f" It is a file of the run in {Path(place).parent}."
    runs = [str(file.parent) for file in sorted(Path(place).glob(f"*/{STATUS}"))]
    more = f" and {len(runs) - 3} more" if len(runs) > 3 else ""
    return f" It contains the runs {', '.join(runs[:3])}{more}." if runs else ""


def read_status_or_start(place: Path | str) -> dict[str, Any]:
    """Return the content of run.json, or a status at round 0 if the run was killed before it wrote one.

    Raises:
        ConfigError: the folder holds no run, or run.json is damaged.
    """
    killed = file_io.text(place, STATUS) is None and file_io.text(place, EXPERIMENT) is not None
    return {"status": "running", "round": 0} if killed else read_status(place)


def read_experiment(place: Path | str) -> str:
    """Return the text of a run's experiment.yaml.

    Raises:
        ConfigError: the folder has none.
    """
    text = file_io.text(place, EXPERIMENT)
    if text is None:
        raise ConfigError(f"{place} is not a run's folder: it has no experiment.yaml.")
    return text


def has_personalised_rule(experiment: str) -> bool:
    """Return whether the text of an experiment has one of raysim's rules with personal models."""
    from raysim import rules

    personal = [name for name in rules.__all__ if getattr(getattr(rules, name), "personal", False)]
    return re.search(rf"\b({'|'.join(personal)})\b", experiment) is not None


def read_layer_names(place: Path | str, P: int) -> Shapes:
    """Return the shapes of the model's parameters by layer name; nothing if model.json is missing or damaged.

    Args:
        place: a run's folder, a path or a URL.
        P: number of parameters of the run's model.
    """
    try:
        facts = manifest.parse_json(manifest.read_verified_file(place, LAYERS) or b"{}")
        shapes = {str(name): [int(n) for n in shape] for name, shape in facts["parameters"].items()}
        # Earlier releases wrote a digest into the file, over a list, as the order matters.
        manifest.verify_json_digest(facts | {"parameters": list(shapes.items())})
    except (ValueError, KeyError, TypeError, AttributeError):
        return {}
    return shapes if sum(map(math.prod, shapes.values())) == P else {}


def read_integer_buffer_dtypes(place: Path | str) -> dict[str, str]:
    """Return the types of a row's integer and boolean buffers by name; nothing if model.json is missing or damaged."""
    try:
        facts = manifest.parse_json(manifest.read_verified_file(place, LAYERS) or b"{}")
        return {str(name): str(kind) for name, kind in facts["integers"].items()}
    except (ValueError, KeyError, TypeError, AttributeError):
        return {}


def read_data_notes(place: Path | str) -> dict[str, Any]:
    """Return what was done to the data before the run; nothing if there are no notes. Damaged ones are a warning.

    Args:
        place: a run's folder, a path or a URL.
    """
    try:
        facts = manifest.parse_json(manifest.read_verified_file(place, NOTES) or b'{"notes": {}}')
        manifest.verify_json_digest(facts)  # earlier releases wrote the digest into the file
        return facts["notes"]
    except (Damaged, KeyError):
        warnings.warn(
            f"{place}/{NOTES} is not what the run wrote, and is ignored. Restore it from a copy.",
            InfrastructureWarning,
            stacklevel=3,
        )
        return {}


# ---- tables ----------------------------------------------------------------------------------------------------------


def read_metrics(place: Path | str) -> list[dict[str, Any]]:
    """Return the rows of metrics.jsonl. A last line that a killed run left incomplete is dropped.

    Raises:
        ConfigError: they are not those that the run wrote.
    """
    # The manifests first: during a run the number of lines can only grow.
    try:
        status = read_status(place) if file_io.content(place, STATUS) is not None else {}
    except ConfigError:
        status = {}
    ended = "metrics" in status
    written = (status if ended else next(checkpoint.iter_checkpoint_manifests(place), {})).get("metrics")
    rows, damage = manifest.read_intact_metrics(place, status.get("rounds"))
    damage = damage or (manifest.describe_metrics_mismatch(rows, written, ended=ended) if written else "")
    if damage:
        raise ConfigError(
            f"{place}/metrics.jsonl is not what the run wrote: {damage}. Restore it from a copy; or, if the run has "
            f"not finished, continue from where its metrics are undamaged: {command('resume', place)}; or delete that "
            "folder and run it again."
        )
    return rows


def read_clients(place: Path | str, rows: int = 0) -> list[DataFrame]:
    """Return the table of clients, in a list that is empty if the run measured none.

    If the file is missing or damaged, that is a warning: a run continues without its rows.

    Args:
        place: a run's folder, a path or a URL.
        rows: number of rows at the last checkpoint; 0 if unknown.
    """
    from pyarrow import ArrowException

    try:
        table = _read_table(place, CLIENTS, rows=rows)
    except (ValueError, OSError, ArrowException) as error:
        warnings.warn(
            f"{place}/{CLIENTS} is not what the run wrote ({error}). The results by client so far are lost, unless you "
            "restore the file from a copy first.",
            InfrastructureWarning,
            stacklevel=2,
        )
        return []
    return [] if table is None or table.empty else [table]


def read_cohorts(place: Path | str, round: int | None = None) -> DataFrame | None:
    """Return the clients of a round, or of all rounds; None if the run recorded none.

    Args:
        place: a run's folder, a path or a URL.
        round: the round; None for all.

    Raises:
        ConfigError: the file is not what the run wrote.
    """
    from pyarrow import ArrowException

    try:
        return _read_table(place, COHORTS, round)
    except (Damaged, OSError, ArrowException) as error:
        raise ConfigError(
            f"{place}/{COHORTS} is not what the run wrote: {error}. Restore it from a copy."
        ) from None


def _read_table(place: Path | str, name: str, round: int | None = None, rows: int = 0) -> DataFrame | None:
    """Return a table with the rows in its log, or only those of a round; None if there is no such table.

    Raises:
        Damaged: it has fewer than ``rows`` intact rows, or any damage if that number is 0.
    """
    import pandas as pd
    import pyarrow as pa
    from pyarrow import compute

    log = file_io.content(
        place, table_logs.LOG_OF[name]
    )  # first, since the run may move its rows to the table
    content = manifest.read_verified_file(place, name)
    found = 0 if content is None else table_logs.open_parquet(content).metadata.num_rows
    records, damage = table_logs.split_records(log or b"", found)
    parts = [table_logs.open_parquet(record).read() for record in records]
    found += sum(map(len, parts))
    if found < rows or (damage and not rows):
        raise Damaged(damage or f"it has {found} of {rows} rows")
    if content is None:
        return None
    chosen = None if round is None else compute.field("round") == round
    table = pd.read_parquet(io.BytesIO(content), filters=chosen)
    if not parts:
        return table
    added = pa.concat_tables(parts, promote_options="permissive")
    return pd.concat(
        [table, (added if chosen is None else added.filter(chosen)).to_pandas()], ignore_index=True
    )


# ---- models ----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def _checkpoint_folders(place: Path | str, round: int | None = None) -> Iterator[Iterator[Path]]:
    with tempfile.TemporaryDirectory(prefix="raysim-") as downloads:
        yield checkpoint.checkpoint_folders(file_io.folder(place), Path(downloads), round, rows=False)


def read_server_at_round(place: Path | str, round: int) -> Server:
    """Return the server after a round, from its checkpoint.

    Raises:
        ConfigError: there is no checkpoint of that round.
        CheckpointError: it is damaged.
    """
    with _checkpoint_folders(place, round) as folders:
        try:
            for folder in folders:
                return checkpoint.read(folder).server()
        except CheckpointError as error:
            raise CheckpointError(
                f"The checkpoint of round {round} in {place} is damaged: {error}."
            ) from None
    known = ", ".join(
        str(facts["round"]) for facts in reversed(list(checkpoint.iter_checkpoint_manifests(place)))
    )
    raise ConfigError(
        f"{place} has no checkpoint of round {round}{f', but of {known}' if known else ''}. A run keeps that of every "
        "round with checkpoint_every=1 and keep_checkpoints='all'."
    )


def read_last_checkpoint(place: Path | str, status: Mapping[str, Any]) -> tuple[dict[str, Any], Server]:
    """Return the manifest and the server of a run's last checkpoint.

    Args:
        place: the run's folder.
        status: content of its run.json.

    Raises:
        ConfigError: there is no checkpoint.
        CheckpointError: the last one is damaged.
    """
    with _checkpoint_folders(place) as folders:
        folder = next(folders, None)
        if folder is None:
            raise ConfigError(
                f"The run in {place} {status['status']} after round {status['round']}, but its checkpoints, which "
                "contain the model, are missing. Copy them from where it ran, as raysim fetch does."
                if status["status"] in ("finished", "stopped")
                else f"The run in {place} has written no checkpoint yet (status: {status['status']})."
            )
        try:
            last = checkpoint.read(folder)
            began = status.get("origin")
            if began and not _has_same_origin(last.manifest, began):
                raise CheckpointError("it is of another run")
        except CheckpointError as error:
            raise CheckpointError(
                f"The last checkpoint of the run in {place}, {folder.name}, was damaged: {error}. Restore it from a "
                f"copy; or, if the run has not finished, continue from the one before: {command('resume', place)}; or "
                "delete that folder to read the one before."
            ) from None
        server = last.server()
    if status["status"] in ("finished", "stopped") and status["round"] != server.round:
        warnings.warn(
            f"The run in {place} {status['status']} after round {status['round']}, but the last checkpoint there is "
            f"that of round {server.round}: the result has the model of that round.",
            ResultWarning,
            stacklevel=4,
        )
    return last.manifest, server


def _has_same_origin(facts: Mapping[str, Any], began: Mapping[str, Any]) -> bool:
    """Compare a checkpoint's origin with run.json's, which has the corrected data once an old run has resumed."""
    then = facts.get("origin", began)
    corrected = ("data", "outputs") if began.get("corrected") else ()
    return all(then[name] == began.get(name) for name in then if name not in corrected)
