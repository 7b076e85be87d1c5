"""Orders a round's clients and divides them into blocks, the units of training, summation and assignment to actors.

On CPUs blocks depend on the experiment alone, so results are bit-identical on any number of actors. On GPUs small
blocks take almost as long as large ones, so each actor gets its share of the round in as few blocks as possible, and
results are bit-identical only for the same number of actors. With ``execution.block``, the blocks are those of that
size on any number of actors, also on GPUs. A run records the size of its blocks, and resumes with it.

A share is one of the equal parts into which a round is divided first: one for each GPU actor, otherwise a single one.
"""

from __future__ import annotations

import functools
import itertools
import math
from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import overload

import numpy as np

from raysim._clients.datasets.lazy_permutation import AnyOrder
from raysim._clients.datasets.shared_partition_sampler import TrainingSetSharing
from raysim._clients.learning_rates import Stretch
from raysim._core import streams
from raysim._core.local_training_settings import Local
from raysim._core.plugin import at_round, is_per_step_schedule
from raysim._core.seeds import secret_seed

SIMILAR_WORK = 1.25
"""Clients whose work differs by less than this factor may be swapped between shares."""
NEXT_DRAW = 1 << 49
"""Added to the round for each earlier draw of a client in it, for keys that no other round has."""


class IndexVectors(Sequence[np.ndarray]):
    """A list of index vectors, one for each client, stored in two arrays for any number of clients.

    Args:
        order_n: positions in the training set, client after client, int64.
        start_N: start of each client's positions in ``order_n`` and, at the end, their total number, int64 [N + 1].
    """

    def __init__(self, order_n: AnyOrder, start_N: np.ndarray) -> None:
        self.order_n, self.start_N = order_n, start_N

    def __len__(self) -> int:
        return len(self.start_N) - 1

    @overload
    def __getitem__(self, client: int) -> np.ndarray: ...

    @overload
    def __getitem__(self, client: slice) -> list[np.ndarray]: ...

    def __getitem__(self, client: int | slice) -> np.ndarray | list[np.ndarray]:
        if isinstance(client, slice):
            return [self[i] for i in range(*client.indices(len(self)))]
        at = range(len(self))[client]
        return self.order_n[self.start_N[at] : self.start_N[at + 1]]


@dataclass(frozen=True)
class Shards:
    """Each client's examples: training arrays are stored client after client, client c from ``start_N[c]``.

    Args:
        start_N: first example of each client and, at the end, one past the last: int64 [N + 1].
        held: examples that clients hold out of training, by purpose; they follow in the same arrays, again client after
            client.
        names_N: the names that the partition gives to the clients; None if it gives none.
        sharing: set if all clients draw from all training examples. ``start_N`` then only divides these evenly.
        tokens_N: each client's labels that are not -100, if these are its weight in means over clients.
    """

    start_N: np.ndarray
    held: Mapping[str, Shards] = field(default_factory=dict)
    names_N: np.ndarray | None = None
    sharing: TrainingSetSharing | None = None
    tokens_N: np.ndarray | None = None

    @property
    def number(self) -> int:
        """Number of clients."""
        return len(self.start_N) - 1

    @property
    def is_shared(self) -> bool:
        """Whether all clients draw from all training examples."""
        return self.sharing is not None

    @functools.cached_property
    def sizes_N(self) -> np.ndarray:
        """Number of examples of each client; in one epoch, if clients share them."""
        return np.full(self.number, self.sharing.share) if self.sharing else np.diff(self.start_N)

    @property
    def weights_N(self) -> np.ndarray:
        """Each client's weight in a mean over clients: its number of examples, or of tokens."""
        return self.sizes_N if self.tokens_N is None else self.tokens_N

    @functools.cached_property
    def _size_histogram(self) -> tuple[np.ndarray, np.ndarray]:
        """The distinct non-zero numbers of examples that clients have, and how many clients have each."""
        return np.unique(self.sizes_N[self.sizes_N > 0], return_counts=True)

    def stretch(self, local: Local, pace: float = 1.0) -> Stretch:
        """Return how rounds map to the steps of a schedule; see ``RoundPlan.pace``."""
        if local.steps is not None:
            return Stretch(local.steps, pace)
        sizes, clients = self._size_histogram
        return Stretch(int(local.steps_of(sizes) @ clients) / int(clients.sum()), pace)

    @classmethod
    def of(cls, indices: Sequence[np.ndarray]) -> tuple[Shards, AnyOrder]:
        """Shards of a partition's index vectors, and the order in which to store the examples."""
        if isinstance(indices, IndexVectors):
            return cls(indices.start_N), indices.order_n
        start = np.concatenate([[0], np.cumsum([len(i) for i in indices])]).astype(np.int64)
        return cls(start), np.concatenate(indices)


