"""A ring whose workers fail, leave and join, as docs/time.md describes it; ``w`` is the simulator."""

import copy
import itertools
import math

import raysim as rs
from tests.system.reference.steps import ScheduleFree


def moments(optimizer):
    """Vectors in an optimiser's state."""
    if isinstance(optimizer, (rs.optimizers.SGD, rs.optimizers.SAM)):
        return int(optimizer.momentum > 0)
    return 2


def numbers_fetched(w, peer):
    rows = len({"model", "velocity"} & peer.kept.keys())
    if not isinstance(w.rule, rs.rules.NoLoCo):
        rows += 1 + ("velocity" in w.state)
        rows += moments(w.state["optimizer"].of) if "optimizer" in w.state else 0
    steps = peer.kept.get("optimizer")
    if not w.sim.local.keep_state or steps is None or isinstance(steps, ScheduleFree):
        return rows * len(w.x)
    if not w.sim.local.layers:
        return (rows + moments(w.sim.local.optimizer)) * len(w.x)
    return rows * len(w.x) + sum(moments(each.of) * size for each, _, size in steps.each)


class Ring:
    def __init__(self, w):
        self.w = w
        self.members = w.clients
        self.until = dict.fromkeys(w.clients, math.inf)

    def online(self):
        """The workers that begin a round."""
        w = self.w
        ready = dict.fromkeys(w.clients, w.clock.now)
        if w.clock.stays and w.round:
            first = min((w.clock.ready[c] for c in w.cohort), default=w.clock.now)
            ready = {c: max(first, w.clock.ready[c]) for c in w.clients}
        there = {c: w.draws.there(c.number, ready[c]) for c in w.clients}
        self.before = ready
        self.begin = {c: max(ready[c], min(there.values())) for c in w.clients}
        return [c for c in w.clients if there[c] == self.begin[c]]

    def counted(self, online):
        """Those of them that take all their steps."""
        w = self.w
        ready = self.begin | self._joined(online)
        leaves = {c: w.draws.leaves(c.number, self.begin[c]) or math.inf for c in online}
        gradients = 2 if isinstance(w.sim.local.optimizer, rs.optimizers.SAM) else 1
        done = {c: ready[c] + gradients * w.steps(c) * w.clock.step(c) for c in online}
        counted = [c for c in online if leaves[c] >= done[c] and not w.draws.fails(c.number, w.round)]
        w.clock.ends = {c: min(leaves[c], done[c]) for c in online}
        if not counted:
            w.clock.end = max(*self.begin.values(), *w.clock.ends.values())
            for c in w.clients if w.rule.own_models else ():
                c.kept.setdefault("model", w.x)
        w.clock.ready = self.before | {c: ready[c] for c in counted}
        self.members = counted or self.members
        self.until = {c: leaves[c] for c in counted}
        w.late |= {"late": len(online) - len(counted), "ring_size": len(counted)}
        return counted

    def _joined(self, online):
        """When each worker that joins has its peer's state."""
        w = self.w
        of = w.clock.of
        current = [c for c in online if self.until.get(c, -1) > self.begin[c]]
        joining = [c for c in online if c not in current]
        peers = current or self.members
        sources = [c if c in peers else peer for c, peer in zip(joining, itertools.cycle(peers))]
        w.late["joined"] = len(joining)
        ready = {}
        for c, peer in zip(joining, sources, strict=True):
            for name in {"model", "velocity", "optimizer"} & peer.kept.keys():
                c.kept[name] = copy.deepcopy(peer.kept[name])
            bits = 32 * numbers_fetched(w, peer)
            w.bits_up += bits
            w.bits_down += bits
            rate = min(of("up", peer) / sources.count(peer), of("down", c))
            ready[c] = max(self.begin[c], self.begin[peer]) + of("latency", peer) + bits / rate
        return ready
