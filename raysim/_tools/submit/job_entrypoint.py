"""The program that the cluster runs for ``raysim submit``.

It joins the cluster, queues (``_actors/cluster/reservations.py``), and reserves everything the run needs in one
placement group, so that ten jobs cannot each hold a part and wait for the rest. Then it runs or resumes the
experiment, which finds the group by its name (``reservations.GROUP``). Its log consists of JSON lines; each holds
everything known so far, so the last one is enough for ``raysim status``.
Sweeps and probes reserve their own resources as they go (``tuning_jobs.py``).

A hundred jobs may be waiting, and a process with torch takes 300 MB, three times as much as one without. So until its
turn a job imports only modules that do not need torch.

Exit codes are those of ``raysim run``: 0 finished, 1 failed, 2 rejected, 3 diverged, 130 stopped.
"""

from __future__ import annotations

import json
import logging
import os
import re
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from raysim._coordinator.listeners import log_lines
from raysim._core.common.ownership import is_built_in
from raysim._core.files.check_folder_names import command
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._experiment.config.dotted_paths import override
from raysim._experiment.config.yaml_text import read_yaml
from raysim._report.events import Evaluated, Event, Resumed, RoundDone, Saved, Warned
from raysim._tools.submit import detect_job_type
from raysim._tools.submit.upload import REQUEST

CODES = {"finished": 0, "failed": 1, "diverged": 3, "stopped": 130}
REFUSED, FAILED = 2, 1
EXPLAINED = {"ConfigError": REFUSED, "DataError": REFUSED, "CheckpointError": REFUSED}
EXPLAINED |= {"ClientError": FAILED, "HostLost": FAILED}
"""Exit codes of errors whose message needs no traceback; by name, because some of their modules import torch."""

# Seconds between log lines about rounds or checkpoints, since there may be thousands of short rounds.
PAUSE = 1.0
TRACE = 20  # last lines of a traceback to log


class Log:
    """Writes the job's log lines.

    Args:
        run: the run's id.
        facts: fields included in every line.
    """

    def __init__(self, run: str, **facts: Any) -> None:
        self.run, self.facts = run, facts
        self._warnings: set[str] = set()
        self._due: dict[str, float] = {}

    def __call__(self, event: str, **facts: Any) -> None:
        """Write a line with the event, the accumulated fields, and extra fields for this line only."""
        sys.stdout.write(log_lines.line(self.run, {**self.facts, **facts, "kind": event}) + "\n")
        sys.stdout.flush()

    def watch(self, event: Event) -> None:
        """Log an event of the run."""
        facts = event.facts()
        if isinstance(event, Warned):
            if event.text in self._warnings:
                return
            self._warnings.add(event.text)
        if isinstance(event, (Saved, Resumed)):
            self.facts["checkpoint"] = event.round
        if isinstance(event, (Evaluated, RoundDone, Saved)):
            self.facts |= facts
            if not isinstance(event, Evaluated) and time.monotonic() >= self._due.get(event.kind, 0.0):
                self._due[event.kind] = time.monotonic() + PAUSE
                self(event.kind)
            return
        self.facts |= {k: v for k, v in facts.items() if k in ("round", "rounds")}
        self(event.kind, **facts)


def main() -> int:
    """Run the request in the working folder. Return the exit code."""
    request = json.loads(Path(REQUEST).read_text(encoding="utf-8"))
    folder = request["folder"]
    folder = folder if "://" in folder else str(Path(folder).expanduser())
    log = Log(request["id"], folder=folder, rounds=request.get("rounds"))
    try:
        placement = checked_placement(request, folder)
        _connect_to_cluster(log)
        text = experiment_text(request, folder)
        kind = detect_job_type.job_type_of_config(read_yaml(text) or {})
        if kind is not detect_job_type.RUN:
            log.facts["work"] = kind.word
            log("starting")
            from raysim._tools.submit import tuning_jobs

            return CODES[tuning_jobs.run(text, request["overrides"], folder, log)]
        _reserve_resources(placement, folder, log)
        log("starting")
        return CODES[run_experiment(request, folder, log)]
    except KeyboardInterrupt:
        log("ended", status="stopped", text="stopped before it started")
        return CODES["stopped"]
    except Exception as error:
        return report_failure(error, log)


def checked_placement(request: dict[str, Any], folder: str) -> Placement:
    """Return the experiment's placement, after checking that the run can write to its folder.

    Raises:
        ConfigError: a new run would overwrite another one, or there is no run to resume.
    """
    from raysim._experiment.storage import file_io

    existing = detect_job_type.job_type_of_folder(file_io.list_folder(folder))
    if existing is not None and not request["resume"]:
        raise ConfigError(
            f"{folder} already holds a {existing.word}, from another cluster. Resume it with "
            f"{command('submit', '--resume', folder)}, or start a new one with --again --storage ELSEWHERE."
        )
    tree = read_yaml(experiment_text(request, folder))
    tree = tree if isinstance(tree, dict) else {}
    override(tree, [o for o in request["overrides"] if o.partition("=")[0].strip().startswith("placement")])
    fields = tree.get("placement") or {}
    _require_writable(folder)
    try:
        return Placement(**fields)
    except TypeError as error:  # an unknown field, or not a mapping
        raise ConfigError(f"placement: {error}. See its fields with: raysim describe Placement") from None


