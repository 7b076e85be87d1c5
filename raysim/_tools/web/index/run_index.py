"""All runs below the served folder, kept in memory and updated while they run.

A thread scans the folder repeatedly. Every change gets the next number, so a browser that has seen the changes up to
some number is sent only later ones.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import threading
import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from raysim._tools.web.index import folder_scan
from raysim._tools.web.index.folder_scan import BEST, SWEEP, ScannedFolder, Stamp
from raysim._tools.web.index.job_list import JobList
from raysim._tools.web.index.run_entry import Config, RunTableEntry, flat_experiment_config, read_variants
from raysim._tools.web.index.run_names import distinct_names
from raysim._tools.web.index.seed_groups import SeedGroup, group_seeds
from raysim._tools.web.index.sweep_trials import SweepTrials

SHARE = 0.1  # fraction of the thread's time spent scanning
IDLE_SHARE = 0.025  # the same after a scan that found no change
NICENESS = 10  # niceness of the thread: answering browsers comes first
FINISH = 5.0  # seconds to wait for the thread to finish a scan
KEPT = 40_000_000
"""Maximum number of values in memory. The least recently requested curves are evicted and reread when needed."""


class RunIndex:
    """The runs below a folder, a path or a URL.

    Raises:
        ConfigError: there is no such folder, or it is a run's folder itself.
    """

    def __init__(self, root: Path | str) -> None:
        self.root, self.scan = root, folder_scan.open_folder_scanner(root)
        self.queued: Callable[[], dict[str, dict[str, Any]]] = dict
        """Queued runs: facts by path (see ``run_queue.py``)."""
        self.id = secrets.token_hex(4)
        """Identifies this index; change numbers from another index are invalid here."""
        self.number = 0
        self.looked, self.trouble = False, ""
        self.entries: dict[str, RunTableEntry] = {}
        self.groups: dict[str, SeedGroup] = {}
        self.gone: dict[str, int] = {}
        self.base: Config = {}
        """The first experiment that was found; others are sent as differences from it."""
        self.folders: dict[str, dict[str, Any]] = {}
        """Facts about sweeps by their path: their ranking and best.yaml, or their variants. Replaced, never changed."""
        self.jobs = JobList(self.scan)
        self._stamps: dict[str, dict[str, Any]] = {}
        self._trials: dict[str, SweepTrials] = {}
        self._compared = 0  # the last change that names and groups reflect
        self._requested: dict[str, float] = {}
        self._took = 0.0  # duration of the last scan in seconds
        self._lock, self._reading, self._end = threading.Lock(), threading.Lock(), threading.Event()

    # ---- queries ---

    def since(self, number: int, most: int) -> tuple[list[RunTableEntry | SeedGroup], list[str], int]:
        """Return the entries and groups changed after a number, paths removed since, and the number of the last change.

        Args:
            number: 0 for all entries.
            most: maximum number of entries, earliest changes first.
        """
        with self._lock:
            every = (*self.entries.values(), *self.groups.values())
            changed = sorted((each for each in every if each.number > number), key=lambda e: e.number)[:most]
            upto = changed[-1].number if len(changed) == most else self.number
            return changed, [path for path, n in self.gone.items() if number < n <= upto], upto

    def columns(self, path: str) -> RunTableEntry | None:
        """Return a run with its columns in memory, or None if there is no such run."""
        entry = self.entries.get(path)
        if entry is not None:
            self._requested[path] = time.monotonic()
            if entry.log.columns is None:
                with self._reading:
                    entry.restore(self.scan)
        return entry

    def curves(self, path: str, names: Collection[str]) -> tuple[int, int, Mapping[str, Any]] | None:
        """Return the version, number of rows and columns of a run or group. A group has only the named ones."""
        if group := self.groups.get(path):
            logs = [entry.log for run in group.drawn if (entry := self.columns(run.path))]
            curves = group.curves(logs, names)
            return (group.version, group.rows, curves) if curves else None
        log = (entry := self.columns(path)) and entry.log
        columns = log and log.columns  # read once: the index's thread may replace them
        return None if log is None or columns is None else (log.version, log.rows, columns)

    # ---- updates ---

    def start(self) -> None:
        """Scan repeatedly and follow running jobs, in threads, until ``close``."""
        self._threads = [
            threading.Thread(target=self._poll_folder_loop, name="raysim-index", daemon=True),
            threading.Thread(target=self._follow_jobs, name="raysim-progress", daemon=True),
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Stop scanning."""
        self._end.set()
        for thread in self._threads:
            thread.join(FINISH)  # Python aborts if it ends while Arrow reads in a thread

    def _follow_jobs(self) -> None:
        """Keep the progress current. While a study takes all cores, a scan with its low priority can take minutes."""
        while not self._end.wait(self.scan.pause):
            with contextlib.suppress(Exception):  # the scan reports storage that cannot be reached
                self.jobs.refresh_progress()

    def _poll_folder_loop(self) -> None:
        with contextlib.suppress(OSError, AttributeError):  # not all systems have priorities of threads
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), NICENESS)
        pause = 0.0
        while not self._end.wait(pause):
            before = self.number
            try:
                self.look()
                self.trouble = ""
            except Exception as error:  # storage may be reachable again later
                self.trouble = str(error)
            share = IDLE_SHARE if self.number == before else SHARE
            pause = max(self.scan.pause, self._took / share)

    def look(self) -> None:
        """Scan the folder once and read the changes: the jobs, then the status of runs, newest first, then metrics."""
        began = time.monotonic()
        folders = self.scan.find_folders()
        self._took = time.monotonic() - began
        self.jobs.update(folders)
        queued = {path: facts for path, facts in self.queued().items() if path not in folders}
        for path in [p for p, e in self.entries.items() if e.home not in folders and p not in queued]:
            self._remove_entry(path)
        for path in self.folders.keys() - folders.keys():
            self._stamps.pop(path, None)
        self.folders = {path: facts for path, facts in self.folders.items() if path in folders}
        changed = {path: f for path, f in folders.items() if self._stamps.get(path) != f.stamps}
        latest = sorted(changed, key=lambda path: -changed[path].changed)
        for read in (self._read, self._read_metrics):
            for path in latest:
                with self._reading:
                    self._read_safely(read, path, changed[path])
        for path, facts in queued.items():
            self._add_queued_run(path, facts)
        for entry in list(self.entries.values()):
            if entry.kind == "run" and entry.has_dead_process(self.root):
                entry.facts |= {"status": "lost", "message": "Its process has ended."}
                self._publish_entry(entry)
        if self.number != self._compared:
            self._update_names()
            self._update_groups()
            self._compared = self.number
        self._free_memory()
        self.looked = True

    def _update_names(self) -> None:
        for path, name in distinct_names(self.entries.values()).items():
            entry = self.entries[path]
            distinct = "" if name == entry.name else name
            if distinct != entry.distinct_name:
                entry.distinct_name = distinct
                self._publish_entry(entry)

    def _update_groups(self) -> None:
        found = group_seeds(self.entries.values())
        for path in self.groups.keys() - found.keys():
            with self._lock:
                self.number += 1
                self.gone[path] = self.number
                del self.groups[path]
        for path, runs in found.items():
            if path not in self.groups or self.groups[path].run_numbers != [run.number for run in runs]:
                group = SeedGroup(path, runs)
                with self._lock:
                    self.number += 1
                    group.number, self.groups[path] = self.number, group
                    self.gone.pop(path, None)

    def _read_safely(
        self, read: Callable[[str, ScannedFolder], None], path: str, found: ScannedFolder
    ) -> None:
        """Read a run. An error is shown on that run's row and does not affect the others."""
        try:
            read(path, found)
        except Exception as error:
            self._stamps[path] = found.stamps  # try again when the files change
            entry = self.entries.get(path) or RunTableEntry(path)
            entry.facts = {
                "status": "damaged",
                "message": f"It cannot be read: {type(error).__name__}: {error}",
            }
            self._publish_entry(entry)

    def _read(self, path: str, found: ScannedFolder) -> None:
        if found.kind == "variants":
            self.folders = self.folders | {path: read_variants(self.scan, path)}
        if found.kind in ("sweep", "variants", "job"):
            return
        entry = self.entries.get(path)
        if entry is None or entry.kind != found.kind:
            entry = RunTableEntry(path, found.kind)
        entry.changed = found.changed or (time.time() if self.looked else 0.0)  # storage may not report times
        if found.kind == "regimes":
            entry.facts = {"status": "finished"}
        elif not entry.read_status(self.scan, found):
            return
        self._publish_entry(entry)

    def _read_metrics(self, path: str, found: ScannedFolder) -> None:
        before, self._stamps[path] = self._stamps.get(path, {}), found.stamps
        if found.kind == "sweep" and any(before.get(n) != found.stamps.get(n) for n in (*SWEEP, BEST)):
            self._read_trials(path, found, before)
        entry = self.entries.get(path)
        if entry is None or found.kind != "run":
            return
        was, now = (stamps.get("metrics.jsonl", (0, 0, 0)) for stamps in (before, found.stamps))
        if was != now or entry.written not in (None, entry.log.rows):
            same = was[0] in (0, now[0]) and now[1] >= entry.log.bytes
            entry.read_metrics(self.scan, now[1], same)
            self._publish_entry(entry)

    def _read_trials(self, path: str, found: ScannedFolder, before: Mapping[str, Stamp]) -> None:
        """Read new trials of a sweep, or all of them if the sweep was started again or changed."""
        number, size, _ = found.stamps["trials.jsonl"]
        trials = self._trials.get(path)
        is_new_file = "trials.jsonl" in before and before["trials.jsonl"][0] != number
        is_changed = "sweep.yaml" in before and before["sweep.yaml"] != found.stamps["sweep.yaml"]
        if trials is None or size < trials.bytes or is_new_file or is_changed:
            for old in [p for p, e in self.entries.items() if e.kind == "trial" and e.home == path]:
                self._remove_entry(old)
            self._stamps[path] = found.stamps
            trials = self._trials[path] = SweepTrials(self.scan, path)
        for entry in trials.read_on():
            entry.changed = found.changed
            self._publish_entry(entry)
        best = self.scan.read(path, BEST).decode(errors="replace")
        self.folders = self.folders | {path: trials.rank_trials() | {"best": best}}

    def _add_queued_run(self, path: str, facts: dict[str, Any]) -> None:
        entry = self.entries.get(path) or RunTableEntry(path, "queued")
        shown = {"status": facts["status"], "message": facts.get("error")}
        if entry.facts != shown:
            entry.facts, entry.changed = shown, facts["since"]
            entry.set_config(entry.config or flat_experiment_config(facts["text"]))
            self._publish_entry(entry)

    def _publish_entry(self, entry: RunTableEntry) -> None:
        with self._lock:
            self.number += 1
            entry.number = self.number
            self.entries[entry.path] = entry
            self.gone.pop(entry.path, None)
            self.base = self.base or entry.config

    def _remove_entry(self, path: str) -> None:
        with self._lock:
            self.number += 1
            self.gone[path] = self.number
            home = self.entries.pop(path).home
            self._stamps.pop(home, None)
            self._trials.pop(home, None)

    def _free_memory(self) -> None:
        logs = {path: e.log for path, e in self.entries.items() if e.kind == "run" and e.log.columns}
        kept = sum(log.rows * len(log.columns or {}) for log in logs.values())
        for path in sorted(logs, key=lambda path: self._requested.get(path, 0.0)):
            if kept <= KEPT:
                return
            kept -= logs[path].rows * len(logs[path].columns or {})
            logs[path].forget()
