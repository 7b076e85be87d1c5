"""Pool of client actors on Ray: starts them, calls them, and replaces those that die."""

from __future__ import annotations

import contextlib
import functools
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import ray
from ray.exceptions import (
    GetTimeoutError,
    ObjectLostError,
    OutOfMemoryError,
    RayActorError,
    RayError,
    RayTaskError,
)

from raysim._actors import column_slices, transport
from raysim._actors.client_actor import ClientActor
from raysim._actors.cluster import placement_groups, reservations
from raysim._actors.cluster.bundles import actor_bundles
from raysim._actors.gloo_links import LinkError
from raysim._actors.node_transfers import BetweenNodes, PostedRowsRef
from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._actors.transport import ActorSocketClient
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.datasets.file_array import FileArray
from raysim._clients.hardware.hardware_fingerprint import actor_mismatch_warning
from raysim._clients.worker import WorkerSetup
from raysim._coordinator.worker_group import HostLost, LinksBroke, NoHosts
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import (
    InfrastructureWarning,
    ReproducibilityWarning,
    WarningRecord,
    reissue_warnings,
)
from raysim._exchange.channel.requests_and_replies import HEAVY, ROWS_LIMIT, Exchange, Partial

LOST = (RayActorError, ObjectLostError, OutOfMemoryError, LinkError)
STORED = 1 << 17
"""Minimum bytes of a slice of rows. Ray would pass a result below 100 kB through the coordinator."""
MANY = 4
"""A node with more active actors than this adds even small sums itself: that call is faster than the coordinator."""

Pair = tuple[int, int]
"""Indices of an actor that sends clients' state, and of the actor that receives it."""
Calls = Mapping[int, tuple[bytes, list[Any]]]
"""For each actor, its pickled request and the arrays that are passed as separate arguments."""


