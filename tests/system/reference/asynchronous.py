"""Rules that do not wait: a plain loop over events, one client at a time."""

import copy
from dataclasses import dataclass
from fractions import Fraction

import torch

import raysim as rs
from tests.system.reference.clock import Clock
from tests.system.reference.steps import Steps


@dataclass(eq=False)
class Task:
    """A client at work.

    Args:
        place: among those that are at work.
        client: who.
        start: the shared layers that it began from.
        version: how often the server's model had changed.
        end: when it is done.
        row: what the server will have of its work; None where it only begins then.
        bits: of its message.
        kept: what it will keep.
        lost: whether its client leaves first.
    """

    place: int
    client: object
    start: torch.Tensor
    version: int
    end: Fraction
    row: torch.Tensor | None = None
    bits: int = 0
    kept: dict | None = None
    begins: bool = False
    lost: bool = False


class Flight:
    """Clients at work for a server that does not wait.

    Args:
        w: the simulator.
        adjust: start -> what a rule does to gradients on the way.
    """

    def __init__(self, w, adjust=None):
        self.w, self.adjust, self.count, self.now, self.again = w, adjust, 0, Fraction(0), {}
        w.clock = w.clock or Clock(w.sim.replaced(devices=rs.Devices(step_seconds=1.0)), w.draws)
        self.tasks, self.free, self.all = [], [], {}
        for place, i in enumerate(w.draws.cohort(0, w.size, 0)):
            self.begin(place, w.clients[i], w.draws.there(i, self.now))

    def begin(self, place, client, at, start=None, move=0):
        """A client begins, at once or when it can be reached."""
        w, self.count = self.w, self.count + 1
        if at > self.now:
            self.tasks.append(Task(place, client, w.x, w.round, at, begins=True))
            return
        start, clock = w.x if start is None else start, w.clock
        before, w.cohort = copy.deepcopy(client.kept), [client]
        w.again = self.again.get(client, 0)
        w.poison(w.round)
        adjust = self.adjust and self.adjust(start)
        answers, bits = w.answers(lambda c: [w.train(c, start, adjust, move) - start])
        w.again, client.loss = 0, client.train_loss
        task = Task(place, client, start, w.round, at, answers[client][0], bits[client], client.kept)
        task.loss, client.kept, task.gradients = client.train_loss, before, w.private.number
        work, left = client.work * clock.step(client), w.draws.leaves(client.number, at)
        self.all[task] = client, at, 32 * len(start), work, bits[client], left
        self.tasks.append(task)
        for other, end in clock.tasks(self.all).items():  # its messages may delay the others'
            left = self.all[other][-1]
            other.lost = left is not None and left < end
            other.end = left if other.lost else end

    def fill(self, start=None, move=0):
        """Others begin in the places that are free."""
        for place in self.free:
            busy = [task.client.number for task in self.tasks]
            i, at = self.w.draws.next_client(self.count, busy, self.now)
            self.begin(place, self.w.clients[i], at, start, move)
        self.free = []

    def arrivals(self, number):
        """The next so many tasks that come to something."""
        w, done = self.w, []
        w.client_updates += number
        while len(done) < number:
            if self.free and not any(task.end == self.now for task in self.tasks):
                self.fill()
            task = min(self.tasks, key=lambda t: (t.end, t.client.number, t.place))
            self.tasks.remove(task)
            self.now = max(self.now, task.end)
            if task.begins:
                self.begin(task.place, task.client, self.now)
                continue
            self.free.append(task.place)
            w.bits_down += 32 * len(task.start)
            if task.lost:
                w.client_updates += 1
                continue
            task.client.kept = task.kept
            w.bits_up += task.bits
            w.private.pay(task.client, task, task.gradients)
            done.append(task)
            if task.version == w.round:
                self.again[task.client] = self.again.get(task.client, 0) + 1
        w.clock.now = self.now
        w.losses = {
            "train_loss": sum(t.client.size * t.loss for t in done) / sum(t.client.size for t in done)
        }
        return done

    def changed(self, x, answer=None, move=0):
        """The server's model is another one now, from which those that are free begin."""
        self.w.x, self.w.round, self.again = x, self.w.round + 1, {}
        self.fill(answer, move)


def flight(w, adjust=None):
    """The clients at work, who begin with the first round."""
    if "flight" not in w.state:
        w.state["flight"] = Flight(w, adjust)
    return w.state["flight"]


def FedAsync(w, rule):
    on = flight(w, lambda start: lambda y, g: g + rule.rho * (y - start))
    (task,) = on.arrivals(1)
    delay = w.round - task.version
    weight = {
        "constant": 1,
        "polynomial": (1 + delay) ** -rule.a,
        "hinge": 1 if delay <= rule.b else 1 / (rule.a * (delay - rule.b) + 1),
    }[rule.weighting]
    on.changed(w.x + rule.mixing * weight * (task.start + task.row - w.x))


def _buffered(w, number, power):
    """Mean of what the next clients changed, less where it is stale."""
    tasks = flight(w).arrivals(number)
    return sum((1 + w.round - t.version) ** -power * t.row for t in tasks) / number


def FedBuff(w, rule):
    change = _buffered(w, rule.buffer, rule.power)
    x = w.x + change
    if rule.server is not None:
        x = w.state.setdefault("optimizer", Steps(rule.server)).step(w.x, -change, rule.server.lr)
    flight(w).changed(x)


def AsyncDiLoCo(w, rule):
    if rule.round_is == "buffer":
        g = -_buffered(w, rule.buffer, rule.power)
        w.state["v"] = rule.momentum * w.state.get("v", 0) + g
        flight(w).changed(w.x - rule.lr * (g + rule.momentum * w.state["v"]))
        return
    g, v, last = -_buffered(w, 1, rule.power), w.state.get("v", 0), w.state.get("last", [])
    x, w.state["last"] = w.x - rule.lr * g / rule.buffer, [*last, g]
    if (w.round + 1) % rule.buffer == 0:
        w.state["v"] = rule.momentum * v + sum(w.state.pop("last")) / rule.buffer
        x = x - rule.lr * rule.momentum * w.state["v"]
    flight(w).changed(x)


def AsyncSGD(w, rule):
    (task,) = flight(w).arrivals(1)
    arrived = w.round - task.version + 1
    flight(w).changed(w.x + task.row * (min(1, w.size / arrived) if rule.adaptive else 1))


def AsyncDownpour(w, rule):
    (task,) = flight(w).arrivals(1)
    flight(w).changed(w.x + task.row)


def AsyncEASGD(w, rule):
    (task,) = flight(w).arrivals(1)
    alpha = rule.beta / w.size if rule.alpha is None else rule.alpha
    y = task.start + task.row
    flight(w).changed(w.x + alpha * (y - w.x), y, -alpha * (y - w.x))
