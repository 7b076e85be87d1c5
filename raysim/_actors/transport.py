"""Transport of experiments, calls and arrays between the coordinator and its client actors.

Ray reaches actors on any machine. An actor on the coordinator's machine also has a ``ActorSocketClient``, which is much
faster for small models: a Unix socket for calls (some 50 µs each, where Ray takes milliseconds), and memory that both
processes map for arrays, which are copied once instead of being serialised. Ray still starts the actors and notices
when they die.

Large arrays go through Ray's object store (``node_transfers.py``), which brings each to a node once.
"""

from __future__ import annotations

import contextlib
import io
import math
import mmap
import os
import pickle
import secrets
import socket
import threading
import traceback
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from multiprocessing import AuthenticationError
from multiprocessing.connection import Client, Listener
from typing import Any

import numpy as np
import ray
import ray.cloudpickle
import torch
from torch import Tensor

from raysim._actors import dataloader_worker_pickling
from raysim._actors.cluster import placement_groups
from raysim._actors.column_slices import add_sums_in_tree
from raysim._actors.pickler import Pickler, is_plain_tensor, tensor_identity_key
from raysim._actors.snapshot import code_snapshot
from raysim._actors.snapshot.variable_paths import variable_value_at_path
from raysim._clients.broadcast_table import LazyTable, Table
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.hardware.memory_alignment import align_tensor
from raysim._clients.neural_network import pickle_parametrized_layers
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError
from raysim._core.user_code import import_paths
from raysim._exchange.channel.requests_and_replies import Exchange, Partial
from raysim.data import Loaders, TorchDataset

SIDE = 4 << 20  # bytes of shared memory each way; for larger messages Ray's object store is as fast
ALIGN = 64  # bytes, as in _clients/hardware/memory_alignment.py
KEY = 32  # bytes of the socket's authentication key
NUMBER = 8  # bytes of a call's number, which also prefixes its reply


# ---- arrays ---


@dataclass(frozen=True)
class SharedArrayRef:
    """The location of an array in shared memory."""

    offset: int
    shape: tuple[int, ...]
    dtype: str


@dataclass(frozen=True)
class CallArgumentRef:
    """Placeholder for an array that is sent separately, as a further argument of the call."""

    number: int


@dataclass(frozen=True)
class TableRef:
    """A ``Table`` whose rows are sent as any other tensor: together, or in a list one by one."""

    rows: SharedArrayRef | CallArgumentRef | list[CallArgumentRef]
    group_N: np.ndarray


