"""A client actor: a Ray process that trains clients. It is a plain class, which ``actor_pool.py`` wraps for Ray."""

# ruff: noqa: E402 (a new actor imports this module first, and ``preload`` must come before torch)
from __future__ import annotations

from raysim._core.machine.fast_imports import preload

preload("raysim._exchange.channel.run_client_function", "raysim.rules")

import functools
import importlib
import operator
import os
import pickle
import threading
import warnings
from collections.abc import Callable, Sequence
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
from raysim._actors.cluster import start_local_ray
from raysim._actors.column_slices import Sums
from raysim._actors.gloo_links import NodeLink
from raysim._actors.node_transfers import PostedRowsRef, Received, has_lost_node
from raysim._actors.snapshot import code_snapshot
from raysim._clients.backend_timing import TimingRequest, Timings, time_choices
from raysim._clients.datasets.file_array import AnyArray, FileArray
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.hardware_fingerprint import kernels
from raysim._clients.hardware.malloc_tuning import release_freed_memory, resident, retain_freed_memory
from raysim._clients.hardware.threads import restore_thread_counts, set_thread_count
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.worker import ClientWorker, WorkerSetup
from raysim._coordinator.audit.audit_on_worker import AuditRequest, find_fault
from raysim._coordinator.listeners.events import reset_warning_filters
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import WarningRecord, to_warning_records
from raysim._exchange.channel.at_server.server_training import run_server_work_on_gpu
from raysim._exchange.channel.requests_and_replies import HEAVY, Partial
from raysim._exchange.channel.run_client_function import run_exchange_on_worker
from raysim._experiment.storage import checkpoint, client_checkpoints_at_url
from raysim._experiment.storage.client_checkpoints_at_url import RemoteRowFile

PAGE = 4096  # bytes


def with_actor_lock(method: Callable[..., Any]) -> Callable[..., Any]:
    """Run a method under the actor's lock, and record its warnings. Calls arrive both through Ray and by socket."""

    @functools.wraps(method)
    def alone(actor: ClientActor, *given: Any) -> Any:
        # A user's module may have changed torch's defaults when this process imported it.
        with (
            actor.busy,
            code_snapshot.job_call_context(),
            use_torch_defaults(),
            warnings.catch_warnings(record=True) as caught,
        ):
            reset_warning_filters()
            result = method(actor, *given)
            actor.warned += to_warning_records(caught, (UserWarning, ResourceWarning))
        return result

    return alone


