"""The worker group on Ray: client actors on CPUs or fractions of GPUs, with one call per actor and exchange.

Actors send sums over their clients, not each client's vector. Per-client state (the "rows" that clients keep from round
to round) stays on the actor that trained the client last. If a new cohort needs it elsewhere, it moves from actor to
actor. On a cluster this happens during the previous round, if the next cohort is known.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import numpy as np
import ray
import ray.cloudpickle
import torch
from torch import Tensor

from raysim._actors.actor_pool import LOST, ActorPool, Pair
from raysim._actors.cluster import placement_groups
from raysim._actors.node_transfers import PostedRowsRef
from raysim._actors.snapshot import code_snapshot
from raysim._actors.snapshot.stale_variables import StaleVariableGuard
from raysim._actors.transport import is_small_enough_to_inline, tensor_to_numpy
from raysim._clients.backend_timing import TimingRequest, Timings
from raysim._clients.client_blocks import RoundPlan, assign_blocks_to_actors, split_evenly_over_actors
from raysim._clients.datasets.evaluation_sets import TEST, EvalResults, chunks
from raysim._clients.rows.gossip_mixing import Mixing, count_halo_transfer_chunks
from raysim._clients.worker import WorkerSetup
from raysim._coordinator.audit.audit_on_worker import AuditRequest
from raysim._coordinator.worker_group import HostLost, pool_loss_and_accuracy
from raysim._core.files.fsspec_storage import EXTRAS
from raysim._core.placement import Placement
from raysim._core.warning_categories import InfrastructureWarning, WarningRecord, reissue_warnings
from raysim._exchange.channel.at_server.split_exchange_by_network import run_exchange_per_kind
from raysim._exchange.channel.requests_and_replies import ROWS_LIMIT, Exchange, Partial
from raysim._experiment.storage.client_checkpoints_at_url import RemoteRowFile
from raysim._experiment.storage.manifest import CheckpointError

T = TypeVar("T")


class ClientStateTransfer(NamedTuple):
    """Per-client state on its way to an actor: the actor's index, the clients' ids, and a reference to their rows."""

    actor: int
    ids: np.ndarray
    rows: Any


def _group_transfers_by_actor(
    moves: list[ClientStateTransfer],
) -> dict[int, tuple[list[ClientStateTransfer], list[ClientStateTransfer]]]:
    """Group transfers by receiving actor, as (those through the object store, those directly between nodes)."""
    grouped: dict[int, tuple[list[ClientStateTransfer], list[ClientStateTransfer]]] = {}
    for move in moves:
        grouped.setdefault(move.actor, ([], []))[isinstance(move.rows, PostedRowsRef)].append(move)
    return grouped


class RayWorkerGroup:
    """Client actors as a worker group; see ``RunWorkerGroup``.

    Args:
        setup: the prepared experiment.
        pool: the actors.
        guard: watches the user's variables, if the actors have their own copies of them.
    """

    def __init__(self, setup: WorkerSetup, pool: ActorPool, guard: StaleVariableGuard | None = None) -> None:
        self.setup, self.pool, self.actors = setup, pool, pool.actors
        self.keeps_rows = False
        self.owner_N = np.full(setup.shards.number, -1, np.int64)
        """The actor that has each client's rows; -1 for none."""
        self._holders: dict[int, list[tuple[int, RoundPlan]]] = {}  # of the sums that actors hold, by ticket
        self._next_plan: Callable[[], RoundPlan] | None = None
        self._has_moved_ahead = False
        self._can_move_ahead = True  # until measurements between the rounds turn out to move rows too
        self._may_reach_storage = True  # until an actor fails to reach it
        self._guard = guard

    @classmethod
    def start(
        cls,
        setup: WorkerSetup,
        placement: Placement,
        tell: Callable[[str], Any] = lambda _: None,
        reserved: placement_groups.ActorReservation | None = None,
    ) -> RayWorkerGroup:
        """Start the actors; see ``ActorPool.of``."""
        guard = None
        if code_snapshot.job_has_user_code():
            rates = setup.equivalent and setup.equivalent.rates
            code = [rates.local if rates else setup.local, setup.module, setup.dataset.loss]
            guard = StaleVariableGuard(code, code_snapshot.current_sources())
        return cls(setup, ActorPool.of(setup, placement, tell, reserved), guard)

    @property
    def kernels(self) -> list[dict[str, str]]:
        """See ``RunWorkerGroup``."""
        return self.pool.kernels

    @property
    def nodes(self) -> list[str]:
        """The ids of the actors' nodes."""
        return self.pool.nodes

    @property
    def backend(self) -> str:
        """The backend in use; see ``LocalWorkerGroup.backend``."""
        return self.pool.backend

    def close(self) -> None:
        """See ``RunWorkerGroup``."""
        self.pool.close()

    def _replace_dead_actors(self, error: BaseException) -> HostLost:
        """Replace dead actors, and return the error to raise, since the per-client state on the actors is lost."""
        lost = self.pool.replace_dead(error)
        self.owner_N[:] = -1
        return lost

    # ---- exchanges ---

    def assign_blocks(self, plan: RoundPlan) -> list[tuple[int, RoundPlan]]:
        """Assign the blocks of a round to the actors: each gets consecutive blocks, with about equal work.

        Results do not depend on the assignment, because sums run over the blocks in a fixed order. The actors of a node
        get neighbouring blocks, whose sums they can add.
        """
        runs = assign_blocks_to_actors(plan, self.setup.local, self.setup.shards, len(self.pool.present))
        return [
            (i, plan.part(a, b))
            for i, (a, b) in zip(self.pool.actors_sorted_by_node, runs, strict=True)
            if b > a
        ]

    def exchange(self, exchange: Exchange) -> list[Partial]:
        """See ``WorkerGroup``."""
        if self._guard:
            self._guard.check(exchange.function)
        return run_exchange_per_kind(self._run_exchange_on_actors, self.setup, exchange)

    def _run_exchange_on_actors(self, exchange: Exchange) -> list[Partial]:
        try:
            if exchange.collect is not None:  # other actors may have joined since
                holders = self._holders[exchange.collect]
                return [partial for partial, _ in self.pool.exchange(exchange, holders)]
            self.pool.admit()
            parts = self.assign_blocks(exchange.plan)
            moves = self._send_client_state(parts) if self.keeps_rows else []
            if self._next_plan and self.keeps_rows and not exchange.measure:
                replies = self._exchange_with_state_prefetch(exchange, parts, moves)
            else:
                if moves and self._has_moved_ahead and exchange.measure:
                    self._can_move_ahead = False
                self.pool.get([call for _, call in self._receive_client_state(moves)])
                replies = self.pool.exchange(exchange, parts)
        except LOST as error:
            raise self._replace_dead_actors(error) from None
        if hold := exchange.hold:
            self._holders = {ticket: held for ticket, held in self._holders.items() if ticket in hold.wanted}
            self._holders[hold.ticket] = parts
        for (i, part), (partial, records) in zip(parts, replies, strict=True):
            self.keeps_rows = self.keeps_rows or partial.keeps
            if partial.keeps:
                self.owner_N[part.ids_C] = i
            if partial.inputs and self.setup.inputs:
                self.setup.inputs.add(partial.inputs)
            reissue_warnings(records)
        return [partial for partial, _ in replies]

    def expect_round(self, plan: Callable[[], RoundPlan]) -> None:
        """Store a function that plans the next round, so that its clients' state can be moved in advance."""
        self._next_plan = plan if self._can_move_ahead and not all(self.pool.near) else None

    def combines_rows(self, size: int) -> bool:
        """Return whether the actors should aggregate rows of ``size`` bytes by slices (see ``Exchange.combine``)."""
        return size > ROWS_LIMIT or (self.pool.heavy and not all(self.pool.near))

    def _send_client_state(
        self, parts: list[tuple[int, RoundPlan]], staying: np.ndarray | None = None
    ) -> list[ClientStateTransfer]:
        """Start to send each client's state to the actor that ``parts`` assigns it to, except for ``staying`` ids."""
        wanted: dict[Pair, tuple[Any, ...]] = {}
        for i, part in parts:
            ids_C = part.ids_C if staying is None else np.setdiff1d(part.ids_C, staying)
            owners = self.owner_N[ids_C]
            for other in np.unique(owners[(owners >= 0) & (owners != i)]).tolist():
                wanted[other, i] = (ids_C[owners == other],)
            self.owner_N[ids_C[owners >= 0]] = i
        given = self._transfer_between_actors("rows.give", wanted)
        return [ClientStateTransfer(pair[1], wanted[pair][0], rows) for pair, rows in given.items()]

    def _transfer_between_actors(self, method: str, calls: Mapping[Pair, tuple[Any, ...]]) -> dict[Pair, Any]:
        """Call a method on the sender of each pair of actors; return references to the results for the receivers."""
        posted = self.pool.post(method, calls) if hasattr(self.pool, "post") else {}
        stored = {
            pair: self.actors[pair[0]].call.remote(method, *calls[pair])
            for pair in calls
            if pair not in posted
        }
        return posted | stored

    def _receive_client_state(self, moves: list[ClientStateTransfer]) -> list[tuple[int, Any]]:
        """Let actors store the state that was sent to them, and return (actor index, Ray call) pairs.

        An actor runs its calls in order, so ``_send_client_state`` must be called first.
        """
        calls = []
        for i, (stored, posted) in _group_transfers_by_actor(moves).items():
            calls += [(i, self.actors[i].call.remote("rows.take", move.ids, move.rows)) for move in stored]
            if posted:
                calls.append(
                    (i, self.actors[i].map_worker_method.remote("rows.take", [move[1:] for move in posted]))
                )
        return calls

    def _prefetch_client_state(
        self, moves: list[ClientStateTransfer], after: Mapping[int, Sequence[Any]]
    ) -> None:
        """Fetch clients' state from the object store in the background, once the arrays in ``after`` have arrived."""
        for i, (stored, _) in _group_transfers_by_actor(moves).items():
            if stored:
                self.actors[i].prefetch.remote([move.rows for move in stored], *after.get(i, ()))

    def _exchange_with_state_prefetch(
        self, exchange: Exchange, parts: list[tuple[int, RoundPlan]], moves: list[ClientStateTransfer]
    ) -> list[tuple[Partial, list[WarningRecord]]]:
        """Run an exchange. Its clients' state travels with the model, and that of the next round during training."""
        assert self._next_plan is not None
        next_plan, self._next_plan = self._next_plan(), None
        self._has_moved_ahead = True
        self._prefetch_client_state(moves, {})
        ahead: list[ClientStateTransfer] = []
        taken: list[tuple[int, Any]] = []

        def before(shared: Mapping[int, Sequence[Any]]) -> None:
            ahead.extend(self._send_client_state(self.assign_blocks(next_plan), staying=exchange.plan.ids_C))
            taken.extend(self._receive_client_state(moves))
            self._prefetch_client_state(ahead, shared)
            self.pool.get([call for i, call in taken if self.pool.lines[i]])  # a socket would overtake them

        replies = self.pool.exchange(exchange, parts, before)
        self.pool.get([call for _, call in [*taken, *self._receive_client_state(ahead)]])
        return replies

    def mix(self, name: str, mixing: Mixing) -> int:
        """See ``WorkerGroup``. Only rows of neighbours on different actors travel, and once to each node.

        Every actor copies the rows that others need before any call changes them. Many come in several turns.
        """
        owner_C = self.owner_N[mixing.ids_C]
        parts = {i: mixing.part(np.flatnonzero(owner_C == i)) for i in np.unique(owner_C).tolist()}
        halos = {
            i: np.unique(part.neighbour_E[self.owner_N[part.neighbour_E] != i]) for i, part in parts.items()
        }
        nodes = self.pool.nodes
        sources = {i: np.unique(self.owner_N[halo]).tolist() for i, halo in halos.items()}
        wanted: dict[tuple[int, str], np.ndarray] = {}  # from an actor to a node
        for i, halo in halos.items():
            for j in sources[i]:
                wanted[j, nodes[i]] = np.union1d(
                    wanted.get((j, nodes[i]), halo[:0]), halo[self.owner_N[halo] == j]
                )
        ids = {i: [wanted[j, nodes[i]] for j in sources[i]] for i in parts}
        turns = max(
            count_halo_transfer_chunks(len(parts[i].ids_C), sum(map(len, ids[i])), self.pool.model_bytes)
            for i in parts
        )
        reader = {nodes[i]: i for i in parts}
        width = 0
        try:
            for turn in ((number, turns) for number in range(turns)):
                picks = {(j, reader[node]): (name, some, turn) for (j, node), some in wanted.items()}
                given = self._transfer_between_actors("pick", picks)
                calls = [
                    self.actors[i].call.remote(
                        "mix",
                        name,
                        replace(part, turn=turn),
                        ids[i],
                        *(given[j, reader[nodes[i]]] for j in sources[i]),
                    )
                    for i, part in parts.items()
                ]
                width = self.pool.get(calls)[0]
        except LOST as error:
            raise self._replace_dead_actors(error) from None
        return width

    def fetch(self, name: str, ids: np.ndarray) -> Tensor:
        """See ``WorkerGroup``."""
        owner_K = self.owner_N[ids]
        owners = np.unique(owner_K)
        try:
            parts = self.pool.get(
                [self.actors[i].call.remote("pick", name, ids[owner_K == i]) for i in owners]
            )
        except LOST as error:
            raise self._replace_dead_actors(error) from None
        rows_KP = torch.empty(len(ids), parts[0].shape[1])
        for i, part in zip(owners, parts, strict=True):
            rows_KP[torch.from_numpy(np.flatnonzero(owner_K == i))] = torch.from_numpy(np.array(part))
        return rows_KP

    def copy_rows(self, owners: Sequence[str], from_K: np.ndarray, to_K: np.ndarray) -> list[int]:
        """See ``RunWorkerGroup``. A client without any rows gets them on the actor that has the originals."""
        if not self.keeps_rows:
            return []
        source_K = self.owner_N[from_K]
        target_K = np.where(self.owner_N[to_K] < 0, source_K, self.owner_N[to_K])
        calls = []
        for source, target in set(zip(source_K.tolist(), target_K.tolist(), strict=True)):
            if source >= 0:
                chosen_K = (source_K == source) & (target_K == target)
                rows = self.actors[source].call.remote("rows.peek", from_K[chosen_K], owners)
                calls.append(self.actors[target].call.remote("rows.put", to_K[chosen_K], rows))
        self.owner_N[to_K] = target_K
        try:
            return max(self.pool.get(calls), key=sum, default=[])
        except LOST as error:
            raise self._replace_dead_actors(error) from None

    # ---- evaluation and timing ---

    def evaluate(self, x_P: Tensor, part: str = TEST, kind: int | None = None) -> tuple[float, float | None]:
        """See ``WorkerGroup``."""
        return pool_loss_and_accuracy(self._map_over_evaluation_chunks("evaluate", x_P, part, kind))

    def scores(self, x_P: Tensor, part: str, outputs: bool, kind: int | None = None) -> EvalResults:
        """See ``WorkerGroup``."""
        return EvalResults.from_parts(self._map_over_evaluation_chunks("scores", x_P, part, outputs, kind))

    def _map_over_evaluation_chunks(self, method: str, x_P: Tensor, part: str, *more: Any) -> list[Any]:
        """Call a worker's method on the chunks of an evaluation set, split among actors; return results in order."""
        every = chunks(self.setup.dataset, self.setup.shards, part)

        def call() -> list[Any]:
            present = self.pool.actors_sorted_by_node
            runs = zip(present, split_evenly_over_actors(len(every), len(present)), strict=True)
            shares = {i: every[begin:end] for i, (begin, end) in runs if end > begin}
            x = self._send_model(x_P, list(shares))
            calls = [
                self.actors[i].call_and_tell.remote(method, x[i], share, part, *more)
                for i, share in shares.items()
            ]
            return self.pool.get(calls)

        per_actor = self._retry_on_actor_death(call)
        reissue_warnings(record for _, records in per_actor for record in records)
        return [chunk for of_actor, _ in per_actor for chunk in of_actor]

    def _send_model(self, x_P: Tensor, actors: list[int]) -> Mapping[int, Any]:
        """Send a model to these actors, and return each one's argument for it. The next round usually reuses it."""
        array = tensor_to_numpy(x_P)
        if is_small_enough_to_inline(array):
            return dict.fromkeys(actors, array)
        self.pool.between.evict_stale_arrays([array])
        return self.pool.store(array, actors)

    def find_fault(self, audit: AuditRequest, x_P: Tensor) -> str:
        """See ``RunWorkerGroup``."""

        def call() -> str:
            first = self.pool.present[0]
            return self.pool.get(
                self.actors[first].find_fault.remote(audit, self._send_model(x_P, [first])[first])
            )

        return self._retry_on_actor_death(call)

    @property
    def has_gpu(self) -> bool:
        """See ``LocalWorkerGroup``."""
        return self.pool.placement.gpus_per_actor > 0

    def on_gpu(self, *arguments: Any) -> Any:
        """See ``LocalWorkerGroup``. The first actor does the work, since the coordinator has no GPU."""
        pickled = ray.cloudpickle.dumps(arguments)
        call = lambda: self.pool.get(self.actors[self.pool.present[0]].on_gpu.remote(pickled))
        result, records = self._retry_on_actor_death(call)
        reissue_warnings(records)
        return result

    def _retry_on_actor_death(self, call: Callable[[], T]) -> T:
        """Make a call that changes nothing on the actors. If some die and clients keep no state, try up to 3 times."""
        for attempt in range(3):
            try:
                return call()
            except LOST as error:
                lost = self._replace_dead_actors(error)
                if attempt == 2 or self.keeps_rows:
                    raise lost from None
                warnings.warn(str(lost), InfrastructureWarning, stacklevel=2)
        raise AssertionError

    def time_backends(self, request: TimingRequest) -> Timings:
        """See ``LocalWorkerGroup``. The first actor times them."""
        try:
            return self.pool.get(self.actors[self.pool.present[0]].time_backends.remote(request))
        except LOST as error:
            raise self._replace_dead_actors(error) from None

    def set_backend(self, choice: str) -> None:
        """See ``LocalWorkerGroup``."""
        try:
            self.pool.set_backend(choice)
        except LOST as error:
            raise self._replace_dead_actors(error) from None

    # ---- checkpoints ---

    def save_rows(self, folder: Path) -> int:
        """Write the clients' rows. Actors on this node write their own files; other rows pass the object store."""
        if not self.keeps_rows:
            return 0
        files = {i: folder.resolve() / f"rows-{i}.aside" for i in self.pool.present}
        calls = [self.actors[i].save_rows.remote(file) for i, file in files.items() if self.pool.near[i]]
        try:
            for i, file in files.items():  # one at a time: no node may have memory for a copy of all its rows
                if not self.pool.near[i] and len(
                    packed := self.pool.get(self.actors[i].rows_packed.remote())
                ):
                    file.write_bytes(packed)
            self.pool.get(calls)
        except LOST as error:
            raise self._replace_dead_actors(error) from None
        written = [file for file in files.values() if file.exists()]
        for number, file in enumerate(written):
            file.rename(file.with_name(f"rows-{number}.safetensors"))
        return len(written)

    def load_rows(self, files: list[Path]) -> None:
        """See ``RunWorkerGroup``. Files go to the actors in turn."""
        self._distribute_checkpoint_files(files, self._load_files_on_actor)

    def _load_files_on_actor(self, i: int, files: list[Path]) -> Any:
        if self.pool.near[i]:
            return self.actors[i].load_rows.remote([f.resolve() for f in files])
        call = self.actors[i].load_rows.remote([], *(ray.put(np.fromfile(f, np.uint8)) for f in files))
        if files:
            self.pool.get(call)  # so that this node's store holds the files of one actor at a time
        return call

    def _distribute_checkpoint_files(self, files: list[T], load: Callable[[int, list[T]], Any]) -> None:
        """Divide a checkpoint's files among the actors; ``load(i, files)`` starts the call that loads on actor i."""
        for attempt in range(3):
            present = self.pool.present
            try:
                owned = self.pool.get([load(i, files[k :: len(present)]) for k, i in enumerate(present)])
                break
            except LOST as error:
                lost = self._replace_dead_actors(error)
                if attempt == 2:
                    raise lost from None
        else:
            raise AssertionError
        self.owner_N[:] = -1
        for i, ids in zip(present, owned, strict=True):
            if (self.owner_N[ids] >= 0).any():
                raise CheckpointError(
                    "The checkpoint has two rows for the same client. Delete it to resume from an earlier one."
                )
            self.owner_N[ids] = i
        self.keeps_rows = bool(files)

    def reaches(self, url: str, token: str) -> bool:
        """Return whether actors should write their clients' state directly to the run's folder at ``url``.

        They should if clients keep state, some actors are on other nodes, and all see the owner's ``token`` there.
        """
        if not self.keeps_rows or all(self.pool.near) or not self._may_reach_storage:
            return False
        calls = [self.actors[i].find_storage_obstacle.remote(url, token) for i in self.pool.present]
        try:
            obstacle = max(self.pool.get(calls))
        except LOST as error:
            raise self._replace_dead_actors(error) from None
        self._may_reach_storage = not obstacle
        if obstacle and url.partition("://")[0] in EXTRAS:
            warnings.warn(
                f"A client actor cannot use {url}: {obstacle}. So the rows that clients keep pass through the "
                "coordinator's disk for each checkpoint. To avoid that, give all nodes access to the storage.",
                InfrastructureWarning,
                stacklevel=2,
            )
        return not obstacle

    def upload_rows(self, url: str) -> list[RemoteRowFile]:
        """Let all actors write their rows into the checkpoint's folder behind a URL, at the same time.

        Raises:
            StorageError: the storage refuses. No actor is writing any more.
        """
        holders = np.unique(self.owner_N[self.owner_N >= 0])
        calls = [
            self.actors[i].upload_rows.remote(url, f"rows-{k}.safetensors") for k, i in enumerate(holders)
        ]
        try:
            self.pool.get([self.actors[i].pid.remote() for i in holders])  # answered after the uploads
            return self.pool.get(calls)
        except LOST as error:
            raise self._replace_dead_actors(error) from None

    def download_rows(self, files: list[RemoteRowFile]) -> bool:
        """Let the actors load a checkpoint's rows from behind a URL; return False if they cannot, or need not."""
        if all(self.pool.near) or not self._may_reach_storage:
            return False
        try:
            self._distribute_checkpoint_files(files, lambda i, own: self.actors[i].download_rows.remote(own))
        except (CheckpointError, OSError):  # the coordinator then tries, and finds out what is wrong
            return False
        return True
