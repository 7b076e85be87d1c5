"""Download a run's folder: from storage if this machine can read it, else through the dashboard."""

from __future__ import annotations

import contextlib
import json
import secrets
import shutil
import tarfile
import tempfile
import time
import zlib
from pathlib import Path, PurePosixPath
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io, folder_lock, read_run_folder
from raysim._experiment.storage.file_io import is_url
from raysim._experiment.storage.manifest import Damaged, parse_json
from raysim._tools.submit import detect_job_type, log_reader, pack_folder, upload
from raysim._tools.submit.dashboard_client import Cluster, Job

LOOK, PATIENCE = 0.5, 600.0  # seconds between polls of the packing job, and its timeout


def fetch(cluster: Cluster | None, folder: str, to: Path, checkpoints: bool) -> Path:
    """Download a run's folder.

    Args:
        cluster: the cluster that has the run; None for storage that this machine can read.
        folder: a path on the cluster, or a URL.
        to: the local folder.
        checkpoints: include earlier checkpoints and those of trials, besides each run's newest.

    Returns:
        The local folder, ``to``.

    Raises:
        ConfigError: the run cannot be downloaded, or ``to`` holds another run.
    """
    with tempfile.TemporaryDirectory(prefix="raysim-") as temporary:
        root = Path(temporary)
        if not is_url(folder) or not _try_copy_from_storage(folder, root, checkpoints, cluster is None):
            if cluster is None:
                raise ConfigError(f"{folder} is a path on a cluster: give the cluster's --address.")
            shutil.rmtree(root)  # files copied before the storage failed
            root.mkdir()
            _download_via_dashboard(cluster, folder, root, checkpoints)
        if _job_type(root) in (None, detect_job_type.RUN):
            _require_run(root, folder)
        _move_download_into_place(root, to, checkpoints)
    return to


def _job_type(folder: Path) -> detect_job_type.JobType | None:
    return detect_job_type.job_type_of_folder(file_io.list_folder(folder))


def _require_run(root: Path, folder: str) -> None:
    try:
        read_run_folder.read_status(root)
    except ConfigError as error:
        raise ConfigError(str(error).replace(str(root), folder)) from None  # not the temporary copy's path


def _try_copy_from_storage(url: str, root: Path, checkpoints: bool, only_way: bool) -> bool:
    """Copy the folder from storage. Return False if this machine cannot read it."""
    try:
        pack_folder.copy(url, root, checkpoints)
    except ConfigError:
        if only_way:
            raise
        return False
    return _job_type(root) is not None or only_way


def _download_via_dashboard(cluster: Cluster, folder: str, root: Path, checkpoints: bool) -> None:
    """Have a small job pack the folder, and download the archive."""
    id = f"raysim-fetch-{secrets.token_hex(4)}"
    request = {"id": id, "folder": folder, "checkpoints": checkpoints}
    with upload.pack_upload(request, None) as environment:
        cluster.submit(id, upload.entrypoint("pack_folder"), environment, {"raysim-fetch": folder})
    try:
        job, facts = _wait_for_archive(cluster, id)
        assert job.node is not None, "it has a log"
        file = root / "packed.tar.gz"
        cluster.download(job.node, facts["file"], file)
        if file.stat().st_size != facts["bytes"]:
            raise ConfigError(f"The download of {folder} is incomplete. Try again.")
        unpack(file, root)
        file.unlink()
    finally:
        cluster.stop(id)


def _wait_for_archive(cluster: Cluster, id: str) -> tuple[Job, dict[str, Any]]:
    """Wait until the job has packed the folder. Return the job and its last log line."""
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        job = cluster.job(id)
        assert job is not None, "it was submitted"
        facts = log_reader.last_log_line(cluster.log(job, 5))
        if facts.get("event") == "ready":
            return job, facts
        if facts.get("event") == "failed":
            raise ConfigError(facts["text"])
        if job.over:
            raise ConfigError(f"The job that packs the folder failed: {job.message}")
        time.sleep(LOOK)
    raise ConfigError(
        f"The job {id}, which packs the folder, did not start within {PATIENCE:.0f} s. See `ray status`."
    )


