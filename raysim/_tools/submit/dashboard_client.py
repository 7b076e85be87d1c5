"""A Ray cluster as seen from a laptop: its jobs, their logs and its nodes, all through the dashboard's HTTP port."""

from __future__ import annotations

import asyncio
import json
import logging
import re
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

from raysim._core.plugin import ConfigError
from raysim._tools.submit import dashboard_connection

LONG = 120.0  # seconds to wait for a response
PAUSE = 1.0  # seconds before the first reconnection
PATIENCE = 5  # consecutive failed reconnections before giving up on a log
LATEST_GONE = 20  # number of most recent dead nodes to report; Ray remembers a thousand

_TALKATIVE = (
    "ray.dashboard.modules.dashboard_sdk",
    "ray.dashboard.modules.job.sdk",
    "ray._private.runtime_env.packaging",
)
_NO_AGENT = (
    " The head's dashboard agent starts a few seconds after the head. If it never does, another program uses its port, "
    "for example a second Ray on that machine (see dashboard_agent.log). Choose another port with "
    "`ray start --dashboard-agent-listen-port`."
)
_USED = re.compile(r"(\S+)/\S+ (CPU|GPU)(?: \((\S+) used of (\S+) reserved in placement groups\))?")


@dataclass(frozen=True)
class Job:
    """A Ray job.

    Args:
        id: submission id.
        status: PENDING, RUNNING, STOPPED, SUCCEEDED or FAILED.
        message: Ray's description of the status.
        error: Ray's error type, or None.
        code: exit code of the job's command; None while it runs or if unknown.
        start: start time in seconds since 1970.
        end: end time in seconds since 1970, None while it runs.
        metadata: metadata given on submission.
        node: id of the node on which the command runs.
    """

    id: str
    status: str
    message: str = ""
    error: str | None = None
    code: int | None = None
    start: float | None = None
    end: float | None = None
    metadata: dict[str, str] = field(default_factory=dict)
    node: str | None = None

    @property
    def over(self) -> bool:
        """True if the job has ended."""
        return self.status in ("STOPPED", "SUCCEEDED", "FAILED")


@dataclass(frozen=True)
class ClusterNode:
    """A machine of a cluster.

    Args:
        name: host name.
        alive: False if the node has left the cluster.
        cpus: CPUs that Ray can assign.
        cpus_used: CPUs in use or reserved; None if unknown.
        gpus: GPUs that Ray can assign.
        gpus_used: GPUs in use or reserved; None if unknown.
        memory: bytes; None if the node has not reported yet.
        memory_used: bytes in use by any program.
        gpu_names: model of each GPU.
    """

    name: str
    alive: bool
    cpus: float
    cpus_used: float | None
    gpus: float
    gpus_used: float | None
    memory: float | None
    memory_used: float | None
    gpu_names: tuple[str, ...]


