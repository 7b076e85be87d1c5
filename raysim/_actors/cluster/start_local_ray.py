"""Start a Ray for this process alone: with the cores and GPUs that it may use, and silent beyond this machine."""

from __future__ import annotations

import atexit
import functools
import importlib.util
import logging
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import warnings
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import ray

from raysim._actors.cluster import ray_internals
from raysim._clients.hardware import memory_estimate
from raysim._coordinator.listeners.events import BATCH_SIGNALS
from raysim._core.files.fsspec_storage import reason
from raysim._core.machine.child_sigterm_reset import ignore_signal, reset_sigterm_after_fork
from raysim._core.machine.usable_cores import cores
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning

DIRECT = "RAY_max_direct_call_object_size"
"""Ray's limit in bytes for arguments and results that travel with a call. With a model of 200 KB a call takes half the
time that way as through the object store, so a Ray started here gets 1 MB instead of 100 KB."""

LONGEST_TMPDIR = 35
"""Bytes. The path of a socket may have 103 on macOS and 107 on Linux, and Ray adds up to 68."""

ATTEMPTS = 3
"""Ray gives its processes a fixed time to start, which a busy machine or a slow disk can exceed."""

PATIENT = {"RAY_agent_register_timeout_ms": "300000", "RAY_worker_register_timeout_seconds": "300"}
"""Ray's limits for the start of its agents and workers, after an attempt has failed."""

AGENT_PORTS = ("metrics_agent_port", "metrics_export_port", "runtime_env_agent_port")

_started: list[str] = []


def start(cpus: int = 1, imports: Sequence[str] = ()) -> None:
    """Start Ray and join it.

    Args:
        cpus: the least number of CPUs that it counts; it has one for each core otherwise.
        imports: modules that this process needs later, and imports while it waits for Ray.

    Raises:
        ConfigError: Ray has failed to start several times.
    """
    import torch

    assert not ray.is_initialized(), "this process has joined a Ray already"
    # With Ray's default of 15, clients would run after every other program of the machine.
    os.environ.setdefault("RAY_worker_niceness", "0")
    # Ray would free objects once a second, and its store would hold the models and sums of two rounds.
    os.environ.setdefault("RAY_free_objects_batch_size", "1")
    os.environ.setdefault(DIRECT, str(1 << 20))
    # Ray would start a worker for each CPU and wait for them, but actors with their own environment cannot use them.
    os.environ.setdefault("RAY_enable_worker_prestart", "0")
    os.environ.setdefault("RAY_prestart_worker_first_driver", "0")
    # Ray would also count Apple's GPU, and NVIDIA's beside a torch that cannot use them.
    gpus = torch.cuda.device_count() if torch.cuda.is_available() else 0
    quiet = {"log_to_driver": False, "logging_level": logging.ERROR}
    resources = {
        "num_cpus": max(cpus, cores()),
        "num_gpus": gpus,
        "object_store_memory": object_store_bytes(),
    }
    with _save_start_up_time(imports):
        _start_with_retries(resources | _temp_dir_options() | quiet)
    make_node_use_sigkill(ray_internals.global_node)
    _started.append(ray.get_runtime_context().gcs_address)
    atexit.register(_shut_down)


def _shut_down() -> None:
    """Ray's own exit handler would wait half a second for logs, which this Ray does not forward."""
    if is_ray_started_by_raysim():
        ray.shutdown()


@contextmanager
def _save_start_up_time(modules: Sequence[str]) -> Iterator[None]:
    """A Ray that starts within this context has no processes for autoscaling and for forwarding logs.

    The modules are imported in the seconds in which ``ray.init`` would only poll its new raylet. A thread cannot do
    this safely, since Ray forks and imports too. A Ray that lacks one of these private names only starts more slowly.
    """
    steps = ["start_monitor", "start_log_monitor"]
    # Ray would import the packages of ray[default] only to see that they are installed.
    if all(map(importlib.util.find_spec, ("aiohttp_cors", "opencensus"))):
        steps.append("dashboard_error")
    with ExitStack() as stack:
        for step in steps:
            with suppress(ImportError):
                stack.enter_context(ray_internals.NAMES.replace(step, lambda *_: None))
        with suppress(ImportError):
            stack.enter_context(_import_after_raylet_start(modules))
        yield


