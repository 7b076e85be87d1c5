"""The runs and nodes of a cluster for the web page, refreshed every few seconds within a time limit.

A run's state needs the end of its job's log, one request per job. So the logs of ended jobs are read once,
the others several at a time, and a run whose log has not arrived in time keeps its previous state.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass, replace
from typing import Any

from raysim._core.files.check_folder_names import command
from raysim._tools.submit import run_states
from raysim._tools.submit.dashboard_client import Cluster, Job
from raysim._tools.submit.run_states import ClusterRun

SHOWN = 200  # number of most recent runs to list
PATIENCE = 3.0  # seconds for reading logs per refresh
AT_ONCE = 8  # logs read in parallel
AGAIN = 50
"""Logs of running jobs to read per refresh: a cluster may have hundreds, and its head has other work."""
LONGEST = 4000  # characters of an error message to show


@dataclass(frozen=True)
class _LastKnownRun:
    """The last known state of a run.

    Args:
        run: the run's state.
        at: the time at which its log was requested.
        final: True if its state can no longer change.
    """

    run: ClusterRun
    at: float
    final: bool


class ClusterOverview:
    """The runs and nodes of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._seen: dict[str, _LastKnownRun] = {}
        self._threads = ThreadPoolExecutor(AT_ONCE)

    def look(self) -> dict[str, Any]:
        """Return the current state as JSON values.

        Returns:
            address, jobs (the latest of each run, newest first), waiting (number of waiting runs, listed or
            not), nodes. The state of a job whose log has not been read yet is "".

        Raises:
            ConfigError: the cluster cannot be reached, or rejects the request.
        """
        jobs = sorted(
            run_states.latest_job_per_run(self.cluster.jobs()),
            key=lambda job: job.start or math.inf,
            reverse=True,
        )
        relevant = jobs[:SHOWN] + [job for job in jobs[SHOWN:] if not job.over]
        self._read_logs(relevant)
        self._seen = {job.id: self._seen[job.id] for job in relevant if job.id in self._seen}
        return {
            "address": self.cluster.address,
            "jobs": [_overview_row(job, self._seen.get(job.id)) for job in jobs[:SHOWN]],
            "waiting": sum(seen.run.state == run_states.WAITING for seen in self._seen.values()),
            "nodes": [asdict(node) for node in self.cluster.nodes()],
        }

    def _read_logs(self, jobs: Iterable[Job]) -> None:
        """Read as many logs as time allows: first those of new or ended jobs, then the least recently read."""
        new, again = [], []
        for job in jobs:
            seen = self._seen.get(job.id)
            if seen is None or seen.run.job is None or seen.run.job.status != job.status:
                new.append(job)
            elif not seen.final:
                again.append(job)
        again.sort(key=lambda job: self._seen[job.id].at)
        reading = [self._threads.submit(self._read_log, job) for job in new + again[:AGAIN]]
        for answer in wait(reading, PATIENCE).done:
            answer.result()  # raises the error, if there was one
        for answer in reading:
            answer.cancel()  # reads in progress continue, and serve the next refresh

    def _read_log(self, job: Job) -> None:
        at, before = time.monotonic(), self._seen.get(job.id)
        run = run_states.run_from_job(self.cluster, job)
        final = job.over and (bool(run.facts) or job.node is None)
        if before and not run.facts:  # the log could not be read this time
            facts = before.run.facts
            run = replace(
                run, facts=facts, state=run_states.derive_run_state(job, facts), folder=before.run.folder
            )
        self._seen[job.id] = _LastKnownRun(run, at, final)


def _overview_row(job: Job, seen: _LastKnownRun | None) -> dict[str, Any]:
    run = seen.run if seen else ClusterRun(job.id, "", job.metadata.get("folder", ""), {}, job)
    facts = {"rounds": job.metadata.get("rounds")} | {k: v for k, v in run.facts.items() if v is not None}
    waits = str(facts.get("text") or "for Ray to start its driver").removeprefix("waiting ")
    return {
        "id": run.id,
        "state": run.state,
        **{name: _finite_number_or_none(facts.get(name)) for name in ("round", "rounds", "loss", "accuracy")},
        "since": job.end if job.over and job.end else job.start,
        "folder": run.folder,
        "waits": waits[:LONGEST] if run.state == run_states.WAITING else "",
        "error": run.error[:LONGEST],
        "resume": command("submit", "--resume", run.base) if run.state in run_states.RESUMABLE else "",
    }


def _finite_number_or_none(value: Any) -> float | None:
    """Return a finite number, or None for anything else that a log may hold."""
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        return None
    return number if math.isfinite(number) else None