def with_warnings_returned(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a method return (result, warnings recorded since the last such call), as an actor's output is not shown."""

    @functools.wraps(method)
    def wrapper(actor: ClientActor, *given: Any) -> tuple[Any, list[WarningRecord]]:
        with actor.busy:
            result = method(actor, *given)
            actor.calls += 1
            records = actor.warned
            if actor.calls.bit_count() == 1:  # ever more seldom
                records += code_snapshot.variable_mismatch_warnings()
            actor.warned = []
        return result, records

    return wrapper


class ClientActor:
    """Trains clients in this process. Arguments are as for ``set_up``; without any, call ``set_up`` later."""

    def __init__(
        self,
        setup: WorkerSetup | None = None,
        threads: int | None = None,
        fraction: float = 0.0,
        *arrays: AnyArray,
    ) -> None:
        self.busy = threading.RLock()
        self.warned: list[WarningRecord] = []
        self.line: transport.ActorSocketServer | None = None
        self.threads: tuple[int, int] | None = None
        self.link: Any = None
        self.received: dict[Received, tuple[np.ndarray, Future[Tensor]]] = {}
        self.posted: dict[PostedRowsRef, Future[Any]] = {}
        self.held: Sums = {}
        retain_freed_memory()
        start_local_ray.unblock_signals_for_children()
        if setup is not None:
            self.set_up(setup, threads, fraction, *arrays)

    @with_warnings_returned
    @with_actor_lock
    def set_up(self, setup: WorkerSetup, threads: int | None, fraction: float, *arrays: AnyArray) -> str:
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
        self.warned += code_snapshot.variable_mismatch_warnings()
        self.calls = 0
        self.inputs = setup.inputs
        self.worker: Any = None  # frees its memory first
        if self.threads:
            restore_thread_counts(self.threads)
        self.threads = set_thread_count(threads)
        if fraction > 0:
            if not torch.cuda.is_available():
                raise ConfigError(
                    f"Ray gave a client actor a GPU of {os.uname().nodename}, "
                    f"but {gpu_memory.explain_missing_gpu()}. Leave "
                    "placement.gpus_per_actor at 0 to use CPUs."
                )
            gpu_memory.empty_cache()  # GPU memory left over from the last experiment
            gpu_memory.limit_gpu_share(fraction)
        for array in arrays:
            if not isinstance(array, FileArray):
                touch(array)
        names = ("x_train", "y_train", "x_test", "y_test")
        dataset = replace(setup.dataset, **dict(zip(names, arrays, strict=True)))
        self.worker = ClientWorker(replace(setup, dataset=dataset), "cuda" if fraction > 0 else "cpu")
        if (
            self.worker.backend_name == "fused"
        ):  # or one actor would load it for the audit, and the others later
            importlib.import_module("raysim._clients.numba_kernels.network_program")
        if 4 * self.worker.network.P >= mmap_tensor_pool.LARGE:
            release_freed_memory()
        mmap_tensor_pool.set_vector_caching(True)
        return self.worker.backend_name

    @with_actor_lock
    def forget(self) -> None:
        """Free the memory of the experiment, to wait for another."""
        self.worker = self.inputs = None
        self.received, self.held = {}, {}
        mmap_tensor_pool.set_vector_caching(False)
        gpu_memory.empty_cache()
        release_freed_memory()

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
        self.line = transport.ActorSocketServer(self.exchange)
        return self.line.address

    def exchange(self, call: bytes, *beside: Any) -> tuple[Partial, list[WarningRecord]]:
        """Run an exchange on this actor's clients, and return the reply with the warnings raised.

        Args:
            call: the ``Exchange``, pickled (as separate arguments its fields would cost a tenth of a millisecond each),
                with references in place of tensors.
            beside: shared values sent through the object store.
        """
        return self._run_pickled_exchange(call, beside, True)

    @with_warnings_returned
    @with_actor_lock
    def _run_pickled_exchange(self, call: bytes, beside: tuple[Any, ...], shares_memory: bool) -> Partial:
        exchange = ray.cloudpickle.loads(call)
        memory = self.line.memory if self.line else None
        beside = tuple(map(self._resolve_placeholder, beside))
        values = [transport.resolve_array_refs(value, memory, beside) for value in exchange.values]
        worker = self.worker.of_kind(exchange.kind)
        partial = run_exchange_on_worker(worker, exchange.with_values(values))
        partial.inputs = self.inputs and self.inputs.take_news()
        return transport.pack_reply(partial, memory if shares_memory else None)

    # ---- sums and rows that go to other actors ---

    def exchange_apart(self, call: bytes, *beside: Any) -> tuple[Any, Sums]:
        """As ``exchange``, but return the sums as a second object, which another actor of this node reads."""
        partial, records = self._run_pickled_exchange(call, beside, False)
        return (replace(partial, nodes={}), records), partial.nodes

    def exchange_and_keep_sums(self, call: bytes, *beside: Any) -> tuple[Any, Sums]:
        """As ``exchange_apart``, but keep large sums here for ``add_held``, and return placeholders for them."""
        answered, sums = self.exchange_apart(call, *beside)
        return answered, self._keep_large_sums(sums)

    def add_sums_on_node(self, blocks: int, holds: bool, *sums: Sums) -> Sums:
        """Add the sums of this node's actors as far as the summation tree allows.

        With ``holds``, large results stay here, as in ``exchange_and_keep_sums``.
        """
        tree = column_slices.add_sums_in_tree(sums, blocks)
        added = {node: tuple(part.numpy() for part in parts) for node, parts in tree.nodes.items()}
        return self._keep_large_sums(added) if holds else added

    def _keep_large_sums(self, sums: Sums) -> Sums:
        """Keep the sums on this actor and return placeholders if they are large; otherwise return them unchanged."""
        outlines = column_slices.sums_with_placeholders(sums)
        if column_slices.placeholder_array_bytes(outlines) <= HEAVY:
            return sums
        self.held = sums
        return outlines

    def pop_held_sums(self) -> Sums:
        """Return the sums that this actor has kept, and forget them."""
        sums, self.held = self.held, {}
        return sums

    def exchange_in_slices(self, call: bytes, count: int, *beside: Any) -> tuple[Any, ...]:
        """As ``exchange``, but return each of ``count`` slices of the clients' rows as a further object."""
        partial, records = self._run_pickled_exchange(call, beside, False)
        cut = [
            [column_slices.cut(rows_CP, number, count) for (rows_CP,) in partial.rows]
            for number in range(count)
        ]
        return (replace(partial, rows=[]), records), *cut

    @with_actor_lock
    def combine_rows(self, combine: Callable[[Tensor], Tensor], *received: list[np.ndarray]) -> np.ndarray:
        """Apply ``combine`` to one slice of columns of all clients' rows; ``received`` has each actor's blocks."""
        return combine(
            torch.from_numpy(np.concatenate([block for each in received for block in each]))
        ).numpy()

    # ---- direct connections between nodes ---

    def open_node_link(
        self, rank: int, size: int, seconds: float, interface: str = "", nodes: Sequence[str] = ()
    ) -> None:
        """Begin to connect this node directly to the others, whose ids are ``nodes``; see ``NodeLink``."""
        if self.link:
            self.link.abort()
        self.posted = {}
        is_lost = functools.partial(has_lost_node, nodes)
        self.link = NodeLink(rank, size, ray.util.get_node_ip_address(), seconds, interface, is_lost)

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

    def move_array_to_object_store(self, name: Received) -> np.ndarray:
        """Return a received array, so that all actors of this node read it from the object store."""
        array = self._resolve_placeholder(name)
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
        self.posted |= {PostedRowsRef(ticket, source): transfer for source in sources}

    def _resolve_placeholder(self, argument: Any) -> Any:
        """Wait for the transfer that a placeholder stands for, and return its data. Other values pass unchanged."""
        if isinstance(argument, PostedRowsRef):
            return self.posted.pop(argument).result().pop(argument.source)
        if not isinstance(argument, Received):
            return argument
        array, transfer = self.received[argument]
        transfer.result()
        return array

    def add_held(self, outlines: bytes, blocks: int) -> None:
        """Begin to add the held sums with those of other nodes, whose pickled outlines are given by rank."""
        held_sums = {node: tuple(map(as_tensor, parts)) for node, parts in self.pop_held_sums().items()}
        self.link.add(held_sums, pickle.loads(outlines), blocks)

    # ---- other calls ---

    def prefetch(self, references: list[Any], *after: Any) -> None:
        """Bring objects to this node in the background, as soon as the arrays ``after`` are here."""
        for each in after:
            self._resolve_placeholder(each)
        wait = functools.partial(ray.wait, references, num_returns=len(references))
        threading.Thread(target=wait, name="raysim-prefetch", daemon=True).start()

    @with_actor_lock
    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the worker, such as "mix" or "rows.give". A later call returns its warnings."""
        return operator.attrgetter(method)(self.worker)(*map(self._resolve_placeholder, arguments))

    call_and_tell = with_warnings_returned(call)

    def map_worker_method(self, method: str, arguments: list[tuple[Any, ...]]) -> list[Any]:
        """Return the results of several calls of a worker's method."""
        return [self.call(method, *each) for each in arguments]

    @with_actor_lock
    def time_backends(self, request: TimingRequest) -> Timings:
        """Time backends on this worker."""
        return time_choices(self.worker, request)

    @with_actor_lock
    def find_fault(self, audit: AuditRequest, x: np.ndarray | Received) -> str:
        """Run an audit on this worker."""
        return find_fault(self.worker, audit, self._resolve_placeholder(x))

    @with_warnings_returned
    @with_actor_lock
    def on_gpu(self, call: bytes) -> Any:
        """Run server-side training on this actor's GPU.

        ``call`` has the arguments of ``run_server_work_on_gpu``, pickled.
        """
        return run_server_work_on_gpu(self.worker, *ray.cloudpickle.loads(call))

    @with_actor_lock
    def save_rows(self, file: Path) -> int:
        """Write the per-client state of this worker to a file. Return the number of files written."""
        return checkpoint.save_rows(self.worker.rows, file)

    @with_actor_lock
    def rows_packed(self) -> np.ndarray:
        """Return this worker's rows as the bytes of a file, for a coordinator on another node."""
        return np.frombuffer(checkpoint.rows_packed(self.worker.rows), np.uint8)

    @with_actor_lock
    def load_rows(self, files: list[Path], *contents: np.ndarray) -> np.ndarray:
        """Replace this worker's rows by those in files, or in the bytes of files. Return the ids of their clients."""
        contained = [*files, *(c.data for c in contents)]
        return checkpoint.load_client_state_rows(
            self.worker.rows, contained, self.worker.examples.shards.number
        )

    def find_storage_obstacle(self, url: str, token: str) -> str:
        """See ``remote_rows.diagnose_folder_access``."""
        return client_checkpoints_at_url.diagnose_folder_access(url, token)

    @with_actor_lock
    def upload_rows(self, url: str, name: str) -> RemoteRowFile:
        """Write this worker's rows into a checkpoint behind a URL."""
        return client_checkpoints_at_url.upload_worker_rows(self.worker.rows, url, name)

    @with_actor_lock
    def download_rows(self, files: list[RemoteRowFile]) -> np.ndarray:
        """As ``load_client_state_rows``, from behind a URL."""
        return checkpoint.load_client_state_rows(
            self.worker.rows,
            client_checkpoints_at_url.download_one_at_a_time(files),
            self.worker.examples.shards.number,
        )


def touch(array: np.ndarray) -> None:
    """Map every page of an array in shared memory, so that the first rounds do not wait for page faults."""
    array.reshape(-1)[:: max(1, PAGE // array.itemsize)].sum()
