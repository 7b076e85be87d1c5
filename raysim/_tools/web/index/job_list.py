"""The studies, sweeps and searches of regimes below the served folder. Listing them reads none of their runs."""

from __future__ import annotations

import contextlib
import posixpath
import threading
from collections import Counter
from collections.abc import Mapping
from typing import Any

from raysim._report.job_progress_data import JobProgress
from raysim._report.job_report_data import MARK
from raysim._tools.web.index.folder_scan import (
    OUTLINE,
    PROGRESS,
    REPORT,
    VARIANT,
    FolderScanner,
    ScannedFolder,
)
from raysim._tools.web.index.run_entry import parse_json_object, read_variants

METHODS = 12  # maximum rows in the table of a job's progress

Facts = dict[str, Any]


class JobList:
    """Keeps what the page lists of each job.

    Args:
        scan: reads files of the served folder.
    """

    def __init__(self, scan: FolderScanner) -> None:
        self.facts: dict[str, Facts] = {}
        """By the job's path; replaced, never changed. A job's ``version`` changes whenever its report may have."""
        self._scan = scan
        self._cache: dict[str, tuple[ScannedFolder, Facts]] = {}
        self._folders: Mapping[str, ScannedFolder] = {}
        self._lock = threading.Lock()

    def update(self, folders: Mapping[str, ScannedFolder]) -> None:
        """Take the result of a scan."""
        with self._lock:
            self._folders = folders
            self._list_jobs(folders)

    def refresh_progress(self) -> None:
        """Read the progress of running jobs again, without a scan."""
        with self._lock:
            if any(job.get("state") == "running" for job in self.facts.values()):
                self._list_jobs(self._folders)

    def _list_jobs(self, folders: Mapping[str, ScannedFolder]) -> None:
        self._cache = {
            path: (found, self._read_job_metadata(path, found))
            for path, found in folders.items()
            if found.kind != "run"
        }
        jobs: dict[str, Facts] = {path: {"kind": "study"} for path in _find_studies(folders)}
        jobs |= {path: facts for path, (_, facts) in self._cache.items() if facts}
        contents: dict[str, list[ScannedFolder]] = {
            path: [] for path in jobs if not _is_nested_in_job(path, jobs)
        }
        for path, found in folders.items():
            home = path
            while home and home not in contents:
                home = posixpath.dirname(home)
            if home in contents:
                contents[home].append(found)
        self.facts = {
            path: jobs[path] | _describe_changes(jobs[path], inside) for path, inside in contents.items()
        }

    def _read_job_metadata(self, path: str, found: ScannedFolder) -> Facts:
        """Return what a folder's own files say of its job; {} if they are another program's."""
        before, facts = self._cache.get(path, (None, {}))
        if found == before and facts.get("state") != "running":  # no file changes when a job is killed
            return facts
        facts = {}
        if found.kind in ("sweep", "regimes"):
            facts["kind"] = found.kind
        elif found.kind == "variants" and read_variants(self._scan, path):
            facts["kind"] = "sweep"
        elif OUTLINE in found.stamps:
            facts["kind"] = "study"
        with contextlib.suppress(ValueError, KeyError):
            if REPORT in found.stamps and MARK in (
                report := parse_json_object(self._scan.read(path, REPORT))
            ):
                facts |= {"kind": str(report["kind"]), "verdict": str(report["verdict"])}
        with contextlib.suppress(ValueError, OverflowError):
            if PROGRESS in found.stamps:
                facts |= _describe_progress(JobProgress.from_json(self._scan.read(path, PROGRESS)))
        return facts


def _find_studies(folders: Mapping[str, ScannedFolder]) -> list[str]:
    """Return the folders that hold mostly a study's runs, since earlier releases marked only the runs."""
    children = Counter(posixpath.dirname(path) for path in folders if path)
    marked = Counter(posixpath.dirname(path) for path, found in folders.items() if VARIANT in found.stamps)
    return [path for path, count in marked.items() if 2 * count > children[path]]


def _is_nested_in_job(path: str, jobs: Mapping[str, Facts]) -> bool:
    """Return whether a folder holds a study's tuning, or one variant of a sweep."""
    parent, name = posixpath.split(path)
    return bool(path) and parent in jobs and (name == "tuning" or jobs[parent]["kind"] == "sweep")


def _describe_progress(progress: JobProgress) -> Facts:
    return {
        "kind": progress.kind,
        "state": progress.current_state(),
        "ended": progress.ended,
        "share": progress.share,
        "summary": progress.summary(),
        "methods": progress.table(METHODS),
        "error": progress.error,
    }


def _describe_changes(job: Facts, folders: list[ScannedFolder]) -> Facts:
    stamps = sorted(stamp for found in folders for name, stamp in found.stamps.items() if name != PROGRESS)
    changed = max((found.changed for found in folders), default=0.0)
    # The progress counts too, since it is ahead of the scan, which also skips the runs of regimes.
    version = hash((job.get("state"), job.get("ended"), *stamps))
    return {"version": str(version), "changed": changed}