def _import_after_raylet_start(modules: Sequence[str]) -> AbstractContextManager[None]:
    start_raylet = ray_internals.start_raylet

    def start_and_import(*arguments: Any, **named: Any) -> None:
        start_raylet(*arguments, **named)
        for name in modules:
            with suppress(Exception):  # it is no failure of Ray, and is raised again where the module is used
                importlib.import_module(name)

    return ray_internals.NAMES.replace("start_raylet", start_and_import)


def _start_with_retries(options: dict[str, Any]) -> None:
    import psutil

    for attempt in range(1, ATTEMPTS + 1):
        earlier = set(psutil.pids())
        patience = _extend_agent_start_timeout() if attempt > 1 else nullcontext()
        with _bind_to_localhost(), without_api_server(), block_batch_signals(), patience:
            try:
                ray.init(address="local", include_dashboard=False, **options)
                return
            except BaseException as error:
                _kill_failed_start_processes(earlier)
                if not isinstance(error, Exception):
                    raise
                why = reason(error)
        if attempt < ATTEMPTS:
            warnings.warn(
                f"Ray did not start, so raysim tries again: {why}.", InfrastructureWarning, stacklevel=2
            )
            continue
        logs = Path(options.get("_temp_dir", Path(_default_ray_temp_dir(), "ray")), "session_latest", "logs")
        kept = " until this process ends" if "_temp_dir" in options else ""
        raise ConfigError(
            f"Ray did not start in {ATTEMPTS} attempts: {why}. The usual causes are a busy machine (its load is "
            f"{os.getloadavg()[0]:.1f} on {os.cpu_count()} cores) and a slow or full disk. Try again later, or set "
            f"RAY_TMPDIR to a folder on a local disk. Ray's logs are in {logs}{kept}."
        )


def _extend_agent_start_timeout() -> AbstractContextManager[None]:
    """A Ray that starts within this context gives its agents minutes to start.

    A raylet gives up after 15 seconds, which no setting changes, if it must learn its agents' ports from them. So they
    are chosen here. A first attempt leaves them to Ray, since another program may take a port before it is used.
    """
    for name, value in PATIENT.items():
        os.environ.setdefault(name, value)
    start_raylet = ray_internals.start_raylet

    def start_with_ports(node: Any, *arguments: Any, **named: Any) -> None:
        with ExitStack() as stack:
            for name in AGENT_PORTS:
                free = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
                setattr(ray_internals.node_ray_params(node), name, free.getsockname()[1])
        # The raylet has no option for this port, and always waits for its file. Only the dashboard would use it.
        ray_internals.persist_port(
            node.get_session_dir_path(), node.node_id, "dashboard_agent_listen_port", -1
        )
        start_raylet(node, *arguments, **named)

    return ray_internals.NAMES.replace("start_raylet", start_with_ports)


def _kill_failed_start_processes(earlier: set[int]) -> None:
    """Kill what a failed start has left running; ``earlier`` are the ids of all processes before it."""
    import psutil

    killed = []
    for pid in set(psutil.pids()) - earlier:
        with suppress(psutil.Error, OSError):  # it has ended, or is another user's
            process = psutil.Process(pid)
            if os.getsid(pid) == os.getsid(0) and _is_process_of_local_ray(process):
                process.kill()
                killed.append(process)
    psutil.wait_procs(killed, timeout=5)
    ray.shutdown()


def _is_process_of_local_ray(process: Any) -> bool:
    """The agents of a dead raylet are orphans, but they use Ray's folder, whose name has this process's id."""
    text = " ".join([*process.cmdline(), *(file.path for file in process.open_files())])
    is_reaper = process.ppid() == os.getpid() and "ray_process_reaper" in text  # on macOS
    return is_reaper or bool(re.search(rf"/session_[\d_-]+_{os.getpid()}/", text))


def is_ray_started_by_raysim() -> bool:
    """Return True if the joined Ray is one that ``start`` started."""
    return ray.is_initialized() and ray.get_runtime_context().gcs_address in _started