class SharedMemory:
    """Memory mapped by two processes, with a side for each: 0 is written by the coordinator, 1 by the actor.

    A call and its reply alternate, so each message overwrites its side from the beginning (``begin``).

    Args:
        file: descriptor of an open file of 2 * SIDE bytes.
    """

    def __init__(self, file: int) -> None:
        self._bytes = np.frombuffer(mmap.mmap(file, 2 * SIDE), np.uint8)
        self._next = 0

    def begin(self) -> None:
        """Start a new message."""
        self._next = 0

    def put(self, side: int, array: np.ndarray | list[np.ndarray]) -> SharedArrayRef | None:
        """Copy an array, or a list of its rows, into one side of the memory. Return None if it does not fit."""
        whole = not isinstance(array, list)
        shape, dtype = (
            (array.shape, array.dtype) if whole else ((len(array), *array[0].shape), array[0].dtype)
        )
        size = dtype.itemsize * math.prod(shape)
        if size > SIDE - self._next:
            return None
        ref = SharedArrayRef(side * SIDE + self._next, shape, dtype.str)
        if whole:
            self.get(ref)[...] = array
        else:
            np.stack(array, out=self.get(ref))
        self._next += -(-size // ALIGN) * ALIGN
        return ref

    def get(self, ref: SharedArrayRef) -> np.ndarray:
        """Return a view of an array in the memory; it is valid until the writer's next message."""
        dtype = np.dtype(ref.dtype)
        end = ref.offset + dtype.itemsize * math.prod(ref.shape)
        return self._bytes[ref.offset : end].view(dtype).reshape(ref.shape)


def is_small_enough_to_inline(array: np.ndarray) -> bool:
    """Return whether an array is small enough to travel with a call, and not through the object store."""
    return array.nbytes <= placement_groups.inline_bytes()


Store = Callable[[np.ndarray, list[int]], dict[int, Any]]
"""Brings a large array to some actors, and returns the argument by which each reads it."""


class ActorRequestPacker:
    """Packs an exchange into one request for each actor. What all of them receive is pickled only once.

    Tensors and the rows of tables become references to shared memory, if an actor has enough of it free. For all others
    they are sent through Ray. Of a table with a row for each task, an actor gets only the rows that its clients need.

    Args:
        exchange: the exchange; its plan is ignored.
        parts: the part of the cohort that each actor trains.
        memories: shared memory by actor.
    """

    def __init__(
        self, exchange: Exchange, parts: dict[int, RoundPlan], memories: dict[int, SharedMemory | None]
    ) -> None:
        values = exchange.values
        self._memories = memories
        self._parts = dict(parts)
        self._tables = {k: value for k, value in enumerate(values) if _is_table_of_floats(value)}
        self._arrays: dict[int, Any] = {
            k: tensor_to_numpy(v) for k, v in enumerate(values) if _has_numpy_type(v)
        }
        self._versions: dict[int, list[int]] = {}
        """The rows of tables by task that each actor needs; empty if all get whole tables."""
        by_task = [table for table in values if isinstance(table, Table) and not len(table.group_N)]
        if by_task and all(map(_is_table_of_floats, by_task)):
            self._select_needed_model_versions()
        for k, table in self._tables.items():
            is_by_row = self._versions and not len(table.group_N)
            self._arrays[k] = (
                list(map(tensor_to_numpy, table.rows)) if is_by_row else tensor_to_numpy(table.rows_GP)
            )
        others = (None if k in self._arrays else value for k, value in enumerate(values))
        self._common = pickle_value(exchange.with_values(others, plan=None))

    def _select_needed_model_versions(self) -> None:
        """Record which model versions each actor's asynchronous tasks start from, and renumber them per actor."""
        for i, part in self._parts.items():
            if part.tasks.start_C is not None:
                needed, start_C = np.unique(part.tasks.start_C, return_inverse=True)
                self._versions[i] = needed.tolist()
                self._parts[i] = replace(part, tasks=replace(part.tasks, start_C=start_C))

    @property
    def large_arrays(self) -> list[np.ndarray]:
        """The arrays that may go through the object store."""
        each = (array if isinstance(array, list) else [array] for array in self._arrays.values())
        return [array for arrays in each for array in arrays if not is_small_enough_to_inline(array)]

    def pack(self, store: Store) -> dict[int, tuple[bytes, list[Any]]]:
        """Return each actor's pickled request, and the arrays that are passed as separate arguments of the call."""
        references: dict[int, dict[int, Any]] = {i: {} for i in self._parts}
        beside: dict[int, list[Any]] = {i: [] for i in self._parts}

        def by_ray(array: np.ndarray, actors: list[int]) -> dict[int, CallArgumentRef]:
            is_small = not actors or is_small_enough_to_inline(array)
            for i, argument in (dict.fromkeys(actors, array) if is_small else store(array, actors)).items():
                beside[i].append(argument)
            return {i: CallArgumentRef(len(beside[i]) - 1) for i in actors}

        for memory in filter(None, self._memories.values()):
            memory.begin()
        for k, array in self._arrays.items():
            found = self._array_refs_per_actor(array, by_ray)
            for i, actor_references in references.items():
                actor_references[k] = (
                    TableRef(found[i], self._tables[k].group_N) if k in self._tables else found[i]
                )
        pickled = lambda i: pickle.dumps(_PickledExchange(self._common, references[i], self._parts[i]))
        return {i: (pickled(i), beside[i]) for i in self._parts}

    def _array_refs_per_actor(
        self, array: Any, by_ray: Callable[[np.ndarray, list[int]], dict[int, CallArgumentRef]]
    ) -> dict[int, Any]:
        """Return each actor's reference to an array: in shared memory if it fits, otherwise through Ray.

        If ``array`` is a list of model versions, each actor gets only those that it needs.
        """
        is_list = isinstance(array, list)
        found: dict[int, Any] = {}
        for i, memory in self._memories.items():
            needed = [array[row] for row in self._versions[i]] if is_list else array
            if memory and (reference := memory.put(0, needed)):
                found[i] = reference
        others = [i for i in self._parts if i not in found]
        if not is_list:
            return found | by_ray(array, others)
        rows = [by_ray(row, [i for i in others if g in self._versions[i]]) for g, row in enumerate(array)]
        return found | {i: [rows[g][i] for g in self._versions[i]] for i in others}


@dataclass(frozen=True)
class _PickledExchange:
    """A request that unpickles as an ``Exchange``, with references in place of its tensors."""

    common: bytes
    references: dict[int, Any]
    plan: RoundPlan

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle_exchange, (self.common, self.references, self.plan)


def _unpickle_exchange(common: bytes, references: dict[int, Any], plan: RoundPlan) -> Exchange:
    exchange = ray.cloudpickle.loads(common)
    return exchange.with_values(
        (references.get(k, value) for k, value in enumerate(exchange.values)), plan=plan
    )


def resolve_array_refs(value: Any, memory: SharedMemory | None, beside: Sequence[Any]) -> Any:
    """In the actor, replace a reference in a request by its tensor or table, without copying the data."""
    if isinstance(value, TableRef):
        if isinstance(value.rows, list):
            return LazyTable([resolve_array_refs(row, memory, beside) for row in value.rows], value.group_N)
        return Table(resolve_array_refs(value.rows, memory, beside), value.group_N)
    if isinstance(value, SharedArrayRef):
        assert memory is not None, "references are made for this memory"
        return as_tensor(memory.get(value))
    if isinstance(value, CallArgumentRef):
        return as_tensor(beside[value.number])
    return value


def _has_numpy_type(value: Any) -> bool:
    """Return whether a value is a tensor that can travel as an array. Others, as of bfloat16, are pickled."""
    if not isinstance(value, Tensor):
        return False
    try:
        torch.empty(0, dtype=value.dtype).numpy()
    except TypeError:
        return False
    return value.layout == torch.strided


def _is_table_of_floats(value: Any) -> bool:
    """Return whether a value is a plain, non-empty table of float32 rows, which can travel as arrays.

    Other tables are pickled: NumPy lacks some of torch's types, and a subclass may have more fields.
    """
    return type(value) in (Table, LazyTable) and len(value.rows) > 0 and value.rows[0].dtype == torch.float32


def tensor_to_numpy(x: Tensor) -> np.ndarray:
    """Return a tensor as a NumPy array, which readers map from Ray's store; a tensor would be copied for each."""
    return x.detach().cpu().contiguous().numpy()


def pack_reply(partial: Partial, memory: SharedMemory | None) -> Partial:
    """Replace the tensors of an actor's reply by references to shared memory, or by arrays."""

    def pack(values: tuple[Any, ...]) -> tuple[Any, ...]:
        arrays = tuple(v.cpu().numpy() for v in values)
        refs = (memory.put(1, a) if memory else None for a in arrays)
        return tuple(a if ref is None else ref for a, ref in zip(arrays, refs, strict=True))

    if memory:
        memory.begin()
    nodes = {node: pack(values) for node, values in partial.nodes.items()}
    return replace(partial, nodes=nodes, rows=[pack(values) for values in partial.rows])


def unpack_replies(replies: Sequence[tuple[Partial, SharedMemory | None]], blocks: int) -> list[Partial]:
    """Return replies whose tensors are copies: shared memory is reused, and the object store is read-only.

    Sums are read in place and added without a prior copy. The first reply gets the result.

    Args:
        replies: each with the memory that it refers to.
        blocks: number of blocks in the cohort.
    """
    sums, partials = [], []
    for partial, memory in replies:
        read = lambda v, memory=memory: memory.get(v) if memory and isinstance(v, SharedArrayRef) else v
        sums.append({node: tuple(map(read, values)) for node, values in partial.nodes.items()})
        rows = [tuple(torch.from_numpy(np.array(read(v))) for v in values) for values in partial.rows]
        partials.append(replace(partial, nodes={}, rows=rows))
    if partials:
        partials[0].nodes = add_sums_in_tree(sums, blocks).unshared_nodes()
    return partials


# ---- sockets to actors on this machine ---


@dataclass(frozen=True)
class Address:
    """The address at which an actor listens."""

    path: str
    key: bytes


class ActorSocketClient:
    """The coordinator's end of a Unix socket to an actor on the same machine. It carries one call at a time.

    Args:
        address: the address at which the actor listens.

    Raises:
        OSError: nothing listens at that address; the actor may be in another container.
    """

    def __init__(self, address: Address) -> None:
        self.connection = Client(address.path, "AF_UNIX", authkey=address.key)
        self.memory = self._share_memory()
        self._number = 0

    def _share_memory(self) -> SharedMemory | None:
        """Send the actor an anonymous in-memory file that both processes map; it is freed with the processes."""
        if not hasattr(os, "memfd_create"):  # Linux only
            self.connection.send_bytes(b"")
            return None
        file = os.memfd_create("raysim")
        try:
            os.ftruncate(file, 2 * SIDE)  # pages are allocated when they are written
            self.connection.send_bytes(b"memory")
            with socket.fromfd(self.connection.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as stream:
                socket.send_fds(stream, [b"m"], [file])
            self.connection.recv_bytes()  # the actor has mapped it: Ray calls may refer to it too
            return SharedMemory(file)
        finally:
            os.close(file)

    def call(self, message: bytes) -> None:
        """Send a call; ``reply`` waits for its result."""
        self._number += 1
        self.connection.send_bytes(self._number.to_bytes(NUMBER, "little") + message)

    def reply(self, seconds: float) -> Any:
        """Return the result of the last call. Late replies to earlier calls are dropped.

        Raises:
            TimeoutError: it takes longer.
            EOFError: the actor is gone.
            Exception: raised by the call.
        """
        while True:
            if not self.connection.poll(seconds):
                raise TimeoutError
            reply = self.connection.recv_bytes()
            if int.from_bytes(reply[:NUMBER], "little") == self._number:
                break
        result, error = ray.cloudpickle.loads(reply[NUMBER:])
        if error is not None:
            raise error
        return result


class ActorSocketServer:
    """The actor's end of the Unix socket: a thread that serves one caller until it disconnects.

    Args:
        reply: computes the result of a call.
    """

    def __init__(self, reply: Callable[[bytes], Any]) -> None:
        key = secrets.token_bytes(KEY)
        self.memory: SharedMemory | None = None
        self._handle_call = reply
        try:
            self._listener = Listener(family="AF_UNIX", authkey=key)
        except OSError:  # TMPDIR is too long for the path of a socket; Linux also has sockets without a file
            self._listener = Listener(f"\0raysim-{secrets.token_hex(8)}", "AF_UNIX", authkey=key)
        self._threads = torch.get_num_threads()
        self.address = Address(os.fsdecode(self._listener.address), key)  # type: ignore[arg-type]
        threading.Thread(target=self._serve_calls, name="raysim-calls", daemon=True).start()

    def _serve_calls(self) -> None:
        torch.set_num_threads(self._threads)  # this setting is per thread
        # Otherwise this thread would take the core from the caller, which has other actors to call.
        if hasattr(os, "SCHED_BATCH"):
            with contextlib.suppress(OSError):
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        with (
            contextlib.suppress(EOFError, OSError),
            self._listener,
            self._accept_authenticated() as connection,
        ):
            if connection.recv_bytes():
                with socket.fromfd(connection.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as stream:
                    _, (file,), _, _ = socket.recv_fds(stream, 1, 1)
                self.memory = SharedMemory(file)
                os.close(file)
                connection.send_bytes(b"mapped")
            while True:
                call = connection.recv_bytes()
                connection.send_bytes(call[:NUMBER] + self._call_and_pickle_result(call[NUMBER:]))

    def _accept_authenticated(self) -> Any:
        """Accept connections until one has the right authentication key, and return that one."""
        while True:
            with contextlib.suppress(AuthenticationError):
                return self._listener.accept()

    def _call_and_pickle_result(self, call: bytes) -> bytes:
        try:
            return pickle_value((self._handle_call(call), None))
        except Exception as error:  # sent to the caller
            try:
                return ray.cloudpickle.dumps((None, error))
            except Exception:  # it cannot be pickled
                return ray.cloudpickle.dumps((None, RuntimeError("".join(traceback.format_exception(error)))))


def pickle_value(value: Any) -> bytes:
    """Pickle by value what the other process cannot import, as cloudpickle does, but faster in other cases."""
    if ray.cloudpickle.list_registry_pickle_by_value():
        return ray.cloudpickle.dumps(value)
    try:
        plain = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    except Exception:  # such as lambdas
        return ray.cloudpickle.dumps(value)
    return ray.cloudpickle.dumps(value) if b"__main__" in plain else plain


# ---- experiments that use the user's modules ---


# Every process that receives an experiment imports this module.
dataloader_worker_pickling.enable_cloudpickle_in_worker()


def wrap_for_ray(
    value: Any, tensors: Iterable[Tensor] = (), read_only: bool = False, always: bool = False
) -> Any:
    """Wrap an experiment for Ray so that another process finds the same user modules as this one.

    Args:
        value: the experiment, or its outcome.
        tensors: tensors in ``value``. If their total is large they travel as arrays, as pickling copies them thrice.
        read_only: the receiver never writes to these, so it may use them in its node's object store.
        always: wrap in any case; for values other than experiments that may hold the user's data sets.
    """
    apart = {tensor_identity_key(t): t.detach() for t in tensors if is_plain_tensor(t)}
    if sum(t.nbytes for t in apart.values()) < mmap_tensor_pool.LARGE:
        apart = {}
    needed = always or import_paths.added or apart or code_snapshot.job_has_user_code()
    needed = needed or _holds_user_datasets(value) or _has_parametrized_network(value)
    return _PortablePayload(value, apart, read_only) if needed else value


def _holds_user_datasets(value: Any) -> bool:
    """Return whether an experiment or its setup holds the user's data sets, which are often slices of one tensor."""
    items = getattr(getattr(value, "dataset", None), "items", None)
    return items is not None or isinstance(getattr(value, "data", None), (TorchDataset, Loaders))


def _has_parametrized_network(value: Any) -> bool:
    """Return whether an experiment, its setup or its outcome holds a network that torch refuses to pickle."""
    fields = getattr(value, "__dict__", {})
    if any(map(pickle_parametrized_layers.has_parametrized_layer, fields.values())):
        return True
    return any(_has_parametrized_network(fields[name]) for name in ("base", "model") if name in fields)


@dataclass(frozen=True)
class _PortablePayload:
    """A value that is pickled with raysim's ``Pickler``, with the user's import paths, and large tensors as arrays."""

    value: Any
    apart: dict[tuple[Any, ...], Tensor]
    read_only: bool

    def __reduce__(self) -> tuple[Any, ...]:
        file = io.BytesIO()
        large: list[np.ndarray] = []  # inside the pickle, a data set would be copied three more times
        stays_inside = lambda buffer: buffer.raw().nbytes < SIDE or large.append(np.asarray(buffer.raw()))
        Pickler(file, self.apart, code_snapshot.variable_path_finder(), stays_inside).dump(self.value)
        arrays = {key: t.view(-1).view(torch.uint8).numpy() for key, t in self.apart.items()}
        return _unpickle_payload, (tuple(import_paths.added), file.getvalue(), large, arrays, self.read_only)


class _Unpickler(pickle.Unpickler):
    apart: dict[tuple[Any, ...], Tensor]

    def persistent_load(self, pid: Any) -> Any:
        """Return a tensor that was sent as a separate array, or this process's value of a module's variable."""
        return variable_value_at_path(tuple(pid)) if isinstance(pid, list) else self.apart[pid]


def _unpickle_payload(
    folders: tuple[str, ...],
    pickled: bytes,
    large: list[np.ndarray],
    arrays: dict[tuple[Any, ...], np.ndarray],
    read_only: bool,
) -> Any:
    unpickler = _Unpickler(io.BytesIO(pickled), buffers=map(np.copy, large))
    adopt = align_tensor if read_only else Tensor.clone
    unpickler.apart = {p: adopt(as_tensor(a)).view(p[1]).as_strided(*p[2:]) for p, a in arrays.items()}
    import_paths.prepend_to_sys_path(folders)
    try:
        return unpickler.load()
    except ModuleNotFoundError as error:
        if not folders or error.name is None:
            raise
        raise ConfigError(
            f"The node {os.uname().nodename} has no module {error.name}, which the experiment uses, in "
            f"{' or '.join(folders)}. Upload it with: raysim submit --code FOLDER"
        ) from None
