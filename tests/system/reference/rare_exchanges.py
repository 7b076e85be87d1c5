"""Rounds of Streaming DiLoCo, NoLoCo and DES-LOC from their formulas; ``w`` is the simulator."""

import torch

from tests.system.reference.steps import Steps


def _begin(w):
    if w.round == 0:
        first = w.down(w.x)
        w.private.exchange += 1
        for c in w.clients:
            c.kept["model"] = first


def _fragments(w, number):
    """Masks of a row: the layers in turn, or equal parts if there are too few layers."""
    names = [n for n, size in zip(w.network.names, w.network.sizes, strict=True) for _ in range(size)]
    layers = [name.partition(".")[0] for name, own in zip(names, w.own, strict=True) if not own]
    order, place = list(dict.fromkeys(layers)), torch.arange(len(layers))
    if len(order) < number:
        ends = [f * len(layers) // number for f in range(number + 1)]
        return [(ends[f] <= place) & (place < ends[f + 1]) for f in range(number)]
    return [torch.tensor([order.index(layer) % number == f for layer in layers]) for f in range(number)]


def StreamingDiLoCo(w, rule):
    _begin(w)
    steps, losses = w.sim.local.steps, {c: [] for c in w.cohort}
    velocity = w.state.setdefault("velocity", torch.zeros_like(w.x))

    def train(c, first, end):
        c.kept["model"] = w.train(c, c.kept["model"], only=range(first, end))
        losses[c] += [c.train_loss] * (end - first)
        return c.kept["model"]

    def turn(mask, first, end):
        leaves = end - rule.delay
        answers = w.exchange(lambda c: [(w.x - train(c, first, leaves))[mask]], wait=not rule.delay)
        if rule.delay:
            w.alone(lambda c: train(c, leaves, end))
        change, w.x = w.mean(answers, "uniform"), w.x.clone()
        velocity[mask] = rule.momentum * velocity[mask] + change
        w.x[mask] -= rule.lr * (change + rule.momentum * velocity[mask])
        w.hand_out(int(mask.sum()))
        merged = lambda y: torch.where(mask, (1 - rule.mix) * w.x + rule.mix * y, y)
        w.alone(lambda c: c.kept.update(model=merged(c.kept["model"])))

    for f, mask in enumerate(_fragments(w, rule.fragments)):
        turn(mask, f * steps // rule.fragments, (f + 1) * steps // rule.fragments)
    for c in w.cohort:
        c.train_loss = sum(losses[c]) / steps


def NoLoCo(w, rule):
    _begin(w)
    slow = {c: c.kept["model"] for c in w.cohort}
    fast = w.alone(lambda c: w.train(c, slow[c]))
    weights = rule.topology.mixing(len(w.cohort), w.round).toarray()  # a random draw
    place = w.cohort.index
    pairs = {c: [other for other in w.cohort if weights[place(c), place(other)]] for c in w.cohort}
    w.talk({c: [o for o in pair if o is not c] for c, pair in pairs.items()}, 2 * 32 * len(w.x))
    for c, pair in pairs.items():
        step = sum(rule.lr * (fast[o] - slow[o]) + rule.pull * (slow[o] - slow[c]) for o in pair) / len(pair)
        c.kept["velocity"] = rule.momentum * c.kept.get("velocity", 0) + step
        c.kept["model"] = slow[c] + c.kept["velocity"]
    w.x = sum(c.kept["model"] for c in w.cohort) / len(w.cohort)


def _with_moments(client):
    """The optimiser of each parameter, or the AdamW inside it."""
    return [s.kept if isinstance(s.kept, Steps) else s for s, _, _ in client.kept["optimizer"].each]


def DESLOC(w, rule):
    x, due = w.down(w.x), [(w.round + 1) % period == 0 for period in (rule.first, rule.second)]
    numbers = sum(due) * (int(w.moved.sum()) if w.sim.local.layers else len(x))
    answers = w.exchange(
        lambda c: [w.train(c, x) - x, x.new_zeros(numbers)]
    )  # the moments take that much room
    for alike in zip(*map(_with_moments, w.cohort), strict=True):
        single = torch.is_tensor(alike[0].kept)  # Muon's momentum
        moments = [[s.kept] if single else list(s.kept) for s in alike]
        means = [sum(each) / len(alike) for each in zip(*moments, strict=True)]
        for steps, own in zip(alike, moments, strict=True):
            after = [mean if now else mine for mean, mine, now in zip(means, own, due, strict=False)]
            steps.kept = after[0] if single else tuple(after)
    if numbers:
        w.hand_out(numbers)
        w.alone(lambda c: None)
    w.server_step(None, w.mean(answers, "uniform"))