def object_store_bytes() -> int | None:
    """Return the bytes of Ray's object store in a job with a memory limit, which Ray does not see; else None."""
    if memory_estimate.physical() >= memory_estimate.physical_memory_bytes():
        return None
    share = int(ray_internals.STORE_SHARE * memory_estimate.physical())
    # Ray refuses a large store that does not fit into shared memory.
    shared = max(ray_internals.SHM_THRESHOLD, int(0.95 * ray_internals.shared_memory()))
    return max(ray_internals.STORE_MINIMUM, min(share, shared))


def _default_ray_temp_dir() -> str:
    return os.environ.get("RAY_TMPDIR") or (sys.platform == "linux" and os.environ.get("TMPDIR")) or "/tmp"


def _temp_dir_options() -> dict[str, Any]:
    """Return Ray's options for a folder of its own, in a Slurm job or if the usual one is too long for sockets."""
    usual = _default_ray_temp_dir()
    if len(os.fsencode(usual)) <= LONGEST_TMPDIR and "SLURM_JOB_ID" not in os.environ:
        return {}
    # Spilled objects may be large, and belong on the job's scratch disk.
    return {
        "_temp_dir": make_private_folder(),
        "object_spilling_directory": make_private_folder(tempfile.gettempdir()),
    }


def make_private_folder(parent: str = "/tmp") -> str:
    """Create a folder that only this user can read, and that is deleted when this process ends."""
    folder = tempfile.mkdtemp(prefix="raysim-", dir=parent)
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


@contextmanager
def block_batch_signals() -> Iterator[None]:
    """Block the signals of batch systems for the processes that start within this context, and for their children.

    A run needs its actors for its last checkpoint. Ray shields its processes from Ctrl-C in the same way.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, BATCH_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def unblock_signals_for_children() -> None:
    """In a shielded worker, let the user's code terminate the processes that it starts, such as those of a pool.

    The main thread calls this first, and then each other thread that runs such code.
    """
    reset_sigterm_after_fork()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    if signal.SIGTERM in blocked and threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, ignore_signal)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def make_node_use_sigkill(node: Any) -> None:
    """Let a node of Ray end its shielded processes at once; it would send each a SIGTERM and wait.

    Its agents also end if this process is killed.
    """
    for kind in node.all_processes.values():
        for started in kind:
            started.process.terminate = functools.partial(_kill_with_children, started.process.pid)
    for raylet in node.all_processes.get(ray_internals.RAYLET, ()):
        _start_reaper(raylet.process)


def _start_reaper(raylet: Any) -> None:
    """Start ``orphan_reaper.py`` for a raylet's process. It ends with the raylet."""
    import psutil

    agents = [str(child.pid) for child in psutil.Process(raylet.pid).children()]
    command = [
        sys.executable,
        "-S",
        str(Path(__file__).with_name("orphan_reaper.py")),
        str(raylet.pid),
        *agents,
    ]
    variables = os.environ | {"PYTHONPATH": str(Path(psutil.__file__).parents[1])}
    silent: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    with block_batch_signals():  # and its own session keeps Ctrl-C from it
        reaper = subprocess.Popen(command, env=variables, start_new_session=True, **silent)
    threading.Thread(target=reaper.wait, daemon=True).start()

    def terminate() -> None:
        _kill_with_children(raylet.pid)
        reaper.kill()

    raylet.terminate = terminate


def _kill_with_children(pid: int) -> None:
    """The agents of a killed raylet would try for minutes to report its death."""
    import psutil  # Ray brings it along

    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(pid)
        for process in [parent, *parent.children()]:
            with suppress(psutil.NoSuchProcess):
                process.kill()


def _bind_to_localhost() -> AbstractContextManager[None]:
    """A Ray that starts within this context listens on 127.0.0.1 only, unless the environment decides otherwise."""
    is_wanted = ray_internals.ENABLE_CLUSTER and "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER" in os.environ
    return ray_internals.NAMES.replace("ENABLE_CLUSTER", is_wanted)


def without_api_server() -> AbstractContextManager[None]:
    """A head that starts within this context has no API server; Ray has no argument for that.

    Without a dashboard that process only gathers usage statistics, for which it asks the metadata services of three
    clouds even when statistics are turned off.
    """
    # Ray gets this result when the server fails to start.
    return ray_internals.NAMES.replace("start_api_server", lambda *_, **__: (None, None))
