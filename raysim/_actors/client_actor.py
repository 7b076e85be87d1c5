"""A client actor: a Ray process that trains clients. It is a plain class, which ``actor_pool.py`` wraps for Ray."""

from __future__ import annotations

import functools
import operator
import os
import pickle
import threading
import warnings
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import ray
import ray.cloudpickle
import torch
from torch import Tensor

from raysim._actors import column_slices, transport
from raysim._actors.between_nodes import Posted, Received
from raysim._actors.cluster import local_ray
from raysim._actors.column_slices import Sums
from raysim._actors.node_link import NodeLink
from raysim._actors.snapshot import snapshot
from raysim._clients.datasets.file_array import AnyArray, FileArray
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.allocator import give_back, resident, reuse_memory
from raysim._clients.hardware.hardware_fingerprint import kernels
from raysim._clients.hardware.threads import put_back, use
from raysim._clients.hardware.torch_defaults import torch_defaults
from raysim._clients.neural_network.tensors import as_tensor
from raysim._clients.worker import ClientWorker, Setup
from raysim._coordinator.audit.on_worker import Audit, find_fault
from raysim._coordinator.listeners.events import hear_warnings
from raysim._core.machine import large_vectors
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import WarningRecord, records_of
from raysim._exchange.channel.at_server.server_training import work_on
from raysim._exchange.channel.block_reply import reply
from raysim._exchange.channel.exchange import HEAVY, Partial
from raysim._experiment.storage import checkpoint, remote_rows
from raysim._experiment.storage.remote_rows import RowFile

PAGE = 4096  # bytes


def one_at_a_time(method: Callable[..., Any]) -> Callable[..., Any]:
    """Run a method under the actor's lock, and record its warnings. Calls arrive both through Ray and by socket."""

    @functools.wraps(method)
    def alone(actor: ClientActor, *given: Any) -> Any:
        # A user's module may have changed torch's defaults when this process imported it.
        with (
            actor.busy,
            snapshot.run_in_job(),
            torch_defaults(),
            warnings.catch_warnings(record=True) as caught,
        ):
            hear_warnings()
            result = method(actor, *given)
            actor.warned += records_of(caught, (UserWarning, ResourceWarning))
        return result

    return alone


