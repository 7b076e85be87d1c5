"""The state of a run, from Ray's status of its job, the last line of the job's log, and run.json.

| Ray's job                      | the job's last line, or exit code         | run.json       | state      |
| ------------------------------ | ----------------------------------------- | -------------- | ---------- |
| PENDING                        |                                           |                | WAITING    |
| RUNNING                        | none yet, or "waiting"                    |                | WAITING    |
| RUNNING                        | any other                                 |                | RUNNING    |
| SUCCEEDED                      |                                           |                | FINISHED   |
| any that has ended             | "ended": finished (stopped too late)      |                | FINISHED   |
| any that has ended             | "ended": diverged, or exit code 3         |                | DIVERGED   |
| STOPPED                        | any other                                 |                | STOPPED    |
| FAILED                         | "ended": stopped, or exit code 130        |                | STOPPED    |
| FAILED                         | "failed", or exit code 1 or 2             |                | FAILED     |
| FAILED, no runtime environment |                                           |                | FAILED     |
| FAILED                         | any other: killed, or its node lost       |                | LOST       |
| none on this cluster           |                                           | running        | LOST       |
| none on this cluster           |                                           | finished, ...  | the same   |

LOST and STOPPED runs can be resumed with ``raysim submit --resume``, and FAILED ones once the cause is fixed.
The rows with run.json are for runs in storage that the laptop can read.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._tools.submit import log_reader
from raysim._tools.submit.dashboard_client import Cluster, Job

WAITING, RUNNING, FINISHED = "WAITING", "RUNNING", "FINISHED"
DIVERGED, STOPPED, FAILED, LOST = "DIVERGED", "STOPPED", "FAILED", "LOST"

RESUMABLE = (STOPPED, FAILED, LOST)
CODES = {FINISHED: 0, DIVERGED: 3, STOPPED: 130, FAILED: 1, LOST: 1}
"""Exit codes of a command that follows a run to its end, the same as those of ``raysim run``."""

TAILS = (5, 500)
"""Numbers of log lines to try reading: after a node is lost, Ray appends many lines to the job's last one."""

KEPT = ("round", "rounds", "checkpoint", "loss", "accuracy")
"""Fields of an attempt that stay valid until the next attempt has started."""

_NOT_STARTED = (
    "RUNTIME_ENV_SETUP_FAILURE",
    "JOB_SUPERVISOR_ACTOR_START_TIMEOUT",
    "JOB_SUPERVISOR_ACTOR_UNSCHEDULABLE",
)


@dataclass(frozen=True)
class ClusterRun:
    """A run as shown by `raysim runs` and `raysim status`.

    Args:
        id: id of its latest job.
        state: see the table above.
        folder: the run's folder.
        facts: the job's last line, or run.json.
        job: the job, None if this cluster has none.
    """

    id: str
    state: str
    folder: str
    facts: dict[str, Any] = field(default_factory=dict)
    job: Job | None = None

    @property
    def base(self) -> str:
        """The run's id without the number of the attempt."""
        return strip_attempt_suffix(self.id)

    @property
    def rounds(self) -> str:
        """Completed and total rounds, such as "3/9"; for a sweep, "3/9 runs"."""
        if "progress" in self.facts:
            return str(self.facts["progress"])
        done, of = self.facts.get("round"), self.facts.get("rounds")
        if of is None and self.job:
            of = self.job.metadata.get("rounds")
        return "" if of is None else f"{done or 0}/{of}"

    @property
    def error(self) -> str:
        """The reason why the run failed or was lost; "" otherwise."""
        if self.state not in (FAILED, LOST):
            return ""
        if self.facts.get("event") == "failed":
            parts = (str(self.facts.get(part) or "").rstrip() for part in ("text", "traceback"))
            return "\n".join(filter(None, parts))
        if self.state == LOST:
            return self.lost_message
        return self.job.message if self.job else self.facts.get("error", "")

    @property
    def lost_message(self) -> str:
        """Return a message that describes a lost run."""
        if self.job is None:
            work = self.facts.get("work")
            begun = f"The {work} has not ended" if work else "run.json says the run is in progress"
            return (
                f"{begun}. Check with raysim runs whether another cluster is "
                "running it: resuming it here would take it from its current driver."
            )
        code = self.job.code
        if code is not None and (code < 0 or code > 128):
            return f"Its driver was killed by signal {-code if code < 0 else code - 128}."
        last = (self.job.message or "Its driver is gone.").strip().splitlines()
        return last[0]


