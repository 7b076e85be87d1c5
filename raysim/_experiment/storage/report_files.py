"""Keeps a job's report in its folder: ``report.json`` for programs, and ``report.txt`` for people.

Both carry a digest of the runs, so a report stays valid in a copy of the folder, but not once a run has changed.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.storage import file_io
from raysim._experiment.storage.local_mirror_of_url import THREADS
from raysim._report.job_report_data import MARK, JobReport

DATA = "report.json"
TEXT = "report.txt"
_SIGN = "Written by raysim, which may replace this file. Digest of the runs: "
_SEAL = b',"digest":"'


def read_report_if_current(place: Path | str) -> JobReport | None:
    """Return the report in a folder; None if it is missing or damaged, or if the runs have changed since."""
    with contextlib.suppress(OSError, ValueError):
        content = file_io.folder(place).read(DATA) or b""
        body = content.rpartition(_SEAL)[0]
        if body and content.rstrip() == _append_digest_to_json(body, _digest_runs(place)):
            return JobReport.from_json(content)
    return None


def describe_unusable_report(place: Path | str) -> list[str]:
    """Return a sentence on a stored report that ``read_report_if_current`` has refused, if there is one."""
    with contextlib.suppress(OSError, ValueError):
        files = _read_report_files(file_io.folder(place))
        if TEXT in files and _digest_runs(place).encode() in files[TEXT]:
            return [
                f"{DATA} cannot be read, so this is built from the runs. {TEXT} still has the whole answer."
            ]
        if files:
            return ["The stored report no longer matches the runs, so this is built from the runs."]
    return []


def remove_report(place: Path | str) -> None:
    """Delete a folder's report, but no files of the same names that are the user's."""
    folder = file_io.folder(place)
    for name in _read_report_files(folder):
        folder.remove(name)


@contextlib.contextmanager
def replace_report_after_job(place: Path | str | None, build: Callable[[], JobReport]) -> Iterator[None]:
    """Take a folder's report away while its job runs, and store a new one when the job has ended.

    If the job is refused or stopped before any run has changed, the earlier report comes back.
    """
    if place is None:
        yield
        return
    earlier = read_report_if_current(place)
    digest = None
    with contextlib.suppress(OSError, ValueError):  # the job says what is wrong with its folder
        digest = earlier and _digest_runs(place)
        remove_report(place)
    try:
        yield
    except BaseException:
        with contextlib.suppress(Exception):  # the first error is the one to show
            if earlier and digest == _digest_runs(place):
                _write_report_files(place, earlier)
        raise
    try:
        _write_report_files(place, build())
    except ConfigError:
        pass  # a mistake such as an unknown column, which the job's tables report when they are asked for
    except Exception as error:
        if getattr(error, "errno", None) not in (errno.EACCES, errno.EROFS):  # finished jobs may be read-only
            warnings.warn(
                f"The report was not stored in {place}: {error}. All runs are kept.",
                InfrastructureWarning,
                stacklevel=1,
            )


def _write_report_files(place: Path | str, report: JobReport) -> None:
    folder = file_io.folder(place)
    own = _read_report_files(folder)
    digest = _digest_runs(place)
    files = {
        DATA: _append_digest_to_json(report.to_json().removesuffix("}").encode(), digest),
        TEXT: f"{report.text()}\n\n{_SIGN}{digest}\n".encode(),
    }
    for name, content in files.items():
        if name not in own and folder.read(name):
            raise FileExistsError(f"raysim did not write its {name}, and leaves it alone")
        folder.write(name, content)


def _append_digest_to_json(body: bytes, runs_digest: str) -> bytes:
    """Close a JSON object with a digest of itself and of the runs."""
    return body + _SEAL + hashlib.sha256(body + runs_digest.encode()).hexdigest().encode() + b'"}'


def _read_report_files(folder: file_io.Folder) -> dict[str, bytes]:
    """Return the report's files by name, without a user's files of the same names."""
    files = {}
    text = folder.read(TEXT) or b""
    if _SIGN.encode() in text:
        files[TEXT] = text
    data = folder.read(DATA) or b""
    if MARK.encode() in data[:100] or (files and not _is_json(data)):
        files[DATA] = data
    return files


def _is_json(content: bytes) -> bool:
    try:
        json.loads(content)
    except (ValueError, RecursionError):
        return False
    return True


def _digest_runs(place: Path | str) -> str:
    """Return a digest of a job's runs. A run.json holds that of its metrics, and so does the name of a cached run."""
    folder = file_io.folder(place)
    inner = [name for name, size in folder.names().items() if size == 0]
    runs = {name for name in inner if name.rpartition("-")[2].isdigit()}
    names = ["trials.jsonl", "variants.json", "regimes.csv", *(f"{name}/run.json" for name in runs)]
    if folder.read("variants.json"):
        names += [f"{name}/trials.jsonl" for name in inner]
    names += ["tried/trials.jsonl"] * ("tried" in inner)
    names += [f"tuning/{name}/trials.jsonl" for name, size in folder.names("tuning").items() if size == 0]

    def digest_file(name: str) -> str:
        content = folder.read(name)
        return hashlib.sha256(content).hexdigest() if content else ""

    # The folders' names do not count, since some file systems change the Unicode form of a name that is copied.
    with ThreadPoolExecutor(THREADS if file_io.is_url(place) else 1) as pool:
        parts = list(pool.map(digest_file, names))
    parts += [
        name for name in folder.names("tried") if name.endswith(".parquet") and not name.startswith(".")
    ]
    return hashlib.sha256("".join(sorted(parts)).encode()).hexdigest()[:16]