@dataclass(frozen=True)
class PerClientOverrides:
    """Per-client settings that override the plan's in an exchange: an array [C] each, or None for no override.

    Args:
        steps_C: local steps; None for those of ``Local``.
        round_C: the round whose random draws each client uses; None for the plan's.
        start_C: index of the row of a ``Table`` that each client receives; None if the table has the indices.
        version_C: the round in which each client began, which decides its learning rate; None for the plan's.
        draw_C: how often each client was drawn before in this round; None if no client of the cohort is drawn twice.
    """

    steps_C: np.ndarray | None = None
    round_C: np.ndarray | None = None
    start_C: np.ndarray | None = None
    version_C: np.ndarray | None = None
    draw_C: np.ndarray | None = None

    def of(self, chosen: np.ndarray | slice) -> PerClientOverrides:
        """Return the overrides of the chosen clients."""
        if self is ALIKE:
            return self
        arrays = (self.steps_C, self.round_C, self.start_C, self.version_C, self.draw_C)
        return PerClientOverrides(*(None if array is None else array[chosen] for array in arrays))

    def rounds(self, round: int, clients: int) -> np.ndarray:
        """Return the round whose random draws each client uses, [C]; ``round`` unless ``round_C`` overrides it."""
        return np.full(clients, round) if self.round_C is None else self.round_C

    def key_rounds(self, round: int, clients: int) -> np.ndarray:
        """As ``rounds``, for random keys: each draw of a client has its own."""
        return self.rounds(round, clients) + (0 if self.draw_C is None else NEXT_DRAW * self.draw_C)


ALIKE = PerClientOverrides()


@dataclass(frozen=True)
class RoundPlan:
    """A round's cohort, ordered and divided into blocks; or one worker's part of it.

    Blocks are the units of training, of the summation tree and of the assignment to actors.

    Args:
        round: the round.
        ids_C: clients, in each share by decreasing number of local steps, then of examples, then by id.
        weight_C: each client's weight in a weighted mean over the cohort, float64.
        bounds: start of each block in ``ids_C`` and, at the end, the number of clients.
        first: index of the first block in the whole cohort.
        blocks: number of blocks in the whole cohort.
        lr: learning rate of local training in this round; the mean, if it changes from step to step.
        tasks: other differences between the clients.
        uniform: whether the cohort is a sample of fixed size in which all clients were equally likely to be.
        shares: number of equal shares of the work (see ``block_size.count_work_shares``).
        neighbours: whether blocks hold consecutive clients, ordered by work only inside.
        pace: fraction of the working clients that finish in a round; per-step schedules advance by this fraction.
        expected: mean size of a Poisson sample whose size stays secret (see ``hidden_cohort_size.py``); otherwise 0.
        data_round: the round whose training data a measurement uses (see ``Dataset.from_round``); None for ``round``.
        attack_turns: for asynchronous rules, the rounds at which attacks begin or end.
    """

    round: int
    ids_C: np.ndarray
    weight_C: np.ndarray
    bounds: np.ndarray
    first: int
    blocks: int
    lr: float = math.nan
    tasks: PerClientOverrides = ALIKE
    uniform: bool = True
    shares: int = 1
    neighbours: bool = False
    pace: float = 1.0
    expected: int = 0
    data_round: int | None = None
    attack_turns: Sequence[int] = ()

    def began(self, client: int) -> int:
        """Return the round in which the client at this position began, which decides its data and attacks."""
        if self.tasks.version_C is not None:
            return int(self.tasks.version_C[client])
        return self.round if self.data_round is None else self.data_round

    def has_client_started_in(self, rounds: range) -> bool:
        """Return whether some client began in one of these rounds."""
        version_C = self.tasks.version_C
        begun = [self.round] if version_C is None else version_C.tolist()
        return any(round in rounds for round in begun)

    def after(self, done: int) -> RoundPlan:
        """Return the plan of a measurement after ``done`` rounds, with the training data of the last one."""
        return replace(self, data_round=max(0, done - 1))

    def part(self, begin: int, end: int) -> RoundPlan:
        """The plan of blocks begin..end-1."""
        a, b = self.bounds[begin], self.bounds[end]
        bounds = self.bounds[begin : end + 1] - a
        ids, weight, tasks = self.ids_C[a:b], self.weight_C[a:b], self.tasks.of(slice(a, b))
        return replace(self, ids_C=ids, weight_C=weight, bounds=bounds, first=self.first + begin, tasks=tasks)

    def only(self, chosen_C: np.ndarray, steps_C: np.ndarray | None = None) -> RoundPlan:
        """Return the plan of some of the clients, in blocks that are no larger.

        Args:
            chosen_C: whether each client remains, bool.
            steps_C: local steps of all clients of this plan; None if they do not matter, as for a single client.
        """
        largest = int(np.diff(self.bounds).max())
        by_work = np.argsort(
            _split_cohort_into_blocks(len(chosen_C), largest, self.shares, self.neighbours)[0]
        )
        order = by_work[chosen_C[by_work]]
        positions, bounds = _split_cohort_into_blocks(len(order), largest, self.shares, self.neighbours)
        order, blocks = order[positions], len(bounds) - 1
        if steps_C is not None:  # neighbours from two blocks may now share one
            order = order[np.lexsort((-steps_C[order], np.repeat(np.arange(blocks), np.diff(bounds))))]
        ids, weight, tasks = self.ids_C[order], self.weight_C[order], self.tasks.of(order)
        return replace(self, ids_C=ids, weight_C=weight, bounds=bounds, first=0, blocks=blocks, tasks=tasks)

    def steps_C(self, local: Local, sizes_C: np.ndarray) -> np.ndarray:
        """Local steps of the clients, who have ``sizes_C`` examples."""
        return local.steps_of(sizes_C) if self.tasks.steps_C is None else self.tasks.steps_C


