"""Who takes part, from the papers: ``w`` is the simulator. Functions return clients, or their weights by client."""

import math
import statistics
from collections import Counter
from fractions import Fraction

import numpy as np


def Uniform(w, selection, there):
    return there.uniform()


def BySize(w, selection, there):
    return Counter(there.by_size(w.size, repeats=True))


def Poisson(w, selection, there):
    return there.poisson()


def RoundRobin(w, selection, there):
    first, number = w.state.get("turn", 0), len(w.clients)
    chosen = [i % number for i in range(first, first + number) if i % number in there.clients][: w.size]
    w.state["turn"] = chosen[-1] + 1
    return chosen


def PowerOfChoice(w, selection, there):
    candidates = there.by_size(min(selection.candidates, len(w.clients)))
    if len(candidates) > w.size:
        loss = ask(w, [w.clients[i] for i in candidates])
        candidates = sorted((i for i in candidates if i in loss), key=lambda i: -loss[i])[: w.size]
    return dict.fromkeys(candidates, 1)


def ask(w, candidates):
    """Candidates get the model and send their loss; the losses of those that are still there when the last is done."""
    w.cohort, clock = candidates, w.clock
    x = w.x if w.rule.own_downlink else w.down(w.x, "candidates")  # such a rule keeps all clients informed
    received, w.received, loss = w.received, 0, {}
    w.held = None if w.rule.own_downlink else (w.x, x)
    for c in candidates:
        c.work = 0
        loss[c.number] = w.full_loss(c, x)
    if not clock:
        w.bits_up += 32 * len(candidates)
        return loss
    left = {c: w.draws.leaves(c.number, clock.now) for c in candidates}
    done = clock.tasks({c: (c, clock.now, received, c.work * clock.step(c), 32, left[c]) for c in candidates})
    left = {c: math.inf if at is None else at for c, at in left.items()}
    w.bits_up += 32 * sum(done[c] <= left[c] for c in candidates)
    clock.computed += sum(c.work * clock.step(c) for c in candidates) / len(candidates)
    clock.now = Fraction(max(min(done[c], left[c]) for c in candidates))
    return {c.number: loss[c.number] for c in candidates if left[c] > clock.now}


def Oort(w, oort, there):
    """Algorithm 1, with the departures that raysim states."""
    R, K, W = w.round + 1, w.size, oort.window
    pacer = w.state.setdefault("pacer", {"sums": [], "steps": 1})
    utility = lambda c: c.size * abs(c.history.get("loss", 0.0))
    if R > 1:
        last = [c for c in w.clients if c.history.get("round") == R - 1]
        pacer["sums"].append(sum(utility(c) for c in last if c.history["counted"]))
        pacer.setdefault("step", oort.seconds or statistics.median(c.history["seconds"] for c in last))
        sums = pacer["sums"]
        pacer["steps"] += len(sums) % W == 0 and sum(sums[-2 * W : -W]) > sum(sums[-W:])
    explored = [w.clients[i] for i in there.clients if w.clients[i].history]
    new = [w.clients[i] for i in there.clients if not w.clients[i].history]
    positive = [utility(c) for c in explored if utility(c)]
    cap, score = np.quantile(positive, oort.clip) if positive else 1, {}
    for c in explored:
        score[c.number] = min(utility(c), cap) / cap + math.sqrt(0.1 * math.log(R) / c.history["round"])
        T, D = pacer["steps"] * pacer["step"], c.history["seconds"]
        if T < D:
            score[c.number] *= (T / D) ** oort.penalty
    epsilon = oort.exploration
    for _ in range(R - 1):
        epsilon = max(epsilon * oort.decay, oort.least) if epsilon > oort.least else epsilon
    k = min(len(explored), max(int((1 - epsilon) * K + 0.5), K - len(new)))
    lowest = oort.cutoff * sorted(score.values())[-k] if k else math.inf
    speed = {c.number: float(w.clock.of("speed", c)) if w.clock else 1 for c in new}
    return there.draw(k, {i: s for i, s in score.items() if s >= lowest}) + there.draw(K - k, speed)


def seldom_or_bad(w, selection, there):
    """The user's function of ``features.py``."""
    rare = sorted(there.clients, key=lambda i: w.clients[i].history.get("times", 0))[:4]
    return {i: 1 + abs(w.clients[i].history.get("loss", 0.0)) for i in rare}


def remember(w, begun, began_at):
    """What the server notes of the clients that have begun a round."""
    for c in begun:
        counted = c in w.cohort
        done = (w.clock.ready if counted else w.clock.ends)[c] if w.clock else math.nan
        c.history |= {"round": w.round + 1, "counted": counted, "seconds": float(done - began_at)}
        c.history["times"] = c.history.get("times", 0) + 1
        if counted:
            c.history["loss"] = c.train_loss or statistics.mean(c.step_losses.values() or [0.0])