class Cluster:
    """A Ray cluster, reached through its dashboard.

    Args:
        address: URL of the dashboard; None reads it from the environment.

    Raises:
        ConfigError: the cluster cannot be reached.
    """

    def __init__(self, address: str | None = None) -> None:
        self.address = dashboard_connection.resolve_dashboard_url(address)
        bearer = dashboard_connection.headers(self.address)
        with dashboard_connection.hide_ray_address_variables(), self._translate_ray_errors("list its jobs"):
            self._ray = _create_job_client(self.address, bearer)

    def jobs(self) -> list[Job]:
        """Return all jobs submitted by raysim, oldest first."""
        with self._translate_ray_errors("list its jobs"):
            jobs = [_job_from_details(details) for details in self._ray.list_jobs() if details.submission_id]
        return sorted((job for job in jobs if "raysim" in job.metadata), key=lambda job: job.start or 0.0)

    def job(self, id: str) -> Job | None:
        """Return the job with this id, or None."""
        if not id.strip("."):  # "." and ".." would change the URL's path
            return None
        with self._translate_ray_errors(f"show {id}"):
            known = quote(id, safe="")
            answer = self._ray._do_request("GET", f"/api/jobs/{known}")
            return None if answer.status_code == 404 else _job_from_details(self._ray.get_job_info(known))

    def submit(self, id: str, entrypoint: str, runtime_env: dict[str, Any], metadata: dict[str, str]) -> bool:
        """Submit a job. Return False if a job with this id exists.

        Raises:
            ConfigError: the cluster rejects the job.
        """
        with self._translate_ray_errors("accept the job"):
            try:
                self._ray.submit_job(
                    entrypoint=entrypoint, submission_id=id, runtime_env=runtime_env, metadata=metadata
                )
            except RuntimeError:  # Ray uses one error type for everything
                if self.job(id) is None:
                    raise
                return False
        return True

    def stop(self, id: str) -> None:
        """Ask a job to end."""
        with self._translate_ray_errors(f"stop {id}"):
            self._ray.stop_job(quote(id, safe=""))

    def log(self, job: Job, lines: int = -1) -> str:
        """Return the last ``lines`` lines of a job's log (-1: all of them), or "" if there is no log."""
        if job.node is None:
            return ""
        query = {"node_id": job.node, "filename": f"job-driver-{job.id}.log", "lines": lines, "timeout": 60}
        with self._translate_ray_errors("show its logs"):
            answer = self._ray._do_request("GET", "/api/v0/logs/file", params=query)
        return answer.content.decode(errors="replace") if answer.status_code == 200 else ""

    def follow(self, id: str, tell: Callable[[str], None]) -> None:
        """Stream a job's log until the job ends.

        A lost connection is restored and continues where it stopped.

        Args:
            id: id of the job.
            tell: called with each chunk of text.

        Raises:
            ConfigError: the connection is lost repeatedly.
        """
        from aiohttp import ClientError

        seen, lost = 0, 0
        while True:
            try:
                for text in _tail_job_log(self._ray, id, seen):
                    seen, lost = seen + len(text), 0
                    tell(text)
            except (RuntimeError, OSError, ClientError) as error:
                lost += 1
                if lost > PATIENCE:
                    raise ConfigError(
                        f"Lost the connection to {self.address}: {dashboard_connection.reason(error)}. The run "
                        f"may still be running: raysim logs {id} --follow"
                    ) from None
                time.sleep(lost * PAUSE)
                continue
            return

    def download(self, node: str, name: str, file: Path) -> None:
        """Download a file from the log folder of a node.

        Args:
            node: id of the node.
            name: name of the file in that folder.
            file: local file to write.

        Raises:
            ConfigError: the file does not exist.
        """
        query = {"node_id": node, "filename": name, "lines": -1, "timeout": 3600}
        with (
            self._translate_ray_errors(f"send {name}"),
            self._ray._do_request("GET", "/api/v0/logs/file", params=query, stream=True) as answer,
        ):
            if answer.status_code != 200:
                raise ConfigError(f"The cluster did not send {name}: {answer.text[:300]}")
            with open(file, "wb") as to:
                for chunk in answer.iter_content(1 << 20):
                    to.write(chunk)

    def nodes(self) -> list[ClusterNode]:
        """Return the cluster's nodes; see ``parse_dashboard_nodes``."""
        with self._translate_ray_errors("list its nodes"):
            answer = self._ray._do_request("GET", "/nodes", params={"view": "summary"})
        return parse_dashboard_nodes(answer.text)

    @contextmanager
    def _translate_ray_errors(self, action: str) -> Iterator[None]:
        """Turn errors of Ray's client into a ``ConfigError`` with advice."""
        from ray.exceptions import AuthenticationError
        from requests import RequestException

        try:
            yield
        except (RequestException, ConnectionError) as error:
            raise ConfigError(
                f"Lost the connection to {self.address} ({dashboard_connection.reason(error)}). Runs continue "
                "without it. Check that the cluster and the tunnel to it are up, then repeat the command."
            ) from None
        except (RuntimeError, AuthenticationError) as error:
            message = " ".join(str(error).split()).rstrip(".")
            advice = _NO_AGENT if "No available agent" in message else ""
            raise ConfigError(f"The cluster at {self.address} did not {action}: {message}.{advice}") from None


def _create_job_client(address: str, bearer: dict[str, str]) -> Any:
    """Ray's client with timeouts, and with exactly the given token.

    On its own it would send any token it finds to a dashboard that needs none, or fail if it finds none.
    """
    from ray.job_submission import JobSubmissionClient

    from raysim._actors.cluster import ray_internals

    for name in _TALKATIVE:  # after the import, in which Ray sets its own levels
        logging.getLogger(name).setLevel(logging.WARNING)

    request = ray_internals.job_request

    class Client(JobSubmissionClient):
        def _do_request(self, *arguments: Any, **options: Any) -> Any:
            return request(self, *arguments, **({"timeout": (dashboard_connection.TIMES[0], LONG)} | options))

    client = Client(address, headers=bearer or {"Authorization": ""})
    client._headers = dict(bearer)
    return client