def derive_run_state(job: Job, facts: dict[str, Any]) -> str:
    """Return a run's state from its job and the job's last line."""
    event = facts.get("event")
    if not job.over:
        return RUNNING if job.status == "RUNNING" and event not in (None, "waiting") else WAITING
    if job.status == "SUCCEEDED":
        return FINISHED
    ended = facts.get("status") if event == "ended" else None
    if ended == "finished":
        return FINISHED
    if ended == "diverged" or job.code == 3:
        return DIVERGED
    if job.status == "STOPPED" or ended == "stopped" or job.code == 130:
        return STOPPED
    return FAILED if event == "failed" or job.code in (1, 2) or job.error in _NOT_STARTED else LOST


def run_from_job(cluster: Cluster, job: Job) -> ClusterRun:
    """Return a run from its job and the end of the job's log."""
    facts = next(
        (last_line for tail in TAILS if (last_line := log_reader.last_log_line(cluster.log(job, tail)))), {}
    )
    return ClusterRun(
        job.id,
        derive_run_state(job, facts),
        facts.get("folder") or job.metadata.get("folder", ""),
        facts,
        job,
    )


def find(cluster: Cluster, id: str) -> ClusterRun:
    """Return a run in its latest attempt, or in the attempt that the id names (ID.1, ID.2).

    An attempt that has not completed a round is shown with the progress of the one before.

    Raises:
        ConfigError: the cluster has no such run.
    """
    tries = jobs_of_run(cluster.jobs(), strip_attempt_suffix(id))
    if strip_attempt_suffix(id) != id:
        tries = [job for job in tries if attempt_number(job.id) <= attempt_number(id)]
    if not tries or (strip_attempt_suffix(id) != id and attempt_number(tries[-1].id) != attempt_number(id)):
        raise ConfigError(
            f"The cluster at {cluster.address} has no run {id}. List its runs with: raysim runs"
        )
    run = run_from_job(cluster, tries[-1])
    for job in reversed(tries[:-1]):
        if run.facts.get("round") is not None:
            break
        before = run_from_job(cluster, job).facts
        known = {key: value for key, value in run.facts.items() if value is not None}
        run = replace(run, facts={k: before[k] for k in KEPT if before.get(k) is not None} | known)
    return run


def run_from_status(folder: str, status: dict[str, Any]) -> ClusterRun:
    """Return a run that has no job on this cluster, from its run.json."""
    states = {"finished": FINISHED, "diverged": DIVERGED, "stopped": STOPPED, "failed": FAILED}
    return ClusterRun(folder, states.get(status.get("status", ""), LOST), folder, status)


# ---- attempts: a run's first job has its id, later ones ID.2, ID.3, ... ---


def strip_attempt_suffix(id: str) -> str:
    """Return a job's id without the number of the attempt."""
    base, dot, number = id.rpartition(".")
    return base if dot and number.isdigit() else id


def attempt_number(id: str) -> int:
    """Return the number of a job's attempt, from 1."""
    return 1 if strip_attempt_suffix(id) == id else int(id.rpartition(".")[2])


def jobs_of_run(jobs: Iterable[Job], base: str) -> list[Job]:
    """Return all jobs of a run, the latest last."""
    return sorted(
        (job for job in jobs if strip_attempt_suffix(job.id) == base), key=lambda job: attempt_number(job.id)
    )


def latest_job_per_run(jobs: Sequence[Job]) -> list[Job]:
    """Return the latest job of each run, in the order of ``jobs``."""
    last: dict[str, Job] = {}
    for job in jobs:
        before = last.setdefault(strip_attempt_suffix(job.id), job)
        if attempt_number(job.id) > attempt_number(before.id):
            last[strip_attempt_suffix(job.id)] = job
    return [job for job in jobs if last[strip_attempt_suffix(job.id)] is job]
