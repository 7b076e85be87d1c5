"""A plain simulator of federated optimisation: float64, one client and one step at a time.

It shares no code with raysim, but for the random draws (``draws.py``): the updates are those of the papers.
"""

import contextlib
import copy
import itertools
import math
from dataclasses import replace
from fnmatch import fnmatchcase
from fractions import Fraction

import numpy as np
import torch

import raysim as rs
from tests.system.reference import asynchronous, clustered, heads, hierarchy, rare_exchanges, rules, selection
from tests.system.reference.changing_ring import Ring
from tests.system.reference.clock import Clock
from tests.system.reference.draws import Draws
from tests.system.reference.losses import loss_of
from tests.system.reference.measures import of_clients, on_further_sets, scores
from tests.system.reference.network import Network
from tests.system.reference.private import Private
from tests.system.reference.recipe import LayerSteps, clipped, step_size, value
from tests.system.reference.shared import SharedReader
from tests.system.reference.steps import ScheduleFree, Steps
from tests.system.reference.transforms import (
    Shapes,
    compressed,
    of_rank_one,
    quantises,
    sent as transformed,
    shares_factors,
)


class Skipped(Exception):
    """Too few clients answered: the model stays as it is."""


class Client:
    """A client: its data, and what it keeps from round to round.

    Args:
        number: which client it is.
        share: its examples.
        own: values of the layers that it keeps to itself.
    """

    def __init__(self, number, share, own, size=None):
        self.number, self.share, self.size, self.kept = number, share, size or len(share.y), {"own": own}
        self.work, self.train_loss, self.history, self.step_losses = 0, None, {}, {}


class SharingClient(Client):
    """A client that has another share of the examples in each epoch."""

    def __init__(self, number, reader, own):
        self.reader = reader
        super().__init__(number, None, own, reader.size)

    @property
    def share(self):
        return self.reader.share(self)

    @share.setter
    def share(self, _):
        pass


