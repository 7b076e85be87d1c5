"""Rounds of the rules that treat the last layer apart from the others; see ``rules.py``."""

import copy
from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import torch

from tests.system.reference.losses import shifted


def _phase(w, c, x, moved, batches, name):
    """A whole model after steps that move only some of its numbers, with an optimiser of their own."""
    local = w.sim.local
    steps = (local.keep_state and c.kept.get(name)) or w.new_steps()
    c.kept[name] = steps

    def of_step(x, inputs, targets):
        loss, grad, seen = w.of_step(x, inputs, targets)
        return loss, grad * moved, seen

    def step(w, x, *more):
        return torch.where(moved[: len(x)], steps.step(w, x, *more), x)

    phase = copy.copy(w)
    phase.of_step = of_step
    phase.steps = lambda c: len(batches)
    phase.batch = lambda c, k: batches[k]
    phase.new_steps = lambda: SimpleNamespace(step=step)
    x = phase.train(c, x)
    del c.kept["optimizer"]
    return x


def FedRep(w, rule):
    x = w.down(w.x)
    local = w.sim.local

    def work(c):
        size = (local.batch_size or c.size) * local.accumulate
        phase = f"batches in phase 0 of exchange {w.private.exchange}"
        orders = [w.draws.order(w.round, c.number, epoch, phase) for epoch in range(rule.head_epochs)]
        first = [
            (c.share.x[some], c.share.y[some])
            for order in orders
            for some in order[: w.in_epoch(c.size)].split(size)
        ]
        if w.reader:
            of_head = replace(local, steps=None, epochs=rule.head_epochs, shuffle=True)
            first = w.reader.batches(
                c, of_head, rule.head_epochs * w.epoch_steps(c), phase.removeprefix("batches")
            )
        y = _phase(w, c, x, w.own, first, "of head")
        second = [w.batch(c, k) for k in range(w.steps(c))]
        return [_phase(w, c, y, ~w.own, second, "of body") - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def _with_loss(w, loss):
    """The simulator with another loss of outputs and targets."""
    other = copy.copy(w)
    other.network = copy.copy(w.network)
    other.network.loss = loss
    return other


def FedRoD(w, rule):
    x = w.down(w.x)
    head = torch.zeros_like(x)
    size = sum(p.numel() for p in w.network.module[-1].parameters())
    head[w.network.weights - size : w.network.weights] = 1

    def work(c):
        prior = rule.gamma * c.share.y.bincount(minlength=3).double().clamp(min=1e-30).log()
        balanced = _with_loss(w, shifted(w.sim.loss, w.network.loss, prior, prior.softmax(0)))
        shared = x
        own = c.kept.get("head", torch.zeros_like(x))
        steps = [w.new_steps(), w.new_steps()]
        for k in range(w.steps(c)):
            _, by_shared, seen = balanced.gradient(c, shared, k)
            _, by_own, _ = w.gradient(c, shared + own, k, lambda y, g: g * head)
            c.work -= 1  # one pass serves both heads
            shared = w.stepped(steps[0], shared, by_shared, seen, c, k)
            own = w.stepped(steps[1], own, by_own, 0 * seen, c, k)
        c.kept["head"] = own
        return [shared - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def FedProto(w, rule):
    prototypes = w.state.setdefault("prototypes", {})
    start = w.state.setdefault("start", w.x)
    features = []
    width = w.network.module[-1].in_features

    def pulled(out, y):
        z = features[-1]
        near = torch.stack([prototypes.get(int(k), row) for k, row in zip(y, z, strict=True)])
        return w.network.loss(out, y) + rule.lam * (z - near).square().mean(1)

    def work(c):
        c.kept["model"] = _with_loss(w, pulled).train(c, c.kept.get("model", start))
        w.network.outputs(c.kept["model"], c.share.x)
        c.work += Fraction(w.passes(c), 3)
        c.kept["means"] = {k: features[-1][c.share.y == k].mean(0) for k in c.share.y.unique().tolist()}
        return [torch.zeros(3 * width), torch.zeros(3)]  # for their bits

    if prototypes:
        w.hand_out(3 * (width + 1))
    with w.network.module[-1].register_forward_pre_hook(lambda layer, inputs: features.append(inputs[0])):
        cohort = list(w.exchange(work))
    for k in range(3):
        if means := [c.kept["means"][k] for c in cohort if k in c.kept["means"]]:
            prototypes[k] = sum(means) / len(means)
    w.x = sum(c.kept["model"] for c in cohort) / len(cohort)
