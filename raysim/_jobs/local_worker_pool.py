"""The pool of a job's processes on this machine. It starts no Ray, which would take seconds and 0.6 GB.

Processes are not forked, which is unsafe beside threads and CUDA. Nor does ``multiprocessing`` start them, since it
would run the user's script again in each.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from multiprocessing.connection import Connection, Pipe, wait
from typing import Any

import ray.cloudpickle
import torch

from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._clients.hardware import threads
from raysim._clients.hardware.malloc_tuning import reusing_memory
from raysim._coordinator import job_task_context
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.listeners.events import ENDING_SIGNALS
from raysim._core.machine import portable_kernels
from raysim._core.machine.child_sigterm_reset import ignore_signal
from raysim._jobs.pool_worker import Worker, pickle_call
from raysim._jobs.worker_pool import Pool, Process

_ONE_THREAD = dict.fromkeys(("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS"), "1")
"""BLAS would otherwise start a thread for each core in each process."""
_PROGRAM = f"""
import sys
sys.path[:] = sys.argv[4:]
import signal
for number in {list(map(int, ENDING_SIGNALS))}:
    signal.signal(number, lambda *_: None)
from raysim._core.machine.fast_imports import preload
preload({__name__!r}, "raysim._jobs.run_in_own_folder")
from {__name__} import serve_calls
serve_calls(*map(int, sys.argv[1:4]))
"""
"""A terminal and Slurm signal all processes, but only the job's own decides when they stop."""


class _Subprocess(Process):
    """A worker, with a pipe for calls, and one for its heartbeat and the request to stop."""

    node = "this machine"

    def __init__(self, job: bytes, cores: int, reused: int) -> None:
        self._job = job
        self._cores = cores
        self._reused = reused
        self.restart()

    def restart(self) -> None:
        self._unsent_job = self._job
        self.calls, their_calls = Pipe()
        self.control, their_control = Pipe()
        with their_calls, their_control:
            files = their_calls.fileno(), their_control.fileno()
            command = [sys.executable, "-uc", _PROGRAM, *map(str, (*files, self._reused, *sys.path))]
            variables = _ONE_THREAD | os.environ | portable_kernels.variables()
            self.child = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=files, env=variables)

    def send(self, function: Callable[[], Any], at_once: int) -> None:
        cores = max(1, self._cores // at_once)  # a job with few calls at a time still uses all cores
        _send_ignoring_errors(self.calls, (self._unsent_job, cores, pickle_call(function)))
        self._unsent_job = b""

    def stop(self) -> None:
        _send_ignoring_errors(self.control, "stop")

    def end(self, patience: float) -> int | None:
        """Return its exit code if it ends within so many seconds; else kill it."""
        with self.calls, self.control, self.child:
            with contextlib.suppress(subprocess.TimeoutExpired):
                return self.child.wait(patience)
            return self.child.kill()


def _send_ignoring_errors(pipe: Any, message: object) -> None:
    with contextlib.suppress(OSError):  # the worker has died, which the pool learns when it listens
        pipe.send(message)


class LocalPool(Pool[_Subprocess]):
    """A pool on this machine, each of whose processes keeps ``reused`` prepared experiments."""

    def __init__(self, max_workers: int, reused: int) -> None:
        super().__init__(max_workers)
        self._reused = reused
        self._job = ray.cloudpickle.dumps(code_snapshot.attach_job_snapshot(None, on_ray=False))
        self._exit_seconds = run_exit_handlers.PATIENCE if code_snapshot.job_has_user_code() else 0.0
        self._cores = threads.usable_cores()

    def _add_process(self) -> _Subprocess:
        return _Subprocess(self._job, self._cores, self._reused)

    def _end_processes(self, processes: list[_Subprocess]) -> None:
        """Idle ones with the user's code exit as Python does."""
        for process in processes:
            _send_ignoring_errors(process.calls, None)
        for process in processes:
            process.end(self._exit_seconds if process.name and not process.call else 0.0)

    def _listen(self, seconds: float) -> None:
        running = [process for process in self._processes if not process.calls.closed]
        readable = wait([pipe for process in running for pipe in (process.control, process.calls)], seconds)
        for process in running:
            with contextlib.suppress(EOFError, OSError):
                for pipe in (process.calls, process.control):
                    if pipe in readable:
                        self._on_message(process, pipe.recv())
                # A dead worker's last messages count, and its children may keep its pipes open.
                if process.child.poll() is None or process.calls.poll():
                    continue
            code = process.end(run_exit_handlers.PATIENCE)
            why = f"the exit code was {code}. To train in the job's own process, set concurrent to 1"
            is_memory = code == -signal.SIGKILL
            self._on_process_lost(process, "memory has probably run out" if is_memory else why, is_memory)


def serve_calls(calls_file: int, control_file: int, reused: int) -> None:
    """Be a process of the pool, with these descriptors of its pipes, until the job's process has ended."""
    signal.signal(signal.SIGTERM, ignore_signal)  # which forked children do not keep
    calls = job_task_context.pipe = Connection(calls_file)
    worker = Worker(None, 0, os.getcwd(), reused)
    threading.Thread(target=_serve_control_pipe, args=(Connection(control_file), worker), daemon=True).start()
    with contextlib.suppress(EOFError, OSError), reusing_memory():
        calls.send(worker.name())
        while call := calls.recv():
            job, cores, pickled = call
            if job:
                pickle.loads(job)  # joins it
            torch.set_num_threads(cores)  # see ``threads.use``
            calls.send_bytes(ray.cloudpickle.dumps(worker.call(pickled)))


def _serve_control_pipe(control: Connection, worker: Worker) -> None:
    """Report progress, and pass on requests to stop. If the job is killed, nothing may go on writing to its folder."""
    with contextlib.suppress(EOFError, OSError):
        while True:
            if control.poll(heartbeat.SECONDS) and control.recv():
                worker.stop()
            elif heartbeat.consume_heartbeat():
                control.send(True)
    os.kill(os.getpid(), signal.SIGKILL)