def with_warnings(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a method return (result, warnings recorded since the last such call), as an actor's output is not shown."""

    @functools.wraps(method)
    def wrapper(actor: ClientActor, *given: Any) -> tuple[Any, list[WarningRecord]]:
        with actor.busy:
            result = method(actor, *given)
            records = actor.warned
            actor.warned = []
        return result, records

    return wrapper


class ClientActor:
    """Trains clients in this process. Arguments are as for ``set_up``; without any, call ``set_up`` later."""

    def __init__(
        self, setup: Setup | None = None, threads: int | None = None, fraction: float = 0.0, *arrays: AnyArray
    ) -> None:
        self.busy = threading.RLock()
        self.warned: list[WarningRecord] = []
        self.line: transport.LineListener | None = None
        self.threads: tuple[int, int] | None = None
        self.link: Any = None
        self.received: dict[Received, tuple[np.ndarray, Future[Tensor]]] = {}
        self.posted: dict[Posted, Future[Any]] = {}
        self.held: Sums = {}
        reuse_memory()
        local_ray.shield_only_this_process()
        if setup is not None:
            self.set_up(setup, threads, fraction, *arrays)

    @with_warnings
    @one_at_a_time
    def set_up(self, setup: Setup, threads: int | None, fraction: float, *arrays: AnyArray) -> str:
        """Load an experiment, replacing the current one, and return the name of the backend that it can use here.

        Args:
            setup: the experiment without its arrays.
            threads: see ``Placement``.
            fraction: share of a GPU that this actor may use; 0 computes on the CPU.
            arrays: x_train, y_train, x_test, y_test, in files or in the node's object store; they are not copied.

        Raises:
            ConfigError: Ray gave this actor a GPU that torch cannot use.
            DataError: the experiment's data cannot be read on this node.
        """
        self.warned += snapshot.cautions()
        self.worker: Any = None  # frees its memory first
        if self.threads:
            put_back(self.threads)
        self.threads = use(threads)
        if fraction > 0:
            if not torch.cuda.is_available():
                raise ConfigError(
                    f"Ray gave a client actor a GPU of {os.uname().nodename}, but {gpu_memory.why_none()}. Leave "
                    "placement.gpus_per_actor at 0 to use CPUs."
                )
            gpu_memory.empty_cache()  # GPU memory left over from the last experiment
            gpu_memory.limit(fraction)
        for array in arrays:
            if not isinstance(array, FileArray):
                touch(array)
        names = ("x_train", "y_train", "x_test", "y_test")
        dataset = replace(setup.dataset, **dict(zip(names, arrays, strict=True)))
        self.worker = ClientWorker(replace(setup, dataset=dataset), "cuda" if fraction > 0 else "cpu")
        if 4 * self.worker.network.P >= large_vectors.LARGE:
            give_back()
        large_vectors.reuse(True)
        return self.worker.backend_name

    @one_at_a_time
    def forget(self) -> None:
        """Free the memory of the experiment, to wait for another."""
        self.worker = None
        self.received, self.held = {}, {}
        large_vectors.reuse(False)
        gpu_memory.empty_cache()
        give_back()

    def pid(self) -> int:
        """Return the process id, which also shows that the actor is alive."""
        return os.getpid()

    def node(self) -> tuple[str, dict[str, str]]:
        """Return the id of this node, and a description of the numerical kernels that it uses."""
        return ray.get_runtime_context().get_node_id(), kernels(self.worker.device.type)

    def resident(self) -> int:
        """Return the memory of this process in bytes."""
        return resident()

    def listen(self) -> transport.Address:
        """Start to accept exchanges over a Unix socket, which bypasses Ray, and return its address."""
        self.line = transport.LineListener(self.exchange)
        return self.line.address

    def exchange(self, call: bytes, *beside: Any) -> tuple[Partial, list[WarningRecord]]:
        """Run an exchange on this actor's clients, and return the reply with the warnings raised.

        Args:
            call: the ``Exchange``, pickled (as separate arguments its fields would cost a tenth of a millisecond each),
                with references in place of tensors.
            beside: shared values sent through the object store.
        """
        return self._reply(call, beside, True)

    @with_warnings
    @one_at_a_time
    def _reply(self, call: bytes, beside: tuple[Any, ...], shares_memory: bool) -> Partial:
        exchange = ray.cloudpickle.loads(call)
        memory = self.line.memory if self.line else None
        beside = tuple(map(self._resolve, beside))
        values = [transport.unpack_shared(value, memory, beside) for value in exchange.values]
        worker = self.worker.of_kind(exchange.kind)
        return transport.pack_reply(
            reply(worker, exchange.with_values(values)), memory if shares_memory else None
        )

    # ---- sums and rows that go to other actors ---

    def exchange_apart(self, call: bytes, *beside: Any) -> tuple[Any, Sums]:
        """As ``exchange``, but return the sums as a second object, which another actor of this node reads."""
        partial, records = self._reply(call, beside, False)
        return (replace(partial, nodes={}), records), partial.nodes

    def exchange_and_hold(self, call: bytes, *beside: Any) -> tuple[Any, Sums]:
        """As ``exchange_apart``, but keep large sums here for ``add_held``, and return placeholders for them."""
        answered, sums = self.exchange_apart(call, *beside)
        return answered, self._hold(sums)

    def add_on_node(self, blocks: int, holds: bool, *sums: Sums) -> Sums:
        """Add the sums of this node's actors as far as the summation tree allows.

        With ``holds``, large results stay here, as in ``exchange_and_hold``.
        """
        tree = column_slices.add_sums(sums, blocks)
        added = {node: tuple(part.numpy() for part in parts) for node, parts in tree.nodes.items()}
        return self._hold(added) if holds else added

    def _hold(self, sums: Sums) -> Sums:
        """Keep the sums on this actor and return placeholders if they are large; otherwise return them unchanged."""
        outlines = column_slices.outline_of(sums)
        if column_slices.wide_bytes(outlines) <= HEAVY:
            return sums
        self.held = sums
        return outlines

    def take_held(self) -> Sums:
        """Return the sums that this actor has kept, and forget them."""
        sums, self.held = self.held, {}
        return sums

    def exchange_in_slices(self, call: bytes, count: int, *beside: Any) -> tuple[Any, ...]:
        """As ``exchange``, but return each of ``count`` slices of the clients' rows as a further object."""
        partial, records = self._reply(call, beside, False)
        cut = [
            [column_slices.cut(rows_CP, number, count) for (rows_CP,) in partial.rows]
            for number in range(count)
        ]
        return (replace(partial, rows=[]), records), *cut

    @one_at_a_time
    def combine_rows(self, combine: Callable[[Tensor], Tensor], *received: list[np.ndarray]) -> np.ndarray:
        """Apply ``combine`` to one slice of columns of all clients' rows; ``received`` has each actor's blocks."""
        return combine(
            torch.from_numpy(np.concatenate([block for each in received for block in each]))
        ).numpy()

    # ---- direct connections between nodes ---

    def open_link(self, rank: int, size: int, model_bytes: int) -> None:
        """Begin to connect this node directly to the others; see ``NodeLink``."""
        if self.link:
            self.link.close()
        self.posted = {}
        self.link = NodeLink(rank, size, ray.util.get_node_ip_address(), model_bytes)

    def meet(self, entries: dict[str, bytes]) -> tuple[dict[str, bytes], bool]:
        """See ``NodeLink``."""
        return self.link.meet(entries)

    def receive(
        self, name: Received, shape: tuple[int, ...], dtype: str, ranks: list[int], kept: list[Received]
    ) -> None:
        """Begin to receive an array together with the nodes of these ranks. Forget earlier ones, except ``kept``."""
        self.received = {each: self.received[each] for each in kept}
        array = np.empty(shape, dtype)
        self.received[name] = array, self.link.spread(torch.from_numpy(array).view(-1), ranks)

    def publish(self, name: Received) -> np.ndarray:
        """Return a received array, so that all actors of this node read it from the object store."""
        array = self._resolve(name)
        del self.received[name]
        return array

    def post(self, ticket: int, method: str, calls: dict[int, tuple[Any, ...]], sources: list[int]) -> None:
        """Begin to send the results of a worker's method to the ranks of ``calls``, and to receive from ``sources``."""
        try:
            transfer = self.link.post(
                {rank: self.call(method, *each) for rank, each in calls.items()}, sources
            )
        except Exception as error:  # this call's result is never read, and other nodes wait for these rows
            self.link.close()
            transfer = Future()
            transfer.set_exception(error)
        self.posted |= {Posted(ticket, source): transfer for source in sources}

    def _resolve(self, argument: Any) -> Any:
        """Wait for the transfer that a placeholder stands for, and return its data. Other values pass unchanged."""
        if isinstance(argument, Posted):
            return self.posted.pop(argument).result().pop(argument.source)
        if not isinstance(argument, Received):
            return argument
        array, transfer = self.received[argument]
        transfer.result()
        return array

    def add_held(self, outlines: bytes, blocks: int) -> None:
        """Begin to add the held sums with those of other nodes, whose pickled outlines are given by rank."""
        held_sums = {node: tuple(map(as_tensor, parts)) for node, parts in self.take_held().items()}
        self.link.add(held_sums, pickle.loads(outlines), blocks)

    # ---- other calls ---

    def prefetch(self, references: list[Any], *after: Any) -> None:
        """Bring objects to this node in the background, as soon as the arrays ``after`` are here."""
        for each in after:
            self._resolve(each)
        wait = functools.partial(ray.wait, references, num_returns=len(references))
        threading.Thread(target=wait, name="raysim-prefetch", daemon=True).start()

    @one_at_a_time
    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the worker, such as "mix" or "rows.give". A later call returns its warnings."""
        return operator.attrgetter(method)(self.worker)(*map(self._resolve, arguments))

    call_and_tell = with_warnings(call)

    def call_for_each(self, method: str, arguments: list[tuple[Any, ...]]) -> list[Any]:
        """Return the results of several calls of a worker's method."""
        return [self.call(method, *each) for each in arguments]

    @one_at_a_time
    def find_fault(self, audit: Audit, x: np.ndarray | Received) -> str:
        """Run an audit on this worker."""
        return find_fault(self.worker, audit, self._resolve(x))

    @with_warnings
    @one_at_a_time
    def on_gpu(self, call: bytes) -> Any:
        """Run server-side training on this actor's GPU; ``call`` has the arguments of ``work_on``, pickled."""
        return work_on(self.worker, *ray.cloudpickle.loads(call))

    @one_at_a_time
    def save_rows(self, file: Path) -> int:
        """Write the per-client state of this worker to a file. Return the number of files written."""
        return checkpoint.save_rows(self.worker.rows, file)

    @one_at_a_time
    def rows_packed(self) -> np.ndarray:
        """Return this worker's rows as the bytes of a file, for a coordinator on another node."""
        return np.frombuffer(checkpoint.rows_packed(self.worker.rows), np.uint8)

    @one_at_a_time
    def load_rows(self, files: list[Path], *contents: np.ndarray) -> np.ndarray:
        """Replace this worker's rows by those in files, or in the bytes of files. Return the ids of their clients."""
        contained = [*files, *(c.data for c in contents)]
        return checkpoint.load_rows(self.worker.rows, contained, self.worker.examples.shards.number)

    def find_storage_obstacle(self, url: str, token: str) -> str:
        """See ``remote_rows.find_obstacle``."""
        return remote_rows.find_obstacle(url, token)

    @one_at_a_time
    def upload_rows(self, url: str, name: str) -> RowFile:
        """Write this worker's rows into a checkpoint behind a URL."""
        return remote_rows.upload(self.worker.rows, url, name)

    @one_at_a_time
    def download_rows(self, files: list[RowFile]) -> np.ndarray:
        """As ``load_rows``, from behind a URL."""
        return checkpoint.load_rows(
            self.worker.rows, remote_rows.downloaded(files), self.worker.examples.shards.number
        )


def touch(array: np.ndarray) -> None:
    """Map every page of an array in shared memory, so that the first rounds do not wait for page faults."""
    array.reshape(-1)[:: max(1, PAGE // array.itemsize)].sum()
