"""Simulated time in exact fractions of a second."""

import math
from fractions import Fraction

import raysim as rs
from tests.system.reference.link import passed


def exact(number):
    """A number as it was written: 0.1 is a tenth."""
    return Fraction(str(number))


class Clock:
    """When the server and each client are done.

    Args:
        sim: the experiment.
        draws: its random draws: who can be reached when.
    """

    def __init__(self, sim, draws):
        self.devices, self.draws, self.waiting = sim.devices, draws, sim.waiting
        self.local, self.now, self.ready, self.stays = sim.local, Fraction(0), {}, sim.rule.everyone
        self.computed, self.travelling = Fraction(0), False

    def of(self, name, client):
        """A number of a client's device."""
        value = getattr(self.devices, name)
        if isinstance(value, rs.devices.Chosen):
            value = value.value if client.number in value.clients else value.others
        return None if value is None else exact(value)

    def message(self, link, client, bits):
        """How long a message takes."""
        speed = self.of(link, client)
        return self.of("latency", client) + (0 if speed is None else Fraction(bits) / speed)

    def tasks(self, tasks):
        """When tasks end whose messages share the server's link; infinity if it never passes one of them.

        Args:
            tasks: key -> (client, begin, bits that it gets or None, seconds of work, bits that it sends or None, when
                it leaves or None).
        """
        down = {k: (at, n, self.of("down", c), cut) for k, (c, at, n, _, _, cut) in tasks.items() if n}
        there, done, up = passed(self.of("server_down", None), down), {}, {}
        for key, (c, at, _, work, bits, cut) in tasks.items():
            done[key] = (there[key] + self.of("latency", c) if key in down else at) + work
            if bits is not None and done[key] < math.inf:
                up[key] = done[key] + self.of("latency", c), bits, self.of("up", c), cut
        return done | passed(self.of("server_up", None), up)

    def step(self, client):
        """How long a local step takes."""
        return exact(self.devices.step_seconds) / self.of("speed", client)

    def equal_time(self, cohort):
        """Steps of each until all together have taken as many as they would take alike; each ends the one it is in."""
        done, wanted = dict.fromkeys(cohort, 0), self.local.steps * len(cohort)
        while sum(done.values()) < wanted:
            now = min((done[c] + 1) * self.step(c) for c in cohort)
            for c in cohort:
                done[c] += (done[c] + 1) * self.step(c) == now
        return {c: math.ceil(now / self.step(c)) for c in cohort}

    def begin(self, cohort):
        """A round begins."""
        self.end, self.first = self.now, None
        if not (self.stays and self.ready):
            self.ready = {c: self.draws.there(c.number, self.now) for c in cohort}

    def counted(self, cohort, received, sent):
        """Whose first message is in time, and who of them counts; and when the server stops waiting."""
        left = {c: self.draws.leaves(c.number, self.ready[c]) for c in cohort}
        tasks = {c: (c, self.ready[c], received, c.work * self.step(c), sent[c], left[c]) for c in cohort}
        self.first = self.tasks(tasks)
        lost = {c for c in cohort if left[c] is not None and left[c] < self.first[c]}
        ends = self.ends = {c: left[c] if c in lost else self.first[c] for c in cohort}
        there = [c for c in cohort if c not in lost]
        waiting, last = self.waiting, max(ends.values())
        if isinstance(waiting, rs.devices.FirstOf) and len(there) >= waiting.count:
            there = sorted(there, key=lambda c: (ends[c], c.number))[: waiting.count]
            last = max(ends[c] for c in there)
        if isinstance(waiting, rs.devices.Deadline):
            deadline = self.now + exact(waiting.seconds)
            there = [c for c in there if ends[c] <= deadline]
            last = min(deadline, last)
        self.end = last
        there = [c for c in cohort if c in there]
        return there, there if len(there) >= getattr(waiting, "at_least", 1) else []

    def exchange(self, cohort, received, sent, wait=True, gathers=False):
        """Clients get a message, compute and answer; or are not waited for, where ``sent`` is None.

        Args:
            cohort: the clients.
            received: bits that each gets.
            sent: bits of each client's message.
            wait: if False, they compute on while it travels, and the server's answer to it.
            gathers: on a ring, all need each message as it is.
        """
        work = {c: c.work * self.step(c) for c in cohort}
        self.computed += sum(work.values()) / len(cohort)
        begin = {c: max(self.ready[c], self.now) if received else self.ready[c] for c in cohort}
        if self.devices.collectives:
            return self.on_ring(begin, work, sent, wait, gathers)
        if received and self.travelling:
            there, self.travelling = (
                self.tasks({c: (c, self.now, received, 0, None, None) for c in cohort}),
                False,
            )
            begin, received = {c: max(self.ready[c], there[c]) for c in cohort}, 0
        tasks = {c: (c, begin[c], received, work[c], sent and sent[c], None) for c in cohort}
        self.ready, self.first = self.ready | (self.first or self.tasks(tasks)), None
        if sent is not None:
            self.now = max(self.now, *(self.ready[c] for c in cohort))
        if not wait:
            self.ready |= self.tasks({c: (c, begin[c], received, work[c], None, None) for c in cohort})
            self.travelling = True
        return None

    def on_ring(self, begin, work, sent, wait, gathers):
        """In each hop, every client forwards a partial sum or a whole message to its successor."""
        self.ready |= {c: begin[c] + work[c] for c in work}
        if sent is None:
            return
        ring, overlap = sorted(work, key=lambda c: c.number), exact(self.devices.overlap)
        piece = Fraction(max(sent.values())) / (1 if gathers else len(ring))
        at = max(self.ready[c] - overlap * min(work[c], self.step(c)) for c in ring)
        sums = 2 if self.shares_factors and not gathers else 1  # one for each factor
        piece /= sums
        for _ in range(sums * (len(ring) - 1) * (1 if gathers else 2)):
            links = zip(ring, ring[1:] + ring[:1], strict=True)
            at += max(
                self.of("latency", a) + piece / min(self.of("up", a), self.of("down", b)) for a, b in links
            )
        self.now = max(at, *(self.ready[c] for c in ring))
        if wait:
            self.ready |= dict.fromkeys(ring, self.now)

    def talk(self, neighbours, bits):
        """Clients send to their neighbours, side by side, and go on when their neighbours' messages are there."""
        begin = dict(self.ready)
        neighbours = {c: others for c, others in neighbours.items() if others}
        sent = {c: begin[c] + self.message("up", c, bits * len(to)) for c, to in neighbours.items()}
        for c, others in neighbours.items():
            free = begin[c]  # its link takes one row after the other, when both clients are ready
            for at in sorted(begin[o] for o in others):
                free = max(free, at) + self.message("down", c, bits) - self.of("latency", c)
            self.ready[c] = max([sent[c], free + self.of("latency", c), *(sent[o] for o in others)])

    def fetch(self, client, bits):
        """One client sends something."""
        if self.devices.collectives:
            self.on_ring(self.ready, dict.fromkeys(self.ready, 0), {client: bits}, True, True)
            return
        task = client, max(self.ready[client], self.now), None, 0, bits, None
        self.now = self.ready[client] = self.tasks({client: task})[client]

    def relay(self, bits, rate):
        """The server passes something over a further link."""
        self.now += bits / exact(rate)

    def finish(self, cohort):
        """The round is over."""
        self.now = max(self.now, self.end)
        if not self.stays:
            self.now = max([self.now, *(self.ready[c] for c in cohort)])

    @property
    def seconds(self):
        """The time at which everybody is done."""
        return float(max([self.now, *self.ready.values()]) if self.stays else self.now)