def _job_from_details(details: Any) -> Job:
    seconds = lambda ms: None if not ms else ms / 1000
    return Job(
        id=details.submission_id,
        status=str(getattr(details.status, "value", details.status)),
        message=details.message or "",
        error=details.error_type,
        code=details.driver_exit_code,
        start=seconds(details.start_time),
        end=seconds(details.end_time),
        metadata=dict(details.metadata or {}),
        node=details.driver_node_id,
    )


def _tail_job_log(ray: Any, id: str, skip: int) -> Iterator[str]:
    """Yield a job's log as it grows, without the first ``skip`` characters.

    Ray's client offers this to asyncio only.
    """
    loop, log = asyncio.new_event_loop(), ray.tail_job_logs(id)
    try:
        while True:
            try:
                with warnings.catch_warnings():
                    warnings.simplefilter("ignore", DeprecationWarning)  # from Ray's use of aiohttp
                    text = loop.run_until_complete(anext(log))
            except StopAsyncIteration:
                return
            fresh, skip = text[skip:], max(0, skip - len(text))
            if fresh:
                yield fresh
    finally:
        # After Ctrl-C a task is left over, and the log cannot be closed before it ends.
        for task in asyncio.all_tasks(loop):
            task.cancel()
            loop.run_until_complete(asyncio.wait([task]))
        loop.run_until_complete(log.aclose())
        loop.close()


def parse_dashboard_nodes(text: str) -> list[ClusterNode]:
    """Return the nodes in the dashboard's answer: live ones by name, then the latest dead ones.

    ``/nodes?view=summary`` is the only endpoint with both totals and usage, whichever autoscaler the cluster has. Usage
    comes as text, "1.6/8.0 CPU (0.3 used of 1.0 reserved in placement groups)"; its first number leaves out what is
    reserved but idle. No other run can use those resources either, so they count as used here.

    Raises:
        ConfigError: the text is not a valid response.
    """
    try:
        data = json.loads(text)["data"]
        used = data.get("nodeLogicalResources") or {}
        facts = sorted(data["summary"], key=lambda node: -int(node["raylet"].get("endTimeMs") or 0))
        nodes = [_parse_node(node, used.get(node["raylet"]["nodeId"])) for node in facts]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise ConfigError(
            f"The dashboard does not describe the cluster's nodes as Ray 2.55 does: {' '.join(text.split())[:300]}"
        ) from None
    alive = sorted((node for node in nodes if node.alive), key=lambda node: node.name)
    return alive + [node for node in nodes if not node.alive][:LATEST_GONE]


def _parse_node(facts: dict[str, Any], usage: str | None) -> ClusterNode:
    raylet = facts["raylet"]
    total, alive = raylet.get("resourcesTotal") or {}, raylet["state"] == "ALIVE"
    used = _parse_resource_usage(usage) if alive else {}
    memory = facts.get("mem") or (None, None, None, None)  # total, available, percent, used
    cpus, gpus = total.get("CPU", 0.0), total.get("GPU", 0.0)
    # All of the host's, including those Ray does not use.
    names = [gpu["name"] for gpu in facts.get("gpus") or []]
    return ClusterNode(
        name=raylet.get("nodeManagerHostname") or raylet["nodeManagerAddress"],
        alive=alive,
        cpus=cpus,
        cpus_used=used.get("CPU", None if cpus else 0.0),
        gpus=gpus,
        gpus_used=used.get("GPU", None if gpus else 0.0),
        memory=memory[0],
        memory_used=memory[3],
        gpu_names=tuple(names[: int(gpus)]),
    )


def _parse_resource_usage(usage: str | None) -> dict[str, float]:
    by_resource = {}
    for line in (usage or "").splitlines():
        if match := _USED.fullmatch(line):
            used, kind, in_groups, reserved = match.groups()
            idle = float(reserved) - float(in_groups) if reserved else 0.0
            by_resource[kind] = round(float(used) + idle, 4)
    return by_resource
