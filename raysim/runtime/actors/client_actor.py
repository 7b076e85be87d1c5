"""A client actor: a host in a Ray worker process. A plain class, which ``actor_pool.py`` wraps for Ray."""

from __future__ import annotations

import functools
import operator
import os
import threading
import warnings
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import ray
import ray.cloudpickle
import torch

from raysim.channel.answer import answer
from raysim.channel.at_server.server_side import work_on
from raysim.channel.exchange import Node, Partial
from raysim.core.machine import vectors
from raysim.core.plugin import ConfigError
from raysim.core.warning_categories import WarningRecord, records_of
from raysim.engine.examples.file_array import AnyArray, FileArray
from raysim.engine.host import Host, Setup
from raysim.engine.machine import gpu_memory
from raysim.engine.machine.allocator import give_back, resident, reuse_memory
from raysim.engine.machine.kernels import kernels
from raysim.engine.machine.threads import put_back, use
from raysim.engine.machine.torch_defaults import torch_defaults
from raysim.runtime.actors import transport
from raysim.runtime.audit.on_host import Audit, find_fault
from raysim.runtime.cluster import local_ray
from raysim.runtime.listeners.events import hear_warnings
from raysim.runtime.snapshot import snapshot
from raysim.stored import checkpoint

PAGE = 4096  # bytes


def one_at_a_time(method: Callable[..., Any]) -> Callable[..., Any]:
    """Serialise an actor's calls, which arrive both through Ray and over its line, and keep their warnings."""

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
    """Return a method's result with the actor's warnings since the last such call: its own output is never seen."""

    @functools.wraps(method)
    def wrapper(actor: ClientActor, *given: Any) -> tuple[Any, list[WarningRecord]]:
        with actor.busy:
            result = method(actor, *given)
            records = actor.warned
            actor.warned = []
        return result, records

    return wrapper


class ClientActor:
    """Hosts clients in this process. Arguments as for ``set_up``; without any, the experiment follows later."""

    def __init__(
        self, setup: Setup | None = None, threads: int | None = None, fraction: float = 0.0, *arrays: AnyArray
    ) -> None:
        self.busy = threading.RLock()
        self.warned: list[WarningRecord] = []
        self.line: transport.LineListener | None = None
        self.threads: tuple[int, int] | None = None
        reuse_memory()
        local_ray.shield_only_this_process()
        if setup is not None:
            self.set_up(setup, threads, fraction, *arrays)

    @with_warnings
    @one_at_a_time
    def set_up(self, setup: Setup, threads: int | None, fraction: float, *arrays: AnyArray) -> str:
        """Host an experiment, in place of the current one; return the execution form that it can use here.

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
        self.host: Any = None  # frees its memory first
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
        self.host = Host(replace(setup, dataset=dataset), "cuda" if fraction > 0 else "cpu")
        if 4 * self.host.network.P >= vectors.LARGE:
            give_back()
        vectors.reuse(True)
        return self.host.form_name

    @one_at_a_time
    def forget(self) -> None:
        """Free the memory of the experiment, to wait for another."""
        self.host = None
        vectors.reuse(False)
        gpu_memory.empty_cache()
        give_back()

    def pid(self) -> int:
        """Return the process id, which also shows that the actor is alive."""
        return os.getpid()

    def node(self) -> tuple[str, dict[str, str]]:
        """Return the id of this node, and the kernels that compute here."""
        return ray.get_runtime_context().get_node_id(), kernels(self.host.device.type)

    def resident(self) -> int:
        """Return the memory of this process in bytes."""
        return resident()

    def listen(self) -> transport.Address:
        """Also accept exchanges from this machine directly, without Ray."""
        self.line = transport.LineListener(self.exchange)
        return self.line.address

    @with_warnings
    @one_at_a_time
    def exchange(self, call: bytes, *beside: np.ndarray) -> Partial:
        """Answer an exchange.

        Args:
            call: the ``Exchange``, pickled (as separate arguments its fields would cost a tenth of a millisecond each),
                with references in place of tensors.
            beside: shared values sent through the object store.
        """
        exchange = ray.cloudpickle.loads(call)
        memory = self.line.memory if self.line else None
        values = [transport.unpack_shared(value, memory, beside) for value in exchange.values]
        host = self.host.of_kind(exchange.kind)
        return transport.pack_answer(answer(host, exchange.with_values(values)), memory)

    def exchange_apart(self, call: bytes, *beside: np.ndarray) -> tuple[Any, Any]:
        """As ``exchange``, with the sums as a second result, which stays on this node for ``add``."""
        partial, records = self.exchange(call, *beside)
        return (replace(partial, nodes={}), records), partial.nodes

    def add(self, blocks: int, *sums: dict[Node, tuple[np.ndarray, ...]]) -> dict[Node, tuple[Any, ...]]:
        """Add the sums of this node's actors, for a cohort of so many blocks, before they cross the network."""
        nodes = transport.add_sums(sums, blocks).nodes
        return {node: tuple(t.numpy() for t in values) for node, values in nodes.items()}

    @one_at_a_time
    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the host, such as "mix" or "rows.give". Its warnings wait for the next call that tells."""
        return operator.attrgetter(method)(self.host)(*arguments)

    call_and_tell = with_warnings(call)

    @one_at_a_time
    def find_fault(self, audit: Audit, x: np.ndarray) -> str:
        """Run an audit on this host."""
        return find_fault(self.host, audit, x)

    @with_warnings
    @one_at_a_time
    def on_gpu(self, call: bytes) -> Any:
        """Do some of the server's work; ``call`` has the arguments of ``work_on``, pickled."""
        return work_on(self.host, *ray.cloudpickle.loads(call))

    @one_at_a_time
    def save_rows(self, file: Path) -> int:
        """Write this host's rows. Return the number of files."""
        return checkpoint.save_rows(self.host.rows, file)

    @one_at_a_time
    def rows_packed(self) -> np.ndarray:
        """Return this host's rows as the bytes of a file, for a coordinator on another node."""
        return np.frombuffer(checkpoint.rows_packed(self.host.rows), np.uint8)

    @one_at_a_time
    def load_rows(self, files: list[Path], *contents: np.ndarray) -> np.ndarray:
        """Replace this host's rows by those in files, or in the bytes of files. Return the ids of their clients."""
        contained = [*files, *(c.data for c in contents)]
        return checkpoint.load_rows(self.host.rows, contained, self.host.examples.shards.number)


def touch(array: np.ndarray) -> None:
    """Map every page of an array in shared memory, so that the first rounds do not wait for page faults."""
    array.reshape(-1)[:: max(1, PAGE // array.itemsize)].sum()
