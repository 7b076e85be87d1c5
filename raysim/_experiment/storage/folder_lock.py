"""Decides who may write and delete in a run's folder: one process at a time, and only raysim's own files.

Two processes that write to one folder would mix their files. Object stores have no locks, and a lock would survive a
killed process. So each process that starts or resumes a run writes ``owner.json`` with a token of its own, and compares
the token before each checkpoint. A process that finds another token stops, names the new owner, and writes no more.

A user's files may lie beside those of a run. They are never overwritten or deleted, and a new run is refused only if it
would overwrite one of them.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import secrets
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from raysim._core.files.check_folder_names import command
from raysim._core.placement import IN_WORKER
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io, manifest
from raysim._experiment.storage.manifest import CheckpointError

FILE = "owner.json"

FILES = ("experiment.yaml", "run.json", "owner.json", "model.json", "data_notes.json", "metrics.jsonl",
         "metrics.parquet", "clients.parquet", "cohorts.parquet", "loggers.json", "study_variant.json",
         "data_outline.json", "frozen.safetensors", "clients.log", "cohorts.log")  # fmt: skip
"""Files in a run's folder. A new kind of file is added here, so that it is not taken for a user's."""

FOLDERS = ("checkpoints", "figures")
"""Folders in a run's folder."""

FIGURE = "learning_curve.png"

PROBE = ("regimes.json", "regimes.csv", "regimes.txt", "regimes.png")
"""Results of a probe of regimes, beside the runs that it tried."""

_IN_CHECKPOINT = re.compile(r"manifest\.(json|unused)|server\.safetensors|rows\.url|rows-\d+\.safetensors")
_TEMPORARY = r"\.[0-9a-f]{8}\.tmp"
_TEMPORARY_FILE = re.compile(
    rf"({'|'.join(map(re.escape, FILES))}|{file_io.LATER_PIECE.pattern}){_TEMPORARY}"
)
_TEMPORARY_CHECKPOINT = re.compile(rf"\d+{_TEMPORARY}")
_CHECKPOINT = re.compile(r"\d+(\.[0-9a-f]{8}\.(tmp|unused))?")


# ---- the owning process ----------------------------------------------------------------------------------------------


class Superseded(CheckpointError):
    """Another process has taken over the run's folder."""


class FolderOwner:
    """This process's claim on a folder.

    Args:
        place: the folder as the user named it, a path or a URL.
        folder: the same, if it is open already.
    """

    def __init__(self, place: Path | str, folder: file_io.Folder | None = None) -> None:
        self.place, self.folder = place, folder or file_io.folder(place)
        self.token = secrets.token_hex(8)
        self.lost = False
        self._checked = -math.inf

    def take(self) -> None:
        """Make this process the owner.

        Raises:
            OSError: the disk or the storage refuses.
        """
        now = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        facts = {"token": self.token, "since": now, "host": os.uname().nodename, "pid": os.getpid()}
        if IN_WORKER in os.environ:
            facts["worker"] = True
        self.folder.write(FILE, json.dumps(facts, indent=1))
        self._checked = time.monotonic()

    def require(self, age: float = 0.0) -> None:
        """Check that this process still owns the folder.

        Args:
            age: seconds for which the last check remains valid.

        Raises:
            Superseded: another process owns it.
            CheckpointError: the folder is gone.
            OSError: the disk or the storage refuses.
        """
        if not self.lost and time.monotonic() - self._checked < age:
            return
        owner = self._read_owner_file()
        if owner is None:
            self._require_folder_not_renamed()
            self.take()  # the user has deleted owner.json
        elif owner.get("token") != self.token:
            self.lost = True
            raise Superseded(self._takeover_message(owner))
        self._checked = time.monotonic()

    def _require_folder_not_renamed(self) -> None:
        """Stop if the folder was renamed: a new one of that name would look like a whole run, without its beginning."""
        if not file_io.is_url(self.place) and self.folder.read("experiment.yaml") is None:
            self.lost = True
            raise CheckpointError(
                f"The run's folder {self.place} is gone: it was renamed or removed during the run. This process stops. "
                "If the folder has another name now, continue there: raysim resume FOLDER"
            )

    def _read_owner_file(self) -> dict[str, Any] | None:
        """Return the content of owner.json; {} if it is unreadable, as when another process is writing it."""
        text = self.folder.read(FILE)
        try:
            return None if text is None else manifest.parse_json(text)
        except manifest.Damaged:
            return {}

    def _takeover_message(self, owner: dict[str, Any]) -> str:
        who = f"process {owner.get('pid', '?')} on {owner.get('host', 'another machine')}"
        when = owner.get("since", "an unknown time")
        return (
            f"The run in {self.place} was taken over by {who} at {when}: it was started or resumed there during this "
            "run. This process stops and writes no more, so that the two do not mix. To continue here, stop that "
            f"process, then: {command('resume', self.place)}"
        )