class Simulator:
    """Runs an experiment.

    Args:
        sim: the experiment.
    """

    def __init__(self, sim):
        self.sim, self.rule, self.draws = sim, sim.rule, Draws(sim)
        self.network = Network(self.draws.module, loss_of(sim, self.draws.labels))
        mine = [any(fnmatchcase(name, pattern) for pattern in sim.keep) for name in self.network.names]
        self.own = torch.cat([torch.full((n,), m) for n, m in zip(self.network.sizes, mine, strict=True)])
        initial, shares = self.network.initial, enumerate(self.draws.clients)
        self.clients = [Client(i, share, initial[self.own]) for i, share in shares]
        self.reader = SharedReader(self) if isinstance(sim.partition, rs.partitions.Shared) else None
        if self.reader:
            self.clients = [SharingClient(c.number, self.reader, initial[self.own]) for c in self.clients]
        self.x = initial[~self.own]
        self.moved = (torch.arange(len(initial)) < self.network.weights)[~self.own]
        """Which shared numbers are parameters: no gradient moves the others, running statistics."""
        trained = [name in dict(self.draws.module.named_parameters()) for name in self.network.names]
        sent = [i for i, m in enumerate(mine) if trained[i] and not m]
        self.trained_shapes = Shapes(self.network.shapes[i] for i in sent)
        self.trained_shapes.names = [self.network.names[i] for i in sent]
        self.sum_format = None  # in which the sums of the last exchange come back on a ring
        self.round, self.state, self.received, self.exchanges = 0, {}, 0, 0
        self.held = None  # the model that candidates were sent
        self.given = {}  # weights that the selection gives
        self.dealt, self.again, self.cohort_received = {}, 0, 0
        kind = hierarchy.GroupClock if isinstance(sim.rule, rs.rules.Hierarchical) else Clock
        self.clock = kind(sim, self.draws) if sim.devices else None
        self.shares_factors = any(map(shares_factors, sim.uplink))
        if self.clock:
            self.clock.shares_factors = self.shares_factors
        self.measuring = False
        self.private = Private(self)
        self.on_ring = bool(sim.devices and sim.devices.collectives)
        self.ring = Ring(self) if self.on_ring and sim.devices.loses else None
        self.bits_up = self.bits_down = self.client_updates = 0
        self.size = sim.cohort_size(len(self.clients))

    # ---- the clients' side -------------------------------------------------------------------------------------

    def whole(self, shared, own):
        """A model of all layers."""
        x = shared.new_empty(len(self.own))
        x[~self.own], x[self.own] = shared, own
        return x

    def steps(self, client):
        """Local steps of a round."""
        local = self.sim.local
        if client in self.dealt:
            return self.dealt[client]
        if local.steps is not None:
            return local.steps
        return local.epochs * self.epoch_steps(client)

    def in_epoch(self, examples):
        """How many of a client's examples an epoch uses."""
        local = self.sim.local
        drops = local.drop_last and examples >= local.batch_size
        return examples // local.batch_size * local.batch_size if drops else examples

    def epoch_steps(self, client):
        """Steps in an epoch."""
        size = self.sim.local.batch_size
        return (
            1 if size is None else math.ceil(self.in_epoch(client.size) / (size * self.sim.local.accumulate))
        )

    def passes(self, client):
        """Steps that are as much work as all of a client's data."""
        size = self.sim.local.batch_size
        return 1 if size is None else math.ceil(client.size / (size * self.sim.local.accumulate))

    def batch(self, client, step):
        """What a client sees at one step: its epochs one after the other, each in a new order."""
        if self.sim.local.privacy:  # each gradient draws its own
            return (client,)
        size = self.sim.local.batch_size
        if self.reader:
            purpose = "second draw" if self.rule.waits and self.again and size else ""
            return self.reader.batches(client, self.sim.local, max(step + 1, self.steps(client)), purpose)[
                step
            ]
        if size is None:
            return client.share.x, client.share.y
        size *= self.sim.local.accumulate
        if self.sim.local.shuffle == "across rounds":
            return self._next_in_line(client, step, min(size, client.size))
        epoch, number = divmod(step, self.epoch_steps(client))
        order = self.draws.order(self.round + (self.again << 40), client.number, epoch)
        chosen = order[: self.in_epoch(client.size)][number * size : (number + 1) * size]
        return client.share.x[chosen], client.share.y[chosen]

    def _next_in_line(self, client, step, size):
        """The batch of a step, if a client reads on where it stopped. ``Per-FedAvg`` has a second reader."""
        second = self.rule.waits and self.again
        now = self.round if self.rule.waits else (self.round, self.again)
        taken = client.kept.get("steps", {})
        first = size * (step + sum(steps for round, steps in taken.items() if round != now))
        if not self.measuring:
            client.kept["steps"] = taken | {now: self.steps(client)}
        examples = self.draws.endless(client.number, "second draw" if second else "")
        chosen = list(itertools.islice(examples, first, first + size))
        return client.share.x[chosen], client.share.y[chosen]

    @property
    def lr(self):
        """The step size of clients in this round: the mean of their steps'."""
        return step_size(self, self.sim.local.optimizer.lr)

    def new_steps(self):
        """An optimiser that starts anew."""
        optimizer = self.sim.local.optimizer
        return (
            ScheduleFree(optimizer)
            if isinstance(optimizer, rs.optimizers.ScheduleFreeAdamW)
            else LayerSteps(self)
        )

    def of_step(self, x, inputs, targets):
        """As ``Network.gradient``, for the batches of a step one after the other."""
        size, loss, grad = self.sim.local.batch_size or len(targets), 0, 0
        for some, their in zip(inputs.split(size), targets.split(size), strict=True):
            own_loss, own_grad, seen = self.network.gradient(x, some, their)
            loss, grad = (
                t + own * len(their) / len(targets) for t, own in ((loss, own_loss), (grad, own_grad))
            )
            x = torch.cat([x[: self.network.weights], seen])
        return loss, grad, seen

    def gradient(self, client, shared, step=None, adjust=None):
        """(loss, gradient, running statistics after it) at some shared layers, on a step's batch or all data."""
        x = self.whole(shared, client.kept["own"])
        if step is None:
            loss, grad, seen = self.network.gradient(x, client.share.x, client.share.y)
        else:
            loss, grad, seen = self._adjusted(x, self.batch(client, step), adjust)
            client.step_losses.setdefault(step, loss)
        client.work += 1 if step is not None else self.passes(client)
        return loss, grad[~self.own], seen

    def stepped(self, steps, x, grad, seen, client, k):
        """Shared layers after step k of a client, with the running statistics that the batch left."""
        return torch.cat([steps.step(self, x[self.moved], grad[self.moved], k, self.steps(client)), seen])

    def full_gradient(self, client, shared):
        """Gradient of a client's loss on all of its data."""
        return self.gradient(client, shared)[1]

    def full_loss(self, client, shared):
        """A client's loss on all of its data, as in a test: going forward alone is a third of the work."""
        client.work += Fraction(self.passes(client), 3)
        out = self.network.outputs(self.whole(shared, client.kept["own"]), client.share.x)
        return self.network.loss(out, client.share.y).mean().item()

    def step_gradient(self, client, shared):
        """Gradient of a client's loss on the batch of its only step."""
        client.train_loss, grad, _ = self.gradient(client, shared, 0)
        return grad

    def train(self, client, start, adjust=None, move=0, share=1, only=None):
        """The shared layers after a client's local training.

        Args:
            client: who trains.
            start: the shared layers that it begins with.
            adjust: (shared layers, gradient) -> the gradient as a rule changes it.
            move: added to the shared layers after the first step.
            share: of each step that is taken.
            only: the steps to take; None for all of the round.
        """
        local = self.sim.local
        steps = client.kept.get("optimizer") if local.keep_state else None
        steps = steps or self.new_steps()
        x, weights, losses = self.whole(start, client.kept["own"]), self.network.weights, []
        free = isinstance(steps, ScheduleFree)
        for k in only or range(self.steps(client)):
            if free:
                (steps.moved if k else steps.begin)(x[:weights])
            at = torch.cat([steps.y(), x[weights:]]) if free else x
            loss, grad, statistics = self._adjusted(at, self.batch(client, k), adjust)
            if isinstance(local.optimizer, rs.optimizers.SAM):
                uphill = x + local.optimizer.rho * grad / grad.norm()
                grad = self._adjusted(uphill, self.batch(client, k), adjust)[1]
                client.work += 1
            if free:
                after = steps.step(grad[:weights], step_size(self, local.optimizer.lr, k, self.steps(client)))
            else:
                after = steps.step(self, x[:weights], grad[:weights], k, self.steps(client))
            x = torch.cat([x[:weights].lerp(after, share), statistics])
            x[~self.own] += 0 if k else move
            losses.append(loss)
        client.kept |= {"own": x[self.own], "optimizer": steps}
        client.train_loss = float(np.mean(losses)) if losses else 0.0
        client.work += len(losses)
        return x[~self.own]

    def _adjusted(self, x, batch, adjust):
        """Loss, gradient and running statistics at a whole model, the gradient as a rule changes it, clipped."""
        loss, grad, statistics = (self.private.gradient if self.sim.local.privacy else self.of_step)(
            x, *batch
        )
        if adjust:
            grad[~self.own] = adjust(x[~self.own], grad[~self.own]) * self.moved
        return loss, clipped(grad, self.sim.local.clip_norm), statistics

    # ---- what they exchange ------------------------------------------------------------------------------------

    def down(self, vector, name="model"):
        """What clients have of a vector that the server sends to them."""
        if self.held and vector is self.held[0]:
            return self.held[1]
        compressor, copies = self.sim.downlink, self.state.setdefault("copies", {})
        weights, statistics = vector[self.moved], vector[~self.moved]
        whole = statistics if compressor else vector  # what is sent as it is, to those alone who take part
        self.hand_out(len(whole))
        if compressor is None:
            return vector
        if name in copies:
            sent, bits = compressed(compressor, weights - copies[name], self.trained_shapes, {})
            copies[name] = copies[name] + sent
        else:
            copies[name], bits = weights, 32 * len(weights)
        self.tell(bits)
        return torch.cat([copies[name], statistics])

    def hand_out(self, numbers):
        """The cohort receives so many numbers; on a ring each client computes them itself."""
        self.received += 32 * numbers
        self.cohort_received += 32 * numbers
        self.bits_down += 0 if self.on_ring else 32 * numbers * len(self.cohort)

    def pass_on(self, bits):
        """So many bits go once around the ring."""
        total = bits * (len(self.cohort) - 1)
        self.bits_up, self.bits_down = self.bits_up + total, self.bits_down + total

    def tell(self, bits):
        """All clients hear a message, in the cohort or not: they could not follow the next one otherwise."""
        self.received += bits
        self.bits_down += 0 if self.on_ring else bits * len(self.clients)

    def exchange(self, work, delivered=None, last=None, rows=False, wait=True):
        """What the server has of what each client sends; the first time in a round only those count that it waits for.

        Args:
            work: client -> the vectors that it sends.
            delivered: (client, vectors as the server has them) -> None, what a client does after it has sent.
            last: a compressor of the rule's own.
            rows: the rule needs each message, and not their sum.
            wait: whether clients wait until they have sent.
        """
        transforms = (*self.sim.uplink, *([last] if last else []))
        received, self.received = self.received, 0
        kept = {c: copy.deepcopy(c.kept) for c in self.cohort}
        answers, bits = self.answers(work, transforms)
        if (
            self.clock
            and not self.ring
            and self.exchanges == 0
            and (self.sim.waiting or self.sim.devices.loses)
        ):
            in_time, self.cohort = self.clock.counted(self.cohort, received, bits)
            away = [c for c in kept if c not in in_time and self.clock.ready[c] >= self.clock.end]
            self.bits_down -= self.cohort_received * len(away)
            self.client_updates -= len(away)
            self.late = {"late": len(kept) - len(in_time)}
            for c, before in kept.items():
                c.kept = before
                self.private.late(c)  # until it is counted
            if not self.cohort:
                self.bits_up += sum(bits[c] for c in in_time)
                raise Skipped
            answers, bits = self.answers(work, transforms)
        self.exchanges += 1
        self.private.exchange += 1
        plain = all(bits[c] == 32 * sum(map(len, sent)) for c, sent in answers.items())
        gathers = rows or not (plain or self.shares_factors or any(map(quantises, transforms[-1:])))
        rounds = (
            self.on_ring and not gathers and transforms and isinstance(transforms[-1], rs.compressors.ByLayer)
        )
        self.sum_format = transforms[-1] if rounds else None
        if self.on_ring:
            self.pass_on(sum(bits.values()) if gathers else 2 * max(bits.values()))
        else:
            self.bits_up += sum(bits.values())
        if self.clock:
            self.clock.exchange(self.cohort, received, bits, wait, gathers)
        for client, sent in answers.items() if delivered else ():
            delivered(client, sent)
        return answers

    def alone(self, work):
        """Clients do something and send nothing; what it returns, by client."""
        found = {}
        for c in self.cohort:
            c.work = 0
            found[c] = self.private.answer(c, work)
        self.private.exchange += 1
        received, self.received = self.received, 0
        if self.clock:
            self.clock.exchange(self.cohort, received, None)
        return found

    def talk(self, neighbours, bits):
        """Each client sends so many bits to each of its neighbours."""
        total = bits * sum(map(len, neighbours.values()))
        self.bits_up, self.bits_down = self.bits_up + total, self.bits_down + total
        if self.clock:
            self.clock.talk(neighbours, bits)

    def fetch(self, client):
        """A single client sends its model to the server."""
        if self.on_ring:
            self.pass_on(32 * len(self.x))
        else:
            self.bits_up += 32 * len(self.x)
        if self.clock:
            self.clock.fetch(client, 32 * len(self.x))
        return client.kept["model"]

    def answers(self, work, transforms=None):
        """What clients send, as it arrives, and the bits of each."""
        answers, transforms = {}, self.sim.uplink if transforms is None else transforms
        for c in self.cohort:
            c.work = 0
            answers[c] = self.private.answer(c, work)
        bits, shapes = dict.fromkeys(answers, 0), self.trained_shapes
        for part in range(len(next(iter(answers.values())))):
            rows = {c: sent[part] for c, sent in answers.items()}
            through = {c: 32 * len(row) for c, row in rows.items()}
            for i, transform in enumerate(transforms if len(rows[c]) == len(self.x) else ()):
                memory = {c: c.kept.setdefault(f"{self.exchanges}.{part}.{i}", {}) for c in rows}
                if isinstance(transform, rs.attacks.During):
                    if not self.is_active(transform, self.round):
                        continue
                    transform = transform.attack
                weights, fewer = transformed(
                    transform, {c: r[self.moved] for c, r in rows.items()}, shapes, memory
                )
                rows = {c: torch.cat([weights[c], row[~self.moved]]) for c, row in rows.items()}
                if fewer:  # running statistics travel as they are
                    through = {c: bits + 32 * (len(rows[c]) - len(weights[c])) for c, bits in fewer.items()}
            for c, row in rows.items():
                answers[c][part] = row
                bits[c] += through[c]
        return answers, bits

    def weights(self, clients, weighting="examples"):
        """What each client counts in a mean."""
        size = {c: self.given.get(c.number, c.size) if weighting == "examples" else 1 for c in clients}
        return {c: n / sum(size.values()) for c, n in size.items()}

    def mean(self, answers, weighting="examples", part=0):
        """The weighted mean of one of the vectors that clients sent."""
        weights = self.weights(answers, weighting)
        mean = sum(weights[c] * sent[part] for c, sent in answers.items())
        if self.shares_factors and len(mean) == len(self.x):
            memory = self.state.setdefault(f"factors {self.exchanges}.{part}", {})
            sent = of_rank_one(mean[self.moved], self.trained_shapes, memory, self.sim.seed)
            return torch.cat([sent, mean[~self.moved]])
        return self.returned(mean)

    def returned(self, total):
        """A sum of the last exchange as clients get it."""
        if self.sum_format is None or len(total) != len(self.x):
            return total
        weights, _ = compressed(self.sum_format, total[self.moved], self.trained_shapes, {})
        return torch.cat([weights, total[~self.moved]])

    def server_step(self, optimizer, change):
        """Move the server's model along what clients changed in the mean; statistics take their mean as it is."""
        after = self.x + change
        if optimizer is not None:
            steps = self.state.setdefault("optimizer", Steps(optimizer))
            lr = value(optimizer.lr, self.round)
            after = torch.where(self.moved, steps.step(self.x, -change, lr), after)
        self.x = after

    # ---- models ------------------------------------------------------------------------------------------------

    def model(self):
        """The server's model: of layers that clients keep, their mean."""
        own = torch.stack([c.kept["own"] for c in self.clients]).mean(0)
        return self.whole(self.x, own)

    @property
    def has_own_models(self):
        """Whether clients use other models than the server's."""
        return bool(self.sim.keep) or self.keeps_models

    def own_model(self, client):
        """The model that a client uses itself."""
        if type(self.rule).__name__ in clustered.ROUNDS:
            return clustered.own_model(self, client)
        return self.whole(rules.own_model(self, client), client.kept["own"])

    @property
    def keeps_models(self):
        """Whether the rule gives each client a model."""
        return type(self.rule).__name__ in (*rules.OWN_MODELS, *clustered.ROUNDS)

    def tuned(self, client):
        """The server's model after the client's local training, which is not kept."""
        kept, self.private.number = copy.deepcopy(client.kept), 0
        shared = self.train(client, self.x)
        trained, client.kept = self.whole(shared, client.kept["own"]), kept
        return trained

    # ---- the run -----------------------------------------------------------------------------------------------

    def run(self):
        """Run all rounds; returns the simulator."""
        self.rows, self.tables = [], []
        self.measure()
        while self.round < self.sim.rounds:
            self.poison(self.round)
            self.x = self.trained_x
            if self.rule.waits:
                notes = self.one_round()
                self.round += 1
            else:
                getattr(asynchronous, type(self.rule).__name__)(self, self.rule)
                notes = self.losses
                self.poison(self.round - 1)  # clients have begun the next round already
            self.measure(**notes)
        return self

    def is_active(self, during, round):
        """Whether an attack covers a round, from 0."""
        return during.first_round <= round + 1 <= (during.last_round or math.inf)

    def poison(self, round):
        """Give clients the labels of a round."""
        last = int(self.draws.test[1].max())
        for during in self.sim.uplink:
            if isinstance(during, rs.attacks.During) and during.on_data:  # LabelFlip, "reverse"
                for i in during.hostile:
                    clean = self.draws.clients[i]
                    self.clients[i].share = (
                        replace(clean, y=last - clean.y) if self.is_active(during, round) else clean
                    )

    def chosen(self):
        """The clients that begin to train."""
        self.held, how = None, self.sim.selection
        lottery = self.draws.lottery(self.round, self.size, self.clock.now if self.clock else 0)
        chosen = getattr(selection, type(how).__name__)(self, how, lottery)
        self.given = chosen if isinstance(chosen, dict) else {}
        return [self.clients[i] for i in sorted(chosen)]

    def one_round(self):
        """One round; returns what clients say of it."""
        cohort = self.cohort = self.ring.online() if self.ring else self.chosen()
        if not cohort:
            return {}
        now = self.clock.now if self.clock else 0
        drawn = self.draws.steps(self.round)
        self.dealt = dict.fromkeys(cohort, drawn) if drawn else {}
        if self.clock:
            self.clock.begin(cohort)
            if self.sim.local.work == "equal time":
                self.dealt = self.clock.equal_time(cohort)
        self.exchanges, self.cohort_received, self.late = 0, 0, {}
        for c in cohort:
            c.train_loss, c.step_losses = None, {}
        with contextlib.suppress(Skipped):
            if self.ring:
                self.cohort = self.ring.counted(cohort)
            if not self.cohort:
                raise Skipped
            name = type(self.rule).__name__
            (clustered.ROUNDS | vars(heads) | vars(hierarchy) | vars(rare_exchanges) | vars(rules))[name](
                self, self.rule
            )
        self.client_updates += len(cohort)
        if self.clock:
            self.clock.finish(self.cohort)
        selection.remember(self, cohort, now)
        weights, self.dealt = self.weights(self.cohort), {}
        if not self.cohort or any(c.train_loss is None for c in self.cohort):
            return self.late
        return self.late | {"train_loss": sum(weights[c] * c.train_loss for c in self.cohort)}

    def measure(self, **notes):
        """Add a row of metrics and a table of clients."""
        self.trained_x = self.x  # the next round begins here, whatever is measured
        if self.sim.evaluation.statistics == "reestimated":
            everything = torch.cat([share.x for share in self.draws.clients])
            self.x = self.network.with_statistics(self.model(), everything)[~self.own]
        self.private.exchange, notes = 0, notes | self.private.metrics()
        server, held = self.model(), [share.held for share in self.draws.clients]
        row = scores(self.sim, self.network, server, *self.draws.test)
        row |= on_further_sets(self.sim, self.network, server, self.draws)
        if self.sim.evaluation.validation:
            x, y = (torch.cat([h["validation"][i] for h in held]) for i in (0, 1))
            row |= {f"val_{name}": v for name, v in scores(self.sim, self.network, server, x, y).items()}
        self.measuring = True
        table, together = of_clients(self, server)
        self.measuring = False
        counted = {name: getattr(self, name) for name in ("bits_up", "bits_down", "client_updates")}
        if self.clock:
            counted["sim_seconds"] = self.clock.seconds
        if self.clock and self.round and self.rule.waits and not (self.sim.waiting or self.sim.devices.loses):
            counted["computing"] = float(self.clock.computed) / self.clock.seconds
        self.rows.append({"round": self.round} | row | together | counted | notes)
        self.tables.append(table)