def _require_writable(folder: str) -> None:
    from raysim._experiment.storage import file_io

    if file_io.is_url(folder):
        file_io.Storage(folder).check()
        return
    try:
        Path(folder).mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder):
            return
    except OSError as error:
        raise ConfigError(
            f"The run's folder {folder} cannot be written on {os.uname().nodename}: {error.strerror or error}. "
            "Free some disk space and continue with: raysim submit --resume ID; or use --again --storage "
            "ELSEWHERE."
        ) from None


def experiment_text(request: dict[str, Any], folder: str) -> str:
    """Return the experiment: the one in the run's folder when resuming, else the uploaded one."""
    from raysim._experiment.storage import file_io

    begun = detect_job_type.job_type_of_folder(file_io.list_folder(folder)) if request["resume"] else None
    kinds = [begun] if begun else detect_job_type.KINDS if request["resume"] else []
    text = next(filter(None, (file_io.text(folder, kind.file) for kind in kinds)), None)
    if text is None:
        try:
            text = Path("experiment.yaml").read_text(encoding="utf-8")
        except OSError:
            raise ConfigError(f"{folder} is not a run's folder: it has no experiment.yaml.") from None
    return text


def _connect_to_cluster(log: Log) -> None:
    """Join the cluster.

    From then on the first SIGTERM acts like Ctrl-C: the run stops after its round, with a checkpoint.
    """
    import ray

    def once(*_: Any) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        log("stopping", text="after the current round, with a checkpoint")
        signal.raise_signal(signal.SIGINT)

    ray.init(address="auto", log_to_driver=False, logging_level=logging.ERROR)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})  # Ray blocks it in processes of its workers
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, once)


def _reserve_resources(placement: Placement, folder: str, log: Log) -> None:
    """Reserve everything the run needs, however long other work takes.

    Raises:
        ConfigError: the cluster can never provide it, or its machines do not start.
    """
    from raysim._actors.cluster import placement_groups
    from raysim._experiment.storage import file_io

    log("waiting", text="waiting for the cluster's resources")
    tell = lambda text: log("waiting", text=text)
    if placement.actors:
        placement_groups.reserve(placement, tell)
    else:
        placement_groups.reserve_single_process(placement, file_io.normalise_path_or_url(folder), tell)


def run_experiment(request: dict[str, Any], folder: str, log: Log) -> str:
    """Run or resume the experiment. Return its final status."""
    from raysim._coordinator import launch
    from raysim._experiment.simulation import Simulation
    from raysim._experiment.storage import file_io

    overrides = request["overrides"]
    if request["resume"] and file_io.text(folder, "experiment.yaml") is not None:
        return launch.resume(folder, overrides=overrides, watch=log.watch).status
    simulation = Simulation.from_yaml(experiment_text(request, folder), overrides)
    return launch.drive(simulation, folder, watch=log.watch).status


def exit_code(error: Exception) -> int | None:
    """Return the exit code of an error whose message needs no traceback; None for other errors.

    Errors of other packages may have the same names, such as pandas' DataError.
    """
    names = (cls.__name__ for cls in type(error).__mro__ if is_built_in(cls))
    return next((EXPLAINED[name] for name in names if name in EXPLAINED), None)


def report_failure(error: Exception, log: Log) -> int:
    """Log an error, with a traceback if its message is not enough. Return the exit code."""
    from raysim._core.user_code.user_error_tracebacks import short_traceback

    name, code = type(error).__name__, exit_code(error)
    lines = short_traceback(error).splitlines()[-TRACE:] if code is None else []
    log(
        "failed",
        error=name,
        text=_rewrite_job_paths(str(error)) or name,
        **({"traceback": "\n".join(lines)} if lines else {}),
    )
    return FAILED if code is None else code


def _rewrite_job_paths(text: str) -> str:
    """Replace paths in the job's working folder, which mean nothing to the user, and say how to upload files."""
    plain = re.sub(rf"{re.escape(str(Path.cwd()))}/|/\S*/_ray_pkg_\w+/", "", text)  # here, and on any node
    if plain == text:
        return text
    return (
        f"{plain} On a cluster, relative paths refer to the uploaded folder: raysim submit --code FOLDER. Put "
        "data that is too large for that where every node can read it."
    )


if __name__ == "__main__":
    sys.exit(main())
