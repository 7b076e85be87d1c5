"""Gives work on other nodes the files of the driver's node, through Ray's object store: clouds share no disk."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import threading
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import ray
import ray.cloudpickle
from ray.exceptions import RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from raysim._actors.cluster import start_local_ray
from raysim._core.files.job_input_cache import Changed
from raysim._core.files.read_on_driver import route_driver_calls
from raysim._core.warning_categories import reissue_warnings, to_warning_records
from raysim._experiment.storage import file_io

PIECE = 64 << 20  # bytes of a file that travel at once
REMEMBERED = 8  # results of functions that stay in the object store
THREADS = 8


class DriverFileServer:
    """The actor on the driver's node. It imports torch only if it is asked for data, and joins the job then."""

    def __init__(self, working_folder: str, job: bytes = b"") -> None:
        self._job = job
        os.chdir(working_folder)  # for relative paths in the user's code
        self._results: dict[bytes, list[Any]] = {}
        self._reading = threading.Lock()

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return a function's result."""
        return function(*arguments)

    def call_pickled_cached(self, key: bytes, pickled: bytes | None = None) -> list[Any] | None:
        """Return a reference to the pickled result of a pickled function, followed by its warnings.

        Without the function, which may be large, return None unless the result is known by its key.
        """
        with self._reading:
            if self._job:
                ray.cloudpickle.loads(self._job)
                self._job = b""
            result = self._results.pop(key, None) or (_call_pickled(pickled) if pickled else None)
            if result:
                self._results = dict([*self._results.items(), (key, result)][-REMEMBERED:])
            return result


def _call_pickled(pickled: bytes) -> list[Any]:
    from raysim._actors.snapshot.code_snapshot import job_call_context
    from raysim._clients.hardware import global_random_generators
    from raysim._clients.hardware.threads import threads

    function = ray.cloudpickle.loads(pickled)
    # Data seed the global generators themselves; test sets rely on their caller.
    with (
        warnings.catch_warnings(record=True) as caught,
        threads(None),
        global_random_generators.seed_generators_inside("test set"),
    ):
        warnings.simplefilter("default")
        with job_call_context():
            result = function()
    return [ray.put(np.frombuffer(_to_pickle(result), np.uint8)), *to_warning_records(caught)]


def _to_pickle(value: Any) -> bytes:
    from raysim._actors.transport import wrap_for_ray

    return ray.cloudpickle.dumps(wrap_for_ray(value, always=True))


@dataclass(frozen=True)
class DriverNodeHandle:
    """The driver's node, as any process of the cluster reaches it.

    Args:
        actor: its ``DriverFileServer``; None if the cluster is this machine alone.
        node: its id.
    """

    actor: Any = None
    node: str = ""

    @property
    def is_current_node(self) -> bool:
        """True if this process is on that node."""
        return self.actor is None or ray.get_runtime_context().get_node_id() == self.node

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function on that node."""
        if self.is_current_node:
            return function(*arguments)
        try:
            return ray.get(self.actor.call.remote(function, *arguments))
        except RayTaskError as error:
            raise error.cause from None

    def read_data_on_driver(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which data are read on the driver's node, once for all processes that ask."""
        return route_driver_calls(None if self.is_current_node else self._read)

    def _read(self, function: Callable[[], Any]) -> Any:
        pickled = _to_pickle(function)
        key = hashlib.sha256(pickled).digest()
        try:
            known = ray.get(self.actor.call_pickled_cached.remote(key))
            result, *records = known or ray.get(self.actor.call_pickled_cached.remote(key, pickled))
        except RayTaskError as error:  # only the workers have the files, or the data cannot be pickled
            if not isinstance(error.cause, Changed):
                with contextlib.suppress(Exception):
                    return function()
            raise error.cause from None
        reissue_warnings(records)
        return ray.cloudpickle.loads(ray.get(result))

    def send(self, folder: Path, target: Path) -> None:
        """Replace a folder on that node by a copy of one on this node. It never appears in part."""
        partial = file_io.temporary_name(target.with_name("sending"))
        for name in _list_relative_files(folder):
            self.send_file(folder / name, partial / name)
        self.call(_replace_folder, partial, target)

    def receive(self, source: Path, folder: Path) -> None:
        """Copy a folder of that node into an empty one on this node."""
        for name in self.call(_list_relative_files, source):
            self.receive_file(source / name, folder / name)

    def send_file(self, file: Path, target: Path) -> None:
        """Copy a file to that node."""
        for offset in _chunk_offsets(file):
            self.call(_write_chunk, target, offset, _read_chunk(file, offset))

    def receive_file(self, source: Path, file: Path) -> None:
        """Copy a file from that node."""
        for offset in self.call(_chunk_offsets, source):
            _write_chunk(file, offset, self.call(_read_chunk, source, offset))


@contextlib.contextmanager
def serve_files() -> Iterator[DriverNodeHandle]:
    """Offer this node's files to the cluster that this process has joined."""
    from raysim._actors.snapshot.code_snapshot import attach_job_snapshot  # imports torch

    if start_local_ray.is_ray_started_by_raysim():
        yield DriverNodeHandle()
        return
    here = ray.get_runtime_context().get_node_id()
    options: dict[str, Any] = {"num_cpus": 0, "max_concurrency": THREADS, "max_restarts": -1}
    options["scheduling_strategy"] = NodeAffinitySchedulingStrategy(here, soft=False)
    remote: Any = ray.remote(**options)(DriverFileServer)
    actor = remote.remote(os.getcwd(), ray.cloudpickle.dumps(attach_job_snapshot(None)))
    try:
        yield DriverNodeHandle(actor, here)
    finally:
        with contextlib.suppress(RayError):  # the cluster is gone
            ray.kill(actor)


def _list_relative_files(folder: Path) -> list[Path]:
    return [path.relative_to(folder) for path in sorted(folder.rglob("*")) if path.is_file()]


def _chunk_offsets(file: Path) -> range:
    return range(0, file.stat().st_size or 1, PIECE)


def _read_chunk(file: Path, offset: int) -> bytes:
    with open(file, "rb") as content:
        content.seek(offset)
        return content.read(PIECE)


def _write_chunk(file: Path, offset: int, piece: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    with open(file, "ab" if offset else "wb") as content:
        content.write(piece)


def _replace_folder(partial: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    os.replace(partial, target)
    for abandoned in target.parent.glob("sending.*.tmp"):  # of nodes that were lost
        shutil.rmtree(abandoned, ignore_errors=True)