def has_had_owner(place: Path | str) -> bool:
    """Return whether a process has ever owned the folder."""
    return "token" in _read_json_or_empty(place, FILE)


def is_owned_by_job_worker(place: Path | str) -> bool:
    """Return whether the owner has trained for a job of many runs, and not for a job of this run alone."""
    return "worker" in _read_json_or_empty(place, FILE)


def gone(place: Path | str) -> bool:
    """Return whether the owner was a process of this machine that no longer exists.

    Args:
        place: a run's folder, a path or a URL.
    """
    owner = _read_json_or_empty(place, FILE)
    host, pid = owner.get("host"), owner.get("pid")
    if host != os.uname().nodename or not isinstance(pid, int) or pid <= 0:
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except (OSError, OverflowError):  # another user's process; a number too large for one
        return False
    return False


def other_living_owner(place: Path | str) -> int | None:
    """Return the pid of the owner, if that is another process of this machine which runs this run alone."""
    owner = _read_json_or_empty(place, FILE)
    is_other = owner.get("host") == os.uname().nodename and owner.get("pid") != os.getpid()
    return owner.get("pid") if is_other and "worker" not in owner and not gone(place) else None


def _read_json_or_empty(place: Path | str, name: str) -> dict[str, Any]:
    """Return the object in a JSON file; {} if the file is missing or something else."""
    with contextlib.suppress(ValueError):
        return manifest.parse_json(file_io.content(place, name) or b"{}")
    return {}


# ---- a user's files --------------------------------------------------------------------------------------------------


def require_no_file_conflicts(place: Path | str, text: str) -> None:
    """Refuse a folder in which a new run would overwrite a user's files, before anything is written there.

    Args:
        place: a path or a URL.
        text: the experiment.yaml of the new run.

    Raises:
        ConfigError: the folder holds a run, or files with the names of a run's.
    """
    if _has_resumable_run(place):
        raise ConfigError(
            f"{place} holds a run already. Continue it with: {command('resume', place)}; or choose another folder."
        )
    if foreign := list(_conflicting_user_files(place, text)):
        raise ConfigError(f"{not_empty(place, foreign)} Choose another with --folder.")


def require_started_run(place: Path | str) -> None:
    """Refuse to resume in a folder without run.json, unless a run was started there and killed.

    Args:
        place: a path or a URL.

    Raises:
        ConfigError: its experiment.yaml may be a user's.
    """
    text = file_io.text(place, "experiment.yaml") or ""
    foreign = list(_conflicting_user_files(place, text))
    # With an owner, metrics and checkpoints may be there too: only run.json was deleted.
    if not text.startswith("# raysim ") or (foreign and not has_had_owner(place)):
        raise ConfigError(
            f"{place} is not a run's folder: it has no run.json, and raysim may not have written its "
            f"{', '.join(foreign or ['experiment.yaml'])}. Start a run with: raysim run EXPERIMENT.yaml"
        )


def require_safe_root_folder(root: Path | str) -> None:
    """Refuse a folder for several runs if raysim would overwrite a user's file there, which only loggers.json could be.

    Args:
        root: the folder of a study, sweep or queue.

    Raises:
        ConfigError: loggers.json exists, and no logger wrote it.
    """
    if file_io.is_url(root) or not os.path.lexists(Path(root) / "loggers.json"):
        return
    ids = _read_json_or_empty(root, "loggers.json")
    if not ids or not all(isinstance(id, str) for id in ids.values()):
        raise ConfigError(f"{not_empty(root, ['loggers.json'])} Choose another with --folder.")


def has_probe_results(root: Path | str) -> bool:
    """Return whether files with the names of a probe's results are such results."""
    return "regimes" in _read_json_or_empty(root, "regimes.json")


def not_empty(place: Path | str, foreign: list[str]) -> str:
    """Return a sentence that names a user's files in a folder."""
    shown = ", ".join(foreign[:3]) + (f" and {len(foreign) - 3} more" if len(foreign) > 3 else "")
    return f"{place} is not empty: it holds {shown}, which raysim has not written and leaves alone."


def is_system_file(name: str) -> bool:
    """Return whether a file is hidden, or one that an operating system creates on its own."""
    return name.startswith(".") or name in ("Thumbs.db", "desktop.ini", "lost+found")


def _has_resumable_run(place: Path | str) -> bool:
    """Return whether there is a run to continue: its run.json, or a checkpoint."""
    if "status" in _read_json_or_empty(place, "run.json"):
        return True
    rounds = (name for name in _list_subfolder(place, "checkpoints") if name.isdigit())
    return any(_read_json_or_empty(place, f"checkpoints/{name}/manifest.json") for name in rounds)