def unpack(file: Path, root: Path) -> None:
    """Extract plain files into a folder. Links and paths that lead out of it are skipped."""
    try:
        with tarfile.open(file, "r:gz") as tar:
            for member in tar:
                _extract_member_safely(tar, member, root)
    except (tarfile.TarError, EOFError, zlib.error, OSError) as error:
        raise ConfigError(f"The downloaded archive cannot be unpacked: {error}. Try again.") from None


def _extract_member_safely(tar: tarfile.TarFile, member: tarfile.TarInfo, root: Path) -> None:
    path = PurePosixPath(member.name)
    if not member.isfile() or path.is_absolute() or ".." in path.parts:
        return
    content = tar.extractfile(member)
    assert content is not None, "a plain file has content"
    target = root / path
    target.parent.mkdir(parents=True, exist_ok=True)
    with content, open(target, "wb") as to:
        shutil.copyfileobj(content, to)


def _move_download_into_place(root: Path, to: Path, checkpoints: bool) -> None:
    """Move the download into place, replacing an earlier copy of the same run."""
    kind = _job_type(to)
    if kind and kind is not detect_job_type.RUN:
        _require_safe_to_replace(kind, root, to)
    elif kind:
        if not _is_same_run(root, to):
            raise ConfigError(f"{to} holds another run. Choose another folder with --to.")
        if read_run_folder.read_status(to)["round"] > read_run_folder.read_status(root)["round"]:
            raise ConfigError(
                f"The run in {to} has more rounds than the cluster's. Choose another folder with --to."
            )
        if checkpoints and (root / "checkpoints").exists():  # otherwise the local ones are kept
            shutil.rmtree(to / "checkpoints", ignore_errors=True)
    elif theirs := [name for name in file_io.list_folder(to) if not folder_lock.is_system_file(name)]:
        raise ConfigError(f"{folder_lock.not_empty(to, theirs)} Choose another folder with --to.")
    try:
        shutil.copytree(root, to, dirs_exist_ok=True)
    except OSError as error:
        raise ConfigError(
            f"The run cannot be written to {to}: {error}. Choose another folder with --to."
        ) from None


def _is_same_run(root: Path, to: Path) -> bool:
    """Return whether two folders hold the same run, which may have got more rounds since."""
    here = file_io.text(to, "experiment.yaml")
    if here is None or _job_type(root) is not detect_job_type.RUN:
        return False
    origin = read_run_folder.read_status(to).get("origin")  # format 1 recorded none
    same_origin = origin is not None and origin == read_run_folder.read_status(root).get("origin")
    return same_origin or here == file_io.text(root, "experiment.yaml")


def _require_safe_to_replace(kind: detect_job_type.JobType, root: Path, to: Path) -> None:
    """Refuse to replace a sweep or probe unless the download has all its results."""
    if _job_type(root) is not kind or not _finished_run_keys(to) <= _finished_run_keys(root):
        raise ConfigError(
            f"{to} holds a {kind.word} with results that the download lacks. Choose another folder with --to."
        )
    if kind in (
        detect_job_type.SWEEP,
        detect_job_type.VARIANTS,
    ):  # neither need be in the download, and old ones would not fit it
        (to / "best.yaml").unlink(missing_ok=True)
        if (root / "tune").exists() or file_io.text(to, kind.file) != file_io.text(root, kind.file):
            shutil.rmtree(to / "tune", ignore_errors=True)


def _finished_run_keys(folder: Path) -> set[str]:
    """Return a text for each run with a result in the folder of a sweep, study or probe."""
    results = set(file_io.list_folder(folder / "tried")) - {"trials.jsonl"}
    for inner in [
        *folder.glob("*/trials.jsonl"),
        *folder.glob("tuning/*/trials.jsonl"),
    ]:  # of variants and regimes
        results |= _finished_run_keys(inner.parent)
    results |= {run.parent.name for run in folder.glob("*/run.json")}
    for name in ("trials.jsonl", "shorter.jsonl"):
        for line in (file_io.content(folder, name) or b"").splitlines():
            with contextlib.suppress(Damaged):
                run = parse_json(line)
                if run.get("status") != "failed":
                    results.add(json.dumps(run.get("rows")))
    return results
