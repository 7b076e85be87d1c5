"""Flushes the user's files and runs exit handlers, in processes that wait for more work or that Ray kills."""

from __future__ import annotations

import atexit
import contextlib
from collections.abc import Callable, Iterable
from typing import Any

import ray
from ray.exceptions import RayError

from raysim._actors.snapshot.code_snapshot import job_has_user_code
from raysim._core.machine import flush_open_files

PATIENCE = 10.0  # seconds for exit handlers


def flush_files() -> None:
    """Flush all open files, if the job has code of the user's."""
    if job_has_user_code():
        flush_open_files.flush_all()


def run_exit_handlers() -> None:
    """Run the exit handlers of an actor that is about to be killed, and complete its files."""
    if not job_has_user_code():
        return
    atexit.unregister(ray.shutdown)  # the caller waits for an answer
    atexit._run_exitfuncs()


def call_in_live_actors(actors: Iterable[Any], function: Callable[[], None]) -> None:
    """Call one of these functions in actors, and wait a little for those that are alive."""
    with contextlib.suppress(RayError, ValueError):  # the cluster is gone
        calls = [actor.__ray_call__.remote(lambda _: function()) for actor in actors]
        ray.wait(calls, num_returns=len(calls), timeout=PATIENCE)
