"""The job that packs a run's folder for download: ``python -m raysim._tools.submit.pack_folder``.

It writes the archive among the cluster's logs, which the dashboard serves, so that no port but the
dashboard's is needed. The archive is deleted after the download.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import tarfile
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from raysim._core.files.fsspec_storage import StorageError, storage_error_advice
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io
from raysim._tools.submit import detect_job_type
from raysim._tools.submit.upload import REQUEST

KEPT = 900  # seconds after which the archive is deleted in any case
_CHECKPOINT = re.compile(r"(?P<run>(.*/)?)checkpoints/(?P<round>[0-9]+)/(?P<file>.+)")
_OF_TRIALS = re.compile(r"^tune/|\.checkpoints/")


def main() -> int:
    """Pack the requested folder and wait until it has been downloaded. Return the exit code."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # sent after the download
    request = json.loads(Path(REQUEST).read_text(encoding="utf-8"))
    try:
        # Ray writes this job's output to a file in that folder.
        logs = Path(os.readlink("/proc/self/fd/1")).parent
        file = logs / f"{request['id']}.tar.gz"
        try:
            pack(request["folder"], file, request["checkpoints"])
            _print_log_event(request, "ready", file=file.name, bytes=file.stat().st_size)
            signal.sigtimedwait({signal.SIGTERM}, KEPT)
        finally:
            file.unlink(missing_ok=True)
    except (ConfigError, OSError) as error:
        _print_log_event(request, "failed", text=str(error))
        return 2
    return 0


def _print_log_event(request: dict[str, Any], event: str, **facts: Any) -> None:
    sys.stdout.write(json.dumps({"run": request["id"], "event": event, **facts}) + "\n")
    sys.stdout.flush()


def pack(folder: str, file: Path, checkpoints: bool) -> None:
    """Pack a run's folder into one file.

    Args:
        folder: a path or a URL.
        file: the archive to write.
        checkpoints: see ``names_in_download``.

    Raises:
        ConfigError: the folder holds no run, or its storage cannot be read.
    """
    with tempfile.TemporaryDirectory(prefix="raysim-") as temporary:
        if file_io.is_url(folder):
            root = Path(temporary)
            copy(folder, root, checkpoints)
        else:
            root = Path(folder).expanduser()
        if detect_job_type.job_type_of_folder(file_io.list_folder(root)) is None:
            raise ConfigError(f"{folder} is not a run's folder: it has no run.json.")
        with tarfile.open(file, "w:gz", compresslevel=1) as tar:
            names = [path.relative_to(root).as_posix() for path in root.rglob("*") if path.is_file()]
            for name in names_in_download(names, checkpoints):
                add_file(tar, root / name, name)


def _copy_order_key(path: str) -> tuple[int, str]:
    """Return the order in which to copy the files of a live run.

    A table comes after its log, whose rows it may take in meanwhile. run.json comes after the tables, whose latest
    versions it records, and before metrics.jsonl, whose lines it counts.
    """
    order = {"clients.log": 0, "cohorts.log": 0, "clients.parquet": 1, "cohorts.parquet": 1, "run.json": 2}
    return order.get(Path(path).name, 3), path


def add_file(tar: tarfile.TarFile, path: Path, name: str) -> None:
    """Add a file, unless it is gone: a running run deletes its old checkpoints."""
    try:
        tar.add(path, name, recursive=False)
    except FileNotFoundError:
        return


def names_in_download(names: Iterable[str], checkpoints: bool) -> list[str]:
    """Return which of a folder's files to download, in the order in which to copy them.

    Args:
        names: of all files, relative to the folder.
        checkpoints: include all checkpoints. Otherwise each run comes with its newest, which holds its model.
    """
    whole = sorted(
        (name for name in names if not name.endswith(".tmp") and ".tmp/" not in name), key=_copy_order_key
    )
    if checkpoints:
        return whole
    found = {name: _CHECKPOINT.fullmatch(name) for name in whole if not _OF_TRIALS.search(name)}
    complete = [match for match in found.values() if match and match["file"] == "manifest.json"]
    newest = {
        match["run"]: match["round"] for match in sorted(complete, key=lambda match: int(match["round"]))
    }
    return [name for name, match in found.items() if not match or newest.get(match["run"]) == match["round"]]


def copy(url: str, root: Path, checkpoints: bool) -> None:
    """Copy a run's folder from storage to a local folder.

    Args:
        url: the run's folder.
        root: the local folder.
        checkpoints: see ``names_in_download``.

    Raises:
        ConfigError: the storage cannot be read.
    """
    source = file_io.Storage(url)
    try:
        for name in names_in_download(source.files(), checkpoints):
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            if Path(name).name in file_io.LOGS:
                if (log := file_io.read_joined(source, name)) is not None:
                    (root / name).write_bytes(log)
            elif not file_io.LATER_PIECE.fullmatch(Path(name).name):
                source.get(name, root / name)
    except StorageError as error:
        raise ConfigError(
            f"The run at {url} cannot be copied: {error}. {storage_error_advice(error)}"
        ) from None


if __name__ == "__main__":
    sys.exit(main())
