"""The fleet on Ray: client actors on CPUs or fractions of GPUs, with one call per actor and exchange.

Actors send sums over their clients, not rows. Rows that clients keep from round to round stay on the actor that trained
them last; the few that a new cohort needs elsewhere move from actor to actor.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import ray
import ray.cloudpickle
import torch
from torch import Tensor

from raysim.channel.at_server.by_kind import by_kind
from raysim.channel.exchange import Exchange, Partial
from raysim.core.placement import Placement
from raysim.core.warning_categories import InfrastructureWarning, warn_of
from raysim.engine.examples.measured_sets import TEST, EvalResults, chunks
from raysim.engine.host import Setup
from raysim.engine.round_plan import RoundPlan, blocks_by_actor
from raysim.engine.rows.mixing import Mixing
from raysim.runtime.actors.actor_pool import LOST, ActorPool
from raysim.runtime.actors.local_fleet import HostLost, pool_scores
from raysim.runtime.actors.transport import as_ray_argument
from raysim.runtime.audit.on_host import Audit
from raysim.runtime.cluster import placement_groups
from raysim.stored.manifest import CheckpointError

T = TypeVar("T")


class RayFleet:
    """Client actors as a fleet; see ``RunFleet``.

    Args:
        setup: the prepared experiment.
        pool: the actors.
    """

    def __init__(self, setup: Setup, pool: ActorPool) -> None:
        self.setup, self.pool, self.actors = setup, pool, pool.actors
        self.keeps_rows = False
        self.owner_N = np.full(setup.shards.number, -1, np.int64)
        """The actor that has each client's rows; -1 for none."""
        self._holders: dict[int, list[tuple[int, RoundPlan]]] = {}  # of the sums that actors hold, by ticket

    @classmethod
    def start(
        cls,
        setup: Setup,
        placement: Placement,
        tell: Callable[[str], Any] = lambda _: None,
        reserved: placement_groups.Reserved | None = None,
    ) -> RayFleet:
        """Start the actors; see ``ActorPool.of``."""
        return cls(setup, ActorPool.of(setup, placement, tell, reserved))

    @property
    def kernels(self) -> list[dict[str, str]]:
        """See ``RunFleet``."""
        return self.pool.kernels

    @property
    def form(self) -> str:
        """The execution form in use; see ``LocalFleet.form``."""
        return self.pool.form

    def close(self) -> None:
        """See ``RunFleet``."""
        self.pool.close()

    def _replace_dead(self, error: BaseException) -> HostLost:
        """Replace dead actors. Return the error to raise: rows that clients kept are lost."""
        text = self.pool.replace_dead(error)
        self.owner_N[:] = -1
        return HostLost(text)

    # ---- exchanges ---

    def assign_blocks(self, plan: RoundPlan) -> list[tuple[int, RoundPlan]]:
        """Assign the blocks of a round to the actors: each gets consecutive blocks, with about equal work.

        Results do not depend on the assignment, because sums run over the blocks in a fixed order. The actors of a node
        get neighbouring blocks, whose sums they can add.
        """
        runs = blocks_by_actor(plan, self.setup.local, self.setup.shards, len(self.pool.present))
        return [(i, plan.part(a, b)) for i, (a, b) in zip(self.pool.by_node, runs, strict=True) if b > a]

    def exchange(self, exchange: Exchange) -> list[Partial]:
        """See ``Fleet``."""
        return by_kind(self._answers, self.setup, exchange)

    def _answers(self, exchange: Exchange) -> list[Partial]:
        try:
            if exchange.collect is not None:  # other actors may have joined since
                holders = self._holders[exchange.collect]
                return [partial for partial, _ in self.pool.exchange(exchange, holders)]
            self.pool.admit()
            parts = self.assign_blocks(exchange.plan)
            if self.keeps_rows:
                self._move_rows(parts)
            answers = self.pool.exchange(exchange, parts)
        except LOST as error:
            raise self._replace_dead(error) from None
        if hold := exchange.hold:
            self._holders = {ticket: held for ticket, held in self._holders.items() if ticket in hold.wanted}
            self._holders[hold.ticket] = parts
        for (i, part), (partial, records) in zip(parts, answers, strict=True):
            self.keeps_rows = self.keeps_rows or partial.keeps
            if partial.keeps:
                self.owner_N[part.ids_C] = i
            warn_of(records)
        return [partial for partial, _ in answers]

    def _move_rows(self, parts: list[tuple[int, RoundPlan]]) -> None:
        """Move kept rows to the actors that will train their clients."""
        moves = []
        for i, part in parts:
            owners = self.owner_N[part.ids_C]
            for other in np.unique(owners[(owners >= 0) & (owners != i)]):
                ids = part.ids_C[owners == other]
                given = self.actors[other].call.remote("rows.give", ids)
                moves.append(self.actors[i].call.remote("rows.take", ids, given))
                self.owner_N[ids] = i
        self.pool.get(moves)

    def mix(self, name: str, mixing: Mixing) -> int:
        """See ``Fleet``. Only rows of neighbours on different actors travel.

        Every actor copies the rows that others need before any call changes them.
        """
        owner_C = self.owner_N[mixing.ids_C]
        parts, halos = {}, {}
        for i in np.unique(owner_C):
            parts[i] = mixing.part(np.flatnonzero(owner_C == i))
            far = np.unique(parts[i].neighbour_E[self.owner_N[parts[i].neighbour_E] != i])
            halos[i] = {j: far[self.owner_N[far] == j] for j in np.unique(self.owner_N[far])}
        try:
            given = {
                i: [self.actors[j].call.remote("pick", name, ids) for j, ids in halo.items()]
                for i, halo in halos.items()
            }
            calls = [
                self.actors[i].call.remote("mix", name, parts[i], list(halos[i].values()), *given[i])
                for i in parts
            ]
            return self.pool.get(calls)[0]
        except LOST as error:
            raise self._replace_dead(error) from None

    def fetch(self, name: str, ids: np.ndarray) -> Tensor:
        """See ``Fleet``."""
        owner_K = self.owner_N[ids]
        owners = np.unique(owner_K)
        try:
            parts = self.pool.get(
                [self.actors[i].call.remote("pick", name, ids[owner_K == i]) for i in owners]
            )
        except LOST as error:
            raise self._replace_dead(error) from None
        rows_KP = torch.empty(len(ids), parts[0].shape[1])
        for i, part in zip(owners, parts, strict=True):
            rows_KP[torch.from_numpy(np.flatnonzero(owner_K == i))] = torch.from_numpy(np.array(part))
        return rows_KP

    def copy_rows(self, owners: Sequence[str], from_K: np.ndarray, to_K: np.ndarray) -> list[int]:
        """See ``RunFleet``. A client without any rows gets them on the actor that has the originals."""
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
            raise self._replace_dead(error) from None

    # ---- evaluation and timing ---

    def evaluate(self, x_P: Tensor, part: str = TEST, kind: int | None = None) -> tuple[float, float | None]:
        """See ``Fleet``."""
        return pool_scores(self._by_chunks("evaluate", x_P, part, kind))

    def scores(self, x_P: Tensor, part: str, outputs: bool, kind: int | None = None) -> EvalResults:
        """See ``Fleet``."""
        return EvalResults.from_parts(self._by_chunks("scores", x_P, part, outputs, kind))

    def _by_chunks(self, method: str, x_P: Tensor, part: str, *more: Any) -> list[Any]:
        """Call a method of the actors on the chunks of a set. Return the results in the order of the chunks."""
        every = np.array(chunks(self.setup.dataset, self.setup.shards, part))
        x = self.pool.evaluated = as_ray_argument(x_P, self.pool.evaluated)

        def call() -> list[Any]:
            present = self.pool.present
            shares = zip(present, np.array_split(every, len(present)), strict=True)
            busy = [(self.actors[i], s.tolist()) for i, s in shares if len(s)]
            return self.pool.get([a.call_and_tell.remote(method, x, s, part, *more) for a, s in busy])

        per_actor = self._despite_losses(call)
        warn_of(record for _, records in per_actor for record in records)
        return [chunk for of_actor, _ in per_actor for chunk in of_actor]

    def find_fault(self, audit: Audit, x_P: Tensor) -> str:
        """See ``RunFleet``."""
        x = self.pool.evaluated = as_ray_argument(x_P, self.pool.evaluated)
        call = lambda: self.pool.get(self.actors[self.pool.present[0]].find_fault.remote(audit, x))
        return self._despite_losses(call)

    @property
    def has_gpu(self) -> bool:
        """See ``LocalFleet``."""
        return self.pool.placement.gpus_per_actor > 0

    def on_gpu(self, *arguments: Any) -> Any:
        """See ``LocalFleet``. The first actor does the work, since the coordinator has no GPU."""
        pickled = ray.cloudpickle.dumps(arguments)
        call = lambda: self.pool.get(self.actors[self.pool.present[0]].on_gpu.remote(pickled))
        result, records = self._despite_losses(call)
        warn_of(records)
        return result

    def _despite_losses(self, call: Callable[[], T]) -> T:
        """Return the result of a call that changes nothing on the actors; repeat it if some die without rows."""
        for attempt in range(3):
            try:
                return call()
            except LOST as error:
                lost = self._replace_dead(error)
                if attempt == 2 or self.keeps_rows:
                    raise lost from None
                warnings.warn(str(lost), InfrastructureWarning, stacklevel=2)
        raise AssertionError

    def choose_form(self, forms: Sequence[str], plan: RoundPlan) -> dict[str, float]:
        """See ``LocalFleet``. The first actor times them."""
        try:
            first = self.actors[self.pool.present[0]]
            timed = lambda form: self.pool.get(first.call.remote("time_form", form, plan.part(0, 1)))
            seconds = {form: timed(form) for form in forms}
            self.pool.set_form(min(seconds, key=seconds.__getitem__))
        except LOST as error:
            raise self._replace_dead(error) from None
        return seconds

    # ---- checkpoints ---

    def save_rows(self, folder: Path) -> int:
        """See ``RunFleet``. Actors on this node write their own files; other rows come through the object store."""
        if not self.keeps_rows:
            return 0
        files = {i: folder.resolve() / f"rows-{i}.aside" for i in self.pool.present}
        calls = {
            i: self.actors[i].save_rows.remote(file)
            if self.pool.near[i]
            else self.actors[i].rows_packed.remote()
            for i, file in files.items()
        }
        try:
            for i, file in files.items():  # one at a time: this node may not have memory for all of them
                answer = self.pool.get(calls.pop(i))
                if not self.pool.near[i] and len(answer):
                    file.write_bytes(answer)
        except LOST as error:
            raise self._replace_dead(error) from None
        written = [file for file in files.values() if file.exists()]
        for number, file in enumerate(written):
            file.rename(file.with_name(f"rows-{number}.safetensors"))
        return len(written)

    def load_rows(self, files: list[Path]) -> None:
        """See ``RunFleet``. Files go to the actors in turn."""
        for attempt in range(3):
            present = self.pool.present
            try:
                owned = self.pool.get(
                    [self._load(i, files[k :: len(present)]) for k, i in enumerate(present)]
                )
                break
            except LOST as error:
                lost = self._replace_dead(error)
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

    def _load(self, i: int, files: list[Path]) -> Any:
        if self.pool.near[i]:
            return self.actors[i].load_rows.remote([f.resolve() for f in files])
        return self.actors[i].load_rows.remote([], *(ray.put(np.fromfile(f, np.uint8)) for f in files))