class ActorPool:
    """The Ray actors that train a run's clients, with their reserved resources and connections.

    Args:
        setup: the prepared experiment.
        placement: number of actors, and what each needs.
        tell: called with progress messages.
        reserved: resources reserved for the actors; None to reserve them now.
    """

    model_bytes = 0

    def __init__(
        self,
        setup: WorkerSetup,
        placement: Placement,
        tell: Callable[[str], Any],
        reserved: placement_groups.ActorReservation | None,
    ) -> None:
        self.placement = placement
        if not ray.is_initialized():  # for plans and benchmarks; Ray would start itself, open to the network
            placement_groups.connect(replace(placement, address=None))
        self._put_setup_in_object_store(setup, tell)
        self.reserved = reserved or placement_groups.reserve(placement, tell)
        self.lines: list[ActorSocketClient | None] = [None] * placement.actors
        """Direct connections to the actors on this machine."""
        self.near = [False] * placement.actors
        """For each actor, True if it is on this node and shares its files."""
        self.nodes = [""] * placement.actors
        """The id of each actor's node."""
        self.kernels: list[dict[str, str]] = []
        self.absent: dict[int, Any] = {}
        """Actors that wait for a node while the run continues without them, each with its call of ``set_up``."""
        try:
            self.actors = list(self.reserved.actors or start_client_actors(placement, self.reserved))
            self._set_up_all_actors()
        except BaseException:
            self.end()
            raise

    @classmethod
    def of(
        cls,
        setup: WorkerSetup,
        placement: Placement,
        tell: Callable[[str], Any],
        reserved: placement_groups.ActorReservation | None,
    ) -> ActorPool:
        """Reuse the previous run's pool if its actors are alive on the same resources; otherwise start a new one."""
        reserved = reserved or placement_groups.lent_reservation()
        while _idle:
            pool = _idle.pop()
            if reserved and pool.reserved.has_same_group_and_slots(reserved) and not pool.dead_actors():
                pool._put_setup_in_object_store(setup, tell)
                pool._process_setup_replies(
                    [actor.set_up.remote(*pool._arguments()) for actor in pool.actors]
                )
                return pool
            pool.end()
            reserved = reserved and replace(reserved, actors=())  # they belonged to that pool
        return cls(setup, placement, tell, reserved)

    def _put_setup_in_object_store(self, setup: WorkerSetup, tell: Callable[[str], Any]) -> None:
        """Put the experiment into the object store."""
        self.setup, self.tell = setup, tell
        self.backend = setup.backend
        data = setup.dataset
        arrays = (data.x_train, data.y_train, data.x_test, data.y_test)
        self._arrays = [ray.put(a if isinstance(a, FileArray) else np.ascontiguousarray(a)) for a in arrays]
        nothing = np.empty(0)
        light = replace(data, x_train=nothing, y_train=nothing, x_test=nothing, y_test=nothing, groups=None)
        parameters = list(setup.module.parameters())
        self._light = ray.put(
            code_snapshot.attach_job_snapshot(
                transport.wrap_for_ray(replace(setup, dataset=light), parameters, read_only=True)
            )
        )
        self.model_bytes = sum(p.nbytes for p in parameters if p.requires_grad)
        self.heavy = self.model_bytes > HEAVY
        self.between.forget()
        self.between.model_bytes = self.model_bytes

    @functools.cached_property
    def between(self) -> BetweenNodes:
        """Sends large arrays to other nodes, and adds their sums."""
        return BetweenNodes(self.get, self.placement, lambda text: self.tell(text))

    def _arguments(self) -> tuple[Any, ...]:
        return self._light, self.placement.threads, self.placement.gpus_per_actor, *self._arrays

    # ---- starting and replacing ---

    def _set_up_all_actors(self) -> None:
        try:
            self._await(self.present)
        except LOST as error:
            warnings.warn(str(self.replace_dead(error)), InfrastructureWarning, stacklevel=2)

    @property
    def present(self) -> list[int]:
        """Indices of the actors that are set up and can take work."""
        return [i for i in range(len(self.actors)) if i not in self.absent]

    def _await(self, indices: list[int]) -> None:
        """Send the experiment to these actors, and wait until they are set up.

        Actors that have no node after ``Placement.wait`` seconds stay in ``absent``, if others can do their work.

        Raises:
            NoHosts: all nodes are lost, and none came in time.
        """
        self.absent |= {i: self.actors[i].set_up.remote(*self._arguments()) for i in indices}
        seconds = placement_groups.patience(self.placement)
        if isinstance(self.setup.dataset.x_train, FileArray):
            seconds += self.placement.timeout  # the node may have to load its data first
        begin = time.monotonic()
        due = reservations.EACH
        for_node = reservations.ResourceWait(actor_bundles(self.placement), self.placement.wait, self.tell)
        while self.admit(reservations.LOOK):
            waited = time.monotonic() - begin
            if self.absent.keys() <= placement_groups.actors_on_lost_nodes(self.placement, self.reserved):
                if self.present and waited >= self.placement.wait:
                    return
                self._check_node_wait_timeout(for_node)
            elif waited > seconds:
                raise RuntimeError(
                    f"The client actors did not start within {seconds:.0f} s. See `ray status` and the nodes' logs."
                )
            elif waited > due:
                due = waited + reservations.EACH
                self.tell(f"waiting for client actors to start; at most {seconds - waited:.0f} s")

    def _check_node_wait_timeout(self, for_node: reservations.ResourceWait) -> None:
        """Check the wait for a new node, and raise ``NoHosts`` if it has failed while no actor is left."""
        try:
            for_node.check()
        except ConfigError as error:
            if not self.present:
                raise NoHosts(f"All client actors died. {error}") from None

    def admit(self, seconds: float = 0.0) -> set[int]:
        """Wait up to ``seconds`` for absent actors, register those that are set up, and return the others."""
        if self.absent:
            ready, _ = ray.wait(list(self.absent.values()), num_returns=len(self.absent), timeout=seconds)
            calls = {i: self.absent.pop(i) for i in list(self.absent) if self.absent[i] in ready}
            try:
                self._register_started_actors(list(calls), list(calls.values()))
            except LOST:
                for i in calls:  # so that they are replaced: some have joined only in part
                    ray.kill(self.actors[i])
                raise
        return set(self.absent)

    def _register_started_actors(self, indices: list[int], calls: list[Any]) -> None:
        """Record the node of each of these actors, and open sockets to those on this machine."""
        if not indices:
            return
        self._process_setup_replies(calls)
        if self.backend != self.setup.backend:
            self._set_backend(indices)
        node_infos = self.get([self.actors[i].node.remote() for i in indices])
        here = ray.get_runtime_context().get_node_id()
        self.kernels += [kernels for _, kernels in node_infos]
        if text := actor_mismatch_warning(self.kernels):
            warnings.warn(text, ReproducibilityWarning, stacklevel=2)
        for i, (node_id, _) in zip(indices, node_infos, strict=True):
            self.nodes[i], self.near[i] = node_id, node_id == here
        self._reset_node_links()
        near = [i for i in indices if self.near[i]]
        addresses = self.get([self.actors[i].listen.remote() for i in near])
        for i, address in zip(near, addresses, strict=True):
            with contextlib.suppress(OSError, EOFError):  # on this node, but in another container
                self.lines[i] = ActorSocketClient(address)

    def _reset_node_links(self) -> None:
        far = self._remote_actors_by_node(self.present)
        self.between.reset({node: [self.actors[i] for i in actors] for node, actors in far.items()})

    def _process_setup_replies(self, calls: list[Any]) -> None:
        """Re-issue the warnings from ``set_up`` calls. If one actor fell back to another backend, all use it."""
        replies = self.get(calls)
        reissue_warnings(record for _, records in replies for record in records)
        if others := {backend for backend, _ in replies} - {self.backend, self.setup.backend}:
            self.set_backend("loop" if "loop" in others else min(others))

    def replace_dead(self, error: BaseException) -> HostLost:
        """Replace actors that do not answer until all do. Return an error that names them."""
        self._reset_node_links()  # so that no actor goes on waiting for the head
        replaced: set[int] = set()
        until = time.monotonic() + placement_groups.patience(self.placement)
        while True:
            dead = self.dead_actors()
            for i in dead:
                self.lines[i] = None
                ray.kill(self.actors[i])
                self.actors[i] = start(self.placement, self.reserved, i)
            replaced.update(dead)
            try:
                self._await(dead)
                # The round is repeated: if it is the first, it must not start from the rows of the interrupted attempt.
                self.get([self.actors[i].load_rows.remote([]) for i in self.present])
                break
            except LOST:  # Ray started an actor on a node that it does not yet know to be lost
                if time.monotonic() > until:
                    raise HostLost(
                        f"Client actors died ({type(error).__name__}), and so did their replacements."
                    ) from None
                time.sleep(1)
        kind, names = type(error).__name__, ", ".join(map(str, sorted(replaced)))
        self._reset_node_links()
        if not names and isinstance(error, LinkError):
            return LinksBroke(self.between.count_break(error))
        if not names:
            return HostLost(f"Client actors were unreachable for a moment ({kind}).")
        several = len(replaced) > 1
        if self.absent:
            return HostLost(
                f"Client actor{'s' * several} {names} died ({kind}). The run continues on {len(self.present)} of "
                f"{len(self.actors)} actors until the cluster has room for all again."
            )
        return HostLost(
            f"Client actor{'s' * several} {names} died ({kind}) and {'were' if several else 'was'} replaced."
        )

    def dead_actors(self) -> list[int]:
        """Return the indices of actors that have died or do not reply within a time limit that all of them share."""
        calls = {i: self.actors[i].pid.remote() for i in self.present}
        # An actor that waits for a slow transfer is healthy, and Ray reports one whose node is lost.
        seconds = max(placement_groups.START, self.placement.timeout * self.between.has_connected)
        answered, _ = ray.wait(list(calls.values()), num_returns=len(calls), timeout=seconds)
        return [i for i, call in calls.items() if call not in answered or not is_alive(call)]

    def set_backend(self, backend: str) -> None:
        """Set the backend of all actors, including those that replace dead ones later."""
        self.backend = backend
        self._set_backend(self.present)

    def _set_backend(self, indices: list[int]) -> None:
        self.get([self.actors[i].call.remote("set_backend", self.backend) for i in indices])

    def close(self) -> None:
        """End the actors, or let them wait for the next run if ``ActorReservation.again`` is set."""
        if code_snapshot.job_has_user_code():
            last = (
                run_exit_handlers.flush_files if self.reserved.again else run_exit_handlers.run_exit_handlers
            )
            run_exit_handlers.call_in_live_actors([self.actors[i] for i in self.present], last)
        if self.reserved.again:
            if self.heavy:
                with contextlib.suppress(RayError):  # the cluster is gone
                    for actor in self.actors:
                        actor.forget.remote()
            self._light = None
            self.between.forget()
            _idle.append(self)
        else:
            self.end()

    def end(self) -> None:
        """End the actors and free their resources."""
        with contextlib.suppress(RayError):  # the cluster is gone
            for actor in getattr(self, "actors", []):
                ray.kill(actor)
        self.between.reset({})
        self.reserved.release()

    # ---- calls ---

    @property
    def actors_sorted_by_node(self) -> list[int]:
        """Indices of the available actors, sorted so that those on one node are adjacent."""
        first: dict[str, int] = {}
        node_order = [first.setdefault(node, i) for i, node in enumerate(self.nodes)]
        return sorted(self.present, key=node_order.__getitem__)

    def _remote_actors_by_node(self, actors: Iterable[int]) -> dict[str, list[int]]:
        """Return those of these actors that are on other nodes than the coordinator, by node."""
        nodes: dict[str, list[int]] = {}
        for i in actors:
            if not self.near[i]:
                nodes.setdefault(self.nodes[i], []).append(i)
        return nodes

    def store(self, array: np.ndarray, actors: Sequence[int]) -> dict[int, Any]:
        """Send a large array to these actors' nodes unless it is there; return each actor's reference to it."""
        return dict(zip(actors, self.between.send(array, [self.nodes[i] for i in actors]), strict=True))

    def post(self, method: str, calls: Mapping[Pair, tuple[Any, ...]]) -> dict[Pair, PostedRowsRef]:
        """Start the calls of a worker's method whose results can go directly from node to node.

        Return a placeholder for each such pair of sender and receiver. The other calls are not made.
        """
        nodes = {pair: (self.nodes[pair[0]], self.nodes[pair[1]]) for pair in calls}
        direct = [pair for pair in calls if self.between.can_send_directly(*nodes[pair])]
        posted = self.between.post(method, {nodes[pair]: calls[pair] for pair in direct})
        return dict(zip(direct, posted, strict=True))

    def exchange(
        self,
        exchange: Exchange,
        parts: list[tuple[int, RoundPlan]],
        before: Callable[[Mapping[int, Sequence[Any]]], None] = lambda _: None,
    ) -> list[tuple[Partial, list[WarningRecord]]]:
        """Run an exchange on several actors at once.

        Args:
            exchange: the exchange; its plan is ignored.
            parts: actors, and the part of the cohort that each trains.
            before: called while the shared values are on their way, with the objects that each actor waits for.

        Returns:
            The result of each part, with the warnings raised by it. The first has the sums or combined rows of all.

        Raises:
            One of ``LOST``: actors have died.
        """
        self.between.note_round(exchange.plan.round)
        memories = {i: line.memory if (line := self.lines[i]) else None for i, _ in parts}
        unpacked = transport.ActorRequestPacker(exchange, dict(parts), memories)
        self.between.evict_stale_arrays(unpacked.large_arrays)
        requests = unpacked.pack(self.store)
        before({i: beside for i, (_, beside) in requests.items()})
        replies, reduced = (
            self._call_actors_and_aggregate if exchange.combine else self._call_actors_and_sum
        )(exchange, requests)
        found = [(partial, memories[i]) for i, (partial, _) in zip(requests, replies, strict=True)]
        partials = transport.unpack_replies(
            [*found, *((each, None) for each in reduced)], exchange.plan.blocks
        )
        if exchange.combine:
            partials[0].rows = partials[-1].rows
        return list(zip(partials, (records for _, records in replies), strict=False))

    def _call_actors_and_sum(self, exchange: Exchange, requests: Calls) -> tuple[list[Any], list[Partial]]:
        """Call the actors. Return their replies, and the partial sums that remote nodes have already added.

        Each node adds the sums of its actors. If these are large, each node then adds one slice of all columns.
        """
        has_sums = exchange.reduce in ("mean", "sum") and not exchange.hold
        far = self._remote_actors_by_node(requests) if has_sums else {}
        holds = len(far) > 1 and self.heavy and self.between.ensure_connected()
        blocks, calls, lone, added = exchange.plan.blocks, {}, {}, {}
        for node, actors in far.items():
            relay = self.between.relay(node)
            if holds and len(actors) == 1 and self.actors[actors[0]] is relay:
                call, beside = requests[actors[0]]
                calls[actors[0]] = relay.exchange_and_keep_sums.remote(call, *beside)
                lone[node] = actors[0]
            elif holds or len(actors) > (1 if self.heavy else MANY):
                apart = [self._call_with_num_returns(i, "exchange_apart", 2, requests[i]) for i in actors]
                calls |= {i: reply for i, (reply, _) in zip(actors, apart, strict=True)}
                added[node] = relay.add_sums_on_node.remote(blocks, holds, *(sums for _, sums in apart))
        called = [calls.get(i) or self._call(i, *requests[i]) for i in requests]
        replies = dict(zip(requests, self._await_replies(called), strict=True))
        sums = dict(zip(added, self.get(list(added.values())), strict=True)) if added else {}
        for node, i in lone.items():
            replies[i], sums[node] = replies[i]
        held = {node: each for node, each in sums.items() if column_slices.placeholder_array_bytes(each)}
        reduced = [each for node, each in sums.items() if node not in held]
        if len(held) > 1:
            reduced.append(self.between.add(held, blocks))
        else:
            reduced += [self.get(self.between.relay(node).pop_held_sums.remote()) for node in held]
        return list(replies.values()), list(map(Partial, reduced))

    def _call_actors_and_aggregate(
        self, exchange: Exchange, requests: Calls
    ) -> tuple[list[Any], list[Partial]]:
        """Call the actors, and let some of them aggregate one slice of columns each. Return replies and result."""
        actors = list(requests)
        size = len(exchange.plan.ids_C) * self.model_bytes
        nodes = len({self.nodes[i] for i in actors})
        count = max(1, min(nodes, size // len(actors) // STORED), -(-2 * size // ROWS_LIMIT))
        sent = [
            self._call_with_num_returns(i, "exchange_in_slices", 1 + count, requests[i], count)
            for i in actors
        ]
        calls, *by_slice = zip(*sent, strict=True)
        combined = [
            self.actors[actors[number * len(actors) // count]].combine_rows.remote(exchange.combine, *rows)
            for number, rows in enumerate(by_slice)
        ]
        return self.get(list(calls)), [Partial(rows=[(np.concatenate(self.get(combined))[None],)])]

    def _call_with_num_returns(
        self, i: int, method: str, results: int, request: tuple[bytes, list[Any]], *more: Any
    ) -> Sequence[Any]:
        call, beside = request
        return getattr(self.actors[i], method).options(num_returns=results).remote(call, *more, *beside)

    def _call(self, i: int, call: bytes, beside: list[Any]) -> Any:
        """Call ``exchange`` of an actor, over its socket unless arrays must travel through the object store."""
        line = self.lines[i]
        if line is None or beside:
            return self.actors[i].exchange.remote(call, *beside)
        with contextlib.suppress(OSError):  # the actor is gone; waiting for the reply shows why
            line.call(call)
        return line

    def _await_replies(self, calls: list[Any]) -> list[Any]:
        by_line = {
            i: self._await_socket_reply(call)
            for i, call in enumerate(calls)
            if isinstance(call, ActorSocketClient)
        }
        by_ray = [call for call in calls if not isinstance(call, ActorSocketClient)]
        rest = iter(self.get(by_ray) if by_ray else [])
        return [by_line[i] if i in by_line else next(rest) for i in range(len(calls))]

    def _await_socket_reply(self, line: ActorSocketClient) -> Any:
        try:
            return line.reply(self.placement.timeout)
        except TimeoutError:
            raise _actor_timeout_error(self.placement.timeout) from None
        except (EOFError, OSError):
            self.get(self.actors[self.lines.index(line)].pid.remote())  # raises Ray's reason for its death
            raise RayActorError from None

    def get(self, refs: Any, timeout: float | None = None) -> Any:
        """Return the results of Ray calls.

        Raises:
            ConfigError: an actor cannot start.
            One of ``LOST``: actors have died.
            Exception: raised by a client.
        """
        timeout = timeout or self.placement.timeout
        try:
            return ray.get(refs, timeout=timeout)
        except (RayTaskError, RayActorError) as error:
            if reason := placement_groups.actor_start_failure_reason(error):
                raise ConfigError(f"Client actors cannot start: {reason}") from None
            raise error.cause if isinstance(error, RayTaskError) else error from None
        except GetTimeoutError:
            raise _actor_timeout_error(timeout) from None


_idle: list[ActorPool] = []
"""The pool of the previous run, if its actors wait for another one."""


def run_actor_exit_handlers() -> None:
    """Run the user's exit handlers in this actor, and in the client actors that wait for its next run."""
    for pool in _idle if code_snapshot.job_has_user_code() else ():
        run_exit_handlers.call_in_live_actors(pool.actors, run_exit_handlers.run_exit_handlers)
    run_exit_handlers.run_exit_handlers()


def start(placement: Placement, reserved: placement_groups.ActorReservation, i: int) -> Any:
    """Start client actor ``i`` without waiting for it, and return its handle."""
    return ray.remote(**placement_groups.options(placement, reserved, i))(ClientActor).remote()


def start_client_actors(placement: Placement, reserved: placement_groups.ActorReservation) -> tuple[Any, ...]:
    """Start all client actors without waiting for them."""
    return tuple(start(placement, reserved, i) for i in range(placement.actors))


def _actor_timeout_error(seconds: float) -> RuntimeError:
    return RuntimeError(
        f"The client actors did not answer within {seconds:.0f} s. If a round takes that long, increase "
        "placement.timeout; otherwise see `ray status`."
    )


def is_alive(call: Any) -> bool:
    """Return whether a Ray call ended without the loss of its actor."""
    try:
        ray.get(call)
    except LOST:
        return False
    return True