def sample_cohort_ids(seed: int, round: int, number: int, size: int) -> np.ndarray:
    """Sample the ids of ``size`` out of ``number`` clients for a round, uniformly without replacement."""
    if size == number:
        return np.arange(number)
    return streams.choice(streams.key(secret_seed(seed, "cohorts"), round, "cohort"), number, size).numpy()


def number_of_blocks(clients: int, block: int, shares: int = 1) -> int:
    """Return the total number of blocks for a cohort, such that all shares have equally many.

    Args:
        clients: number of clients, at least one.
        block: clients in a block at most.
        shares: number of equal shares.
    """
    shares = min(shares, clients)
    return shares * min(-(-clients // (block * shares)), clients // shares)


def _split_cohort_into_blocks(
    number: int, block: int, shares: int, neighbours: bool
) -> tuple[np.ndarray, np.ndarray]:
    """Divide clients into blocks. They are given sorted by work; with ``neighbours`` their order is preserved.

    They are dealt to the shares in snake order, so that the shares are equal in size and in work.

    Returns:
        Indices into the given order, block after block; and the start of each block, followed by the number of clients.
    """
    if number == 0:
        return np.arange(0), np.zeros(2, np.int64)
    blocks = number_of_blocks(number, block, shares)
    if neighbours or shares == 1:
        return np.arange(number), np.arange(blocks + 1) * number // blocks
    shares = min(shares, number)
    share_C = _assign_shares_snake_order(number, shares)
    sizes_S = np.bincount(share_C)
    first_S, each = np.cumsum(sizes_S) - sizes_S, blocks // shares
    starts = first_S[:, None] + np.arange(each) * sizes_S[:, None] // each
    return np.argsort(share_C, kind="stable"), np.append(starts.reshape(-1), number)


def _assign_shares_snake_order(number: int, shares: int) -> np.ndarray:
    """Deal clients to shares in snake order (0, 1, 2, 2, 1, 0, ...), and return each client's share, [C].

    The clients left over are spread apart, since adjacent actors use the same GPU.
    """
    turns, left = divmod(number, shares)
    dealt = [np.arange(shares)] * turns + [np.arange(left) * shares // max(left, 1)]
    return np.concatenate([turn[::-1] if k % 2 else turn for k, turn in enumerate(dealt)])


def _order_by_worker_affinity(ids_C: np.ndarray, work_C: np.ndarray, shares: int) -> np.ndarray:
    """Return an order of the cohort with as many clients as possible in share ``id % shares``.

    Clients are only swapped with others of similar work, so the shares stay balanced. Since a client's preferred share
    is fixed, its persistent state seldom moves between workers, and the result does not depend on earlier rounds.

    Args:
        ids_C: the clients, by decreasing work.
        work_C: their work.
        shares: number of shares.
    """
    shares = min(shares, len(ids_C))
    level_C = (np.log(work_C) / math.log(SIMILAR_WORK)).astype(np.int64) * shares
    wanted_C, offered_C = (
        _make_keys_unique(level_C + share_C)
        for share_C in (ids_C % shares, _assign_shares_snake_order(len(ids_C), shares))
    )
    away = np.flatnonzero(~np.isin(wanted_C, offered_C))
    taken_C = wanted_C.copy()
    taken_C[away[np.argsort(wanted_C[away])]] = np.setdiff1d(offered_C, wanted_C)
    return np.argsort(taken_C // len(ids_C) % shares, kind="stable")


def _make_keys_unique(key_C: np.ndarray) -> np.ndarray:
    """Return key * C + k for the k-th occurrence of each key, so that all differ."""
    order = np.argsort(key_C, kind="stable")
    numbered_C = key_C * len(key_C)
    numbered_C[order] += np.arange(len(order)) - key_C[order].searchsorted(key_C[order])
    return numbered_C


def lr_of_round(local: Local, shards: Shards, round: int, pace: float = 1.0) -> float:
    """Return the learning rate of ``Local.optimizer`` in a round."""
    rate = local.optimizer.lr
    return (
        shards.stretch(local, pace).mean(rate, round) if is_per_step_schedule(rate) else at_round(rate, round)
    )


def plan_round(
    local: Local,
    shards: Shards,
    ids: np.ndarray,
    round: int,
    block: int,
    neighbours: bool = False,
    tasks: PerClientOverrides = ALIKE,
    shares: int = 1,
    pace: float = 1.0,
    homes: bool = False,
) -> RoundPlan:
    """Order a cohort by work and divide it into blocks of at most ``block`` clients, equal in size to within one.

    With ``neighbours``, blocks hold consecutive ids and are ordered by work only inside, for rules whose clients
    exchange messages with the clients next to them. With ``homes``, each client stays in one share if it can.
    """
    sizes = shards.sizes_N[ids]
    positions, bounds = _split_cohort_into_blocks(len(ids), block, shares, neighbours)
    keys = [ids, -sizes]  # np.lexsort sorts by the last key first
    if tasks.steps_C is not None:  # without overrides, sorting by size also sorts by steps
        keys.append(-tasks.steps_C)
    if neighbours:
        keys.append(np.repeat(np.arange(len(bounds) - 1), np.diff(bounds)))
    by_work = np.lexsort(keys)
    if homes and shares > 1 and not neighbours and len(ids):
        positions = _order_by_worker_affinity(
            ids[by_work], local.work_of(sizes, tasks.steps_C)[by_work], shares
        )
    order = by_work[positions]
    ids = ids[order]
    lr, blocks = lr_of_round(local, shards, round, pace), len(bounds) - 1
    weight = shards.weights_N[ids].astype(np.float64)
    return RoundPlan(
        round,
        ids,
        weight,
        bounds,
        0,
        blocks,
        lr,
        tasks.of(order),
        shares=shares,
        neighbours=neighbours,
        pace=pace,
    )


def plan_async_round(
    local: Local,
    shards: Shards,
    ids: np.ndarray,
    round: int,
    block: int,
    tasks: PerClientOverrides,
    shares: int = 1,
    pace: float = 1.0,
) -> RoundPlan:
    """Return the plan of clients that started from different models; those of the same model are adjacent."""
    assert tasks.start_C is not None
    sizes = shards.sizes_N[ids]
    steps = local.steps_of(sizes) if tasks.steps_C is None else tasks.steps_C
    positions, bounds = _split_cohort_into_blocks(len(ids), block, shares, neighbours=False)
    order = np.lexsort((ids, -sizes, tasks.start_C, -steps))[positions]
    weight, lr = shards.weights_N[ids[order]].astype(float), lr_of_round(local, shards, round, pace)
    blocks, tasks = len(bounds) - 1, tasks.of(order)
    return RoundPlan(
        round, ids[order], weight, bounds, 0, blocks, lr, tasks, uniform=False, shares=shares, pace=pace
    )


def split_evenly_over_actors(items: int, actors: int) -> list[tuple[int, int]]:
    """Split items evenly into consecutive ranges, and return (begin, end) for each actor.

    Actors with an extra item are spread apart, so that fewer of them are on the same GPU or machine.
    """
    return list(itertools.pairwise(-(-a * items // actors) for a in range(actors + 1)))


def assign_blocks_to_actors(
    plan: RoundPlan, local: Local, shards: Shards, actors: int
) -> list[tuple[int, int]]:
    """Return the blocks begin..end-1 of each actor, so that the busiest has as little work (examples seen) as possible.

    No actor is without work unless there are fewer blocks than actors.
    """
    blocks = len(plan.bounds) - 1
    if blocks <= actors:
        return split_evenly_over_actors(blocks, actors)
    work = local.work_of(shards.sizes_N[plan.ids_C], plan.tasks.steps_C)
    done = np.concatenate([[0], np.cumsum(work)])[plan.bounds].tolist()

    def cuts(most: int) -> list[int]:
        """Return block boundaries that give no actor more work than ``most``; they stop short if that is too low."""
        boundaries = [0]
        for others in reversed(range(actors)):
            boundaries.append(min(bisect_right(done, done[boundaries[-1]] + most) - 1, blocks - others))
        return boundaries

    largest = max(b - a for a, b in itertools.pairwise(done))
    limits = range(max(largest, -(-done[-1] // actors)), done[-1] + 1)
    enough = bisect_left(limits, True, key=lambda most: cuts(most)[-1] == blocks)
    return list(itertools.pairwise(cuts(limits[enough])))