def _conflicting_user_files(place: Path | str, text: str) -> Iterator[str]:
    """Yield the user's files that a run would overwrite. Leftovers of a failed start do not count."""
    yield from (
        name
        for name in file_io.list_folder(place)
        if name in FILES and not _is_failed_start_leftover(place, name, text)
    )
    rounds = [name for name in _list_subfolder(place, "checkpoints") if name.isdigit()]
    if not file_io.is_url(place):
        folders = [*FOLDERS, *(f"checkpoints/{name}" for name in rounds)]
        yield from (name for name in folders if _exists_as_non_folder(Path(place) / name))
    yield from (f"figures/{name}" for name in _list_subfolder(place, "figures") if name == FIGURE)
    for folder in (f"checkpoints/{name}" for name in rounds):
        yield from (
            f"{folder}/{name}" for name in _list_subfolder(place, folder) if _IN_CHECKPOINT.fullmatch(name)
        )


def _exists_as_non_folder(path: Path) -> bool:
    return os.path.lexists(path) and not path.is_dir()


def _is_failed_start_leftover(place: Path | str, name: str, text: str) -> bool:
    """Return whether a start of raysim that failed may have written this file, so that it may be overwritten."""
    if not file_io.is_url(place) and (Path(place) / name).is_symlink():
        return False
    if name == "experiment.yaml":
        existing = file_io.text(place, name) or ""
        return existing == text or (has_had_owner(place) and existing.startswith("# raysim "))
    if name == "metrics.jsonl":
        return not file_io.content(place, name)
    if name == "data_notes.json":  # a user's notes may look the same
        return has_had_owner(place) and "notes" in _read_json_or_empty(place, name)
    if name == "data_outline.json":
        return has_had_owner(place) and "examples" in _read_json_or_empty(place, name)
    if name == "frozen.safetensors":
        return has_had_owner(place)
    fields = {"owner.json": "token", "model.json": "parameters"}
    return name in fields and fields[name] in _read_json_or_empty(place, name)


def _list_subfolder(place: Path | str, folder: str) -> list[str]:
    if file_io.is_url(place):
        return file_io.list_folder(f"{place}/{folder}")
    return file_io.list_folder(Path(place) / folder) if (Path(place) / folder).is_dir() else []


# ---- deleting raysim's files -----------------------------------------------------------------------------------------


def delete_failed_start(place: Path, *, experiment: bool) -> None:
    """Delete what a failed start has written.

    Args:
        place: a folder on a disk that this process owns.
        experiment: whether this process wrote experiment.yaml too, which may be a user's copy.
    """
    metrics = place / "metrics.jsonl"
    if _has_resumable_run(place) or (metrics.exists() and metrics.stat().st_size):
        return
    for name in file_io.list_folder(place):
        with contextlib.suppress(OSError):  # a folder may hold the user's files
            if name in FOLDERS:
                (place / name).rmdir()
            elif (name in FILES or _TEMPORARY_FILE.fullmatch(name)) and (
                experiment or name != "experiment.yaml"
            ):
                (place / name).unlink(missing_ok=True)


def delete_stale_temp_files(root: Path) -> None:
    """Delete the temporary files that killed processes have left in a run's folder."""
    files = [path for path in root.glob("*.tmp") if _TEMPORARY_FILE.fullmatch(path.name)]
    folders = [p for p in (root / "checkpoints").glob("*.tmp") if _TEMPORARY_CHECKPOINT.fullmatch(p.name)]
    for path in [*files, *folders]:
        if not path.is_symlink():  # raysim never makes links
            with contextlib.suppress(OSError):  # the last owner may still write there
                file_io.LocalFolder(path.parent).remove(path.name)


def remove_run(place: Path) -> None:
    """Delete a run's files, and its folder unless it holds files of the user's.

    Raises:
        ConfigError: something cannot be deleted.
    """
    try:
        for name in _list_subfolder(place, "checkpoints"):
            if _CHECKPOINT.fullmatch(name):
                remove_checkpoint(file_io.LocalFolder(place), f"checkpoints/{name}")
        (place / "figures" / FIGURE).unlink(missing_ok=True)
        # run.json is the last, so that an interrupted deletion leaves nothing that looks like a user's files.
        for name in sorted(file_io.list_folder(place), key=lambda name: name == manifest.STATUS):
            if name in FILES or _TEMPORARY_FILE.fullmatch(name) or file_io.LATER_PIECE.fullmatch(name):
                (place / name).unlink()
        for folder in (place / "checkpoints", place / "figures", place):
            if folder.is_dir() and not folder.is_symlink() and not file_io.list_folder(folder):
                folder.rmdir()
    except OSError as error:
        raise ConfigError(f"{place} cannot be deleted: {error}.") from None


def remove_checkpoint(root: file_io.Folder, name: str) -> None:
    """Delete a checkpoint's files, the manifest first, and its folder unless it holds files of the user's.

    Args:
        root: the run's folder.
        name: of the checkpoint's folder in it.
    """
    root.remove(f"{name}/manifest.json")
    files = root.names(name)
    ours = [file for file in files if _IN_CHECKPOINT.fullmatch(file)]
    for file in ours:
        root.remove(f"{name}/{file}")
    if len(ours) == len(files):
        root.remove_empty(name)
