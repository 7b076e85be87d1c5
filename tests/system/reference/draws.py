"""The one door to raysim's random draws: who takes part, who holds what out, and which examples a step sees.

Draws are not what is tested. Everything else here is the experiment's own data, as it was given.
"""

import functools
import itertools
from dataclasses import dataclass
from fractions import Fraction

import numpy as np
import torch

import raysim as rs
from raysim._clients.datasets.lazy_permutation import LazyPermutation
from raysim._core import streams
from raysim._exchange.clock.async_task_sampling import TaskRandomNumbers
from raysim._exchange.clock.client_times import ClientTimes
from raysim.selection.chosen_ids import Roll
from raysim.selection.pool import Pool
from raysim.selection.reachable_clients import Reach
from tests.system.reference.backdoor import poisoned

SECOND = 10**9


@dataclass
class Share:
    """One client's examples.

    Args:
        x: inputs that it trains on.
        y: their targets.
        held: inputs and targets that it holds out, by what they are for.
    """

    x: torch.Tensor
    y: torch.Tensor
    held: dict


class Lottery:
    """Random draws among the clients that can be reached, in the order in which a selection makes them.

    Args:
        pool: raysim's.
    """

    def __init__(self, pool):
        self._pool, self.clients = pool, np.flatnonzero(pool.available_N).tolist()

    def uniform(self):
        """A uniform cohort."""
        return self._pool.uniform().tolist()

    def by_size(self, number, repeats=False):
        """Clients in proportion to their examples."""
        return self._pool.draw_by_size(number, repeats).tolist()

    def poisson(self):
        """Those whose coin says that they take part."""
        return rs.selection.Poisson().choose(self._pool).tolist()

    def draw(self, number, weights):
        """Different clients in proportion to weights by client."""
        return self._pool.draw(number, [weights.get(i, 0) for i in range(self._pool.total)]).tolist()


class Draws:
    """An experiment's random draws.

    Args:
        sim: the experiment.
    """

    def __init__(self, sim):
        self.sim, self.seed = sim, sim.seed
        dataset, shards = sim.replaced(uplink=()).load()
        devices = sim.devices or (None if sim.rule.waits else rs.Devices(step_seconds=1.0))
        self.times = devices and ClientTimes(devices, sim.local, sim.seed, shards.sizes_N)
        self.tasks = devices and TaskRandomNumbers(self.times, shards.number)
        self.shards, self.module = shards, sim.initial_model()
        x, y = _float64(dataset.x_train), _float64(dataset.y_train)
        self.test = _float64(dataset.x_test), _float64(dataset.y_test)
        cut = lambda start: [(x[a:b], y[a:b]) for a, b in itertools.pairwise(start)]
        held = {part: cut(of.start_N) for part, of in shards.held.items()}
        self.unseen = held.pop("unseen", [])
        own = cut(shards.start_N)
        self.labels = torch.cat([labels for _, labels in own])
        self.ends = min(x.min() for x, _ in own), max(x.max() for x, _ in own)
        for transform in sim.uplink:
            if isinstance(transform, rs.attacks.Backdoor):
                for i in transform.hostile:
                    draw = streams.key(sim.seed, "attack_success", i, torch.arange(len(own[i][1])))
                    own[i] = poisoned(transform, *own[i], draw.argsort(), self.ends)
            if isinstance(transform, rs.attacks.LabelFlip):  # "reverse"
                last = int(self.test[1].max())
                own = [(x, last - y) if i in transform.hostile else (x, y) for i, (x, y) in enumerate(own)]
        self.clients = [
            Share(x, y, {part: shares[i] for part, shares in held.items()}) for i, (x, y) in enumerate(own)
        ]

    def cohort(self, round, size, now=0):
        """Who takes part in a round that begins at a time."""
        return self._reach(round, size, now).uniform().tolist()

    def lottery(self, round, size, now):
        """The draws of a selection in a round that begins at a time."""
        return Lottery(Pool(self._reach(round, size, now), Roll(len(self.clients), None), {}, False, None))

    def _reach(self, round, size, now):
        return Reach(self.seed, round, self.shards, size, self.times, round_to_nanoseconds(now))

    def steps(self, round):
        """How many local steps a rule draws for all clients of a round; None if it draws none."""
        return self.sim.rule.drawn_steps(self.sim.local, streams.key(self.seed, round, "local steps"))

    def there(self, client, now):
        """From when on a client can be reached."""
        at = round_to_nanoseconds(now)
        found = int(self.times.next(np.array([client]), at)[0])
        return now if found == at else Fraction(found, SECOND)

    def next_client(self, count, busy, now):
        """Who begins the next task of a server that does not wait, and when."""
        busy_N = bytearray(i in busy for i in range(len(self.clients)))
        client, begin = self.tasks.next_client(count, busy_N, round_to_nanoseconds(now))
        return client, now if begin == round_to_nanoseconds(now) else Fraction(begin, SECOND)

    def leaves(self, client, now):
        """When a client that can be reached leaves; None for never."""
        if self.times.devices.availability is None:
            return None
        return Fraction(
            int(self.times.left(np.array([client]), np.array([round_to_nanoseconds(now)]))[0]), SECOND
        )

    def fails(self, client, round):
        """Whether a client's task fails."""
        key = streams.key(self.seed, "devices", "dropout", torch.tensor([client]), round)
        return float(streams.uniform(key)) < self.sim.devices.dropout

    def order(self, round, client, epoch, *phase):
        """The order in which a client sees its examples in one epoch of a round."""
        return _order(len(self.clients[client].y), epoch, self.seed, round, "client", client, *phase)

    def endless(self, client, draw):
        """Yield a client's examples, epoch after epoch, in orders that do not depend on rounds."""
        for epoch in itertools.count():
            yield from _endless_order(len(self.clients[client].y), self.seed, client, draw, epoch)

    def shared_order(self, purpose, epoch):
        """The order of all examples in an epoch, for clients that share them."""
        return list(_shared_order(len(self.labels), self.seed, purpose, epoch))

    def with_replacement(self, purpose, first, number):
        """Some of the endless independent draws from all examples."""
        bits = streams.bits(streams.key(self.seed, "shared examples", purpose), first + number)
        return (bits[first:] % len(self.labels)).tolist()


@functools.cache
def _order(size, epoch, *parts):
    return streams.permutation(streams.key(streams.key(*parts), "order", epoch), size)


@functools.cache
def _endless_order(size, seed, client, draw, epoch):
    key = streams.key(streams.key(seed, "across rounds", client, draw), "order", epoch)
    return LazyPermutation(size, int(key))[:].tolist()


@functools.cache
def _shared_order(size, seed, purpose, epoch):
    key = streams.bits(streams.key(seed, "shared examples", purpose), epoch + 1)[-1]
    return LazyPermutation(size, int(key))[:].tolist()


def loss_draws(seed, round, client, step, *shape, batch=0):
    """The first uniform numbers that a rule's loss draws in a step, for one of its batches."""
    key = streams.key(streams.key(seed, round, "client", client), "step", step)
    key = streams.key(key, "batch", batch) if batch else key
    return streams.uniform(streams.key(key, "rule's loss", 0), *shape)


def round_to_nanoseconds(seconds):
    """A time as raysim counts it."""
    return round(seconds * SECOND)


def _float64(array):
    """An array as a tensor, its real numbers in float64."""
    tensor = torch.from_numpy(np.array(array))
    return tensor.double() if tensor.is_floating_point() else tensor
