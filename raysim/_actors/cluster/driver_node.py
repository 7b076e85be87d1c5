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

from raysim._actors.cluster import local_ray
from raysim._core.files.job_input_cache import Changed
from raysim._core.files.read_on_driver import called_by
from raysim._core.warning_categories import records_of, warn_of
from raysim._experiment.storage import file_io

PIECE = 64 << 20  # bytes of a file that travel at once
REMEMBERED = 8  # results of functions that stay in the object store
THREADS = 8


class DriverFiles:
    """The actor on the driver's node. It imports torch only if it is asked for data, and joins the job then."""

    def __init__(self, working_folder: str, job: bytes = b"") -> None:
        self._job = job
        os.chdir(working_folder)  # for relative paths in the user's code
        self._results: dict[bytes, list[Any]] = {}
        self._reading = threading.Lock()

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return a function's result."""
        return function(*arguments)

    def cached_result(self, key: bytes, pickled: bytes | None = None) -> list[Any] | None:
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
    from raysim._actors.snapshot.snapshot import run_in_job
    from raysim._clients.hardware import global_generators
    from raysim._clients.hardware.threads import threads

    function = ray.cloudpickle.loads(pickled)
    # Data seed the global generators themselves; test sets rely on their caller.
    with warnings.catch_warnings(record=True) as caught, threads(None), global_generators.seeded("test set"):
        warnings.simplefilter("default")
        with run_in_job():
            result = function()
    return [ray.put(np.frombuffer(_to_pickle(result), np.uint8)), *records_of(caught)]


def _to_pickle(value: Any) -> bytes:
    from raysim._actors.transport import wrap_for_ray

    return ray.cloudpickle.dumps(wrap_for_ray(value, always=True))


@dataclass(frozen=True)
class DriverNode:
    """The driver's node, as any process of the cluster reaches it.

    Args:
        actor: its ``DriverFiles``; None if the cluster is this machine alone.
        node: its id.
    """

    actor: Any = None
    node: str = ""

    @property
    def is_here(self) -> bool:
        """True if this process is on that node."""
        return self.actor is None or ray.get_runtime_context().get_node_id() == self.node

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function on that node."""
        if self.is_here:
            return function(*arguments)
        try:
            return ray.get(self.actor.call.remote(function, *arguments))
        except RayTaskError as error:
            raise error.cause from None

    def read_data_there(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which data are read on the driver's node, once for all processes that ask."""
        return called_by(None if self.is_here else self._read)

    def _read(self, function: Callable[[], Any]) -> Any:
        pickled = _to_pickle(function)
        key = hashlib.sha256(pickled).digest()
        try:
            known = ray.get(self.actor.cached_result.remote(key))
            result, *records = known or ray.get(self.actor.cached_result.remote(key, pickled))
        except RayTaskError as error:  # only the workers have the files, or the data cannot be pickled
            if not isinstance(error.cause, Changed):
                with contextlib.suppress(Exception):
                    return function()
            raise error.cause from None
        warn_of(records)
        return ray.cloudpickle.loads(ray.get(result))

    def send(self, folder: Path, target: Path) -> None:
        """Replace a folder on that node by a copy of one on this node. It never appears in part."""
        partial = file_io.temporary(target.with_name("sending"))
        for name in _files(folder):
            self.send_file(folder / name, partial / name)
        self.call(_replace, partial, target)

    def receive(self, source: Path, folder: Path) -> None:
        """Copy a folder of that node into an empty one on this node."""
        for name in self.call(_files, source):
            self.receive_file(source / name, folder / name)

    def send_file(self, file: Path, target: Path) -> None:
        """Copy a file to that node."""
        for offset in _offsets(file):
            self.call(_write_piece, target, offset, _piece(file, offset))

    def receive_file(self, source: Path, file: Path) -> None:
        """Copy a file from that node."""
        for offset in self.call(_offsets, source):
            _write_piece(file, offset, self.call(_piece, source, offset))


@contextlib.contextmanager
def serve_files() -> Iterator[DriverNode]:
    """Offer this node's files to the cluster that this process has joined."""
    from raysim._actors.snapshot.snapshot import with_snapshot  # imports torch

    if local_ray.started_here():
        yield DriverNode()
        return
    here = ray.get_runtime_context().get_node_id()
    options: dict[str, Any] = {"num_cpus": 0, "max_concurrency": THREADS, "max_restarts": -1}
    options["scheduling_strategy"] = NodeAffinitySchedulingStrategy(here, soft=False)
    remote: Any = ray.remote(**options)(DriverFiles)
    actor = remote.remote(os.getcwd(), ray.cloudpickle.dumps(with_snapshot(None)))
    try:
        yield DriverNode(actor, here)
    finally:
        with contextlib.suppress(RayError):  # the cluster is gone
            ray.kill(actor)


def _files(folder: Path) -> list[Path]:
    return [path.relative_to(folder) for path in sorted(folder.rglob("*")) if path.is_file()]


def _offsets(file: Path) -> range:
    return range(0, file.stat().st_size or 1, PIECE)


def _piece(file: Path, offset: int) -> bytes:
    with open(file, "rb") as content:
        content.seek(offset)
        return content.read(PIECE)


def _write_piece(file: Path, offset: int, piece: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    with open(file, "ab" if offset else "wb") as content:
        content.write(piece)


def _replace(partial: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    os.replace(partial, target)
    for abandoned in target.parent.glob("sending.*.tmp"):  # of nodes that were lost
        shutil.rmtree(abandoned, ignore_errors=True)
