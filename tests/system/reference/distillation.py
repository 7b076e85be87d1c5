"""Rounds of FedDF, FedMD and FedGen; ``w`` is the simulator, as in ``rules.py``. Only draws come from raysim."""

import copy
import math
from dataclasses import replace
from fractions import Fraction
from unittest.mock import patch

import torch
from torch import nn
from torch.nn import functional as F

from raysim._clients.neural_network import torch_generator
from raysim._core import streams
from tests.system.reference.clock import exact
from tests.system.reference.draws import loss_draws
from tests.system.reference.rule_losses import trained_on


def _key(w, purpose):
    return streams.key(w.sim.seed, w.round, "server", purpose)


def _public(w):
    return torch.tensor(w.sim.public.x).double()


def _at_server(w, examples):
    """The server trains on so many examples; on a ring, each client does."""
    clock = w.clock
    if not clock:
        return
    local = w.sim.local
    batches = [min(c.size, (local.batch_size or c.size) * local.accumulate) for c in w.clients]
    steps = examples * Fraction(len(batches), sum(batches))
    if w.on_ring:
        for c in w.cohort:
            c.work = steps
        clock.exchange(w.cohort, 0, None)
    else:
        clock.now = max(clock.now, clock.end) + steps * exact(clock.devices.step_seconds)


def FedDF(w, rule):
    x = w.down(w.x)
    answers = w.exchange(lambda c: [w.train(c, x) - x], rows=True)
    inputs = _public(w)  # they are one batch
    target = sum(w.network.outputs(w.x + sent[0], inputs) for sent in answers.values()) / len(answers)
    student = w.x + w.mean(answers, rule.weighting)
    adam = torch.optim.Adam([student], eps=rule.eps)

    def loss(out, target):
        if w.draws.labels.is_floating_point():
            return (out - target).square()
        return -(target.softmax(1) * out.log_softmax(1)).sum(1)

    for step in range(rule.steps):
        with patch.object(w.network, "loss", loss):
            _, grad, statistics = w.network.gradient(student, inputs, target)
        student.grad = grad / max(1, grad.norm() / 5)
        adam.param_groups[0]["lr"] = rule.lr * math.cos(math.pi / 2 * step / rule.steps) ** 2
        adam.step()
        student[~w.moved] = statistics
    w.x = student.detach()
    _at_server(w, len(inputs) * (rule.steps + Fraction(len(answers), 3)))


def FedMD(w, rule):
    inputs = _public(w)[
        streams.choice(_key(w, "sample"), len(_public(w)), rule.examples)
    ]  # they are one batch
    last = w.state.get("consensus")
    unprotected = copy.copy(w.sim)
    vars(unprotected)["local"] = replace(w.sim.local, privacy=None)
    for c in w.clients:
        c.kept.setdefault("model", w.x)
    if last:
        w.hand_out(last[1].numel())

    def train(c):
        x = c.kept["model"]
        if last:
            with patch.multiple(w, sim=unprotected, batch=lambda *_: last, dealt={c: rule.epochs}):
                x = trained_on(w, c, x, lambda _, z, out, target: (out - target).abs())
        c.kept["model"] = w.train(c, x)

    if w.on_ring:  # sending can overlap with the forward pass, but not with training
        w.alone(train)

    def work(c):
        if not w.on_ring:
            train(c)
        c.work += Fraction(1, 3)
        return [w.network.outputs(c.kept["model"], inputs).flatten()]

    w.state["consensus"] = inputs, w.mean(w.exchange(work), "uniform").view(len(inputs), -1)
    w.x = sum(c.kept["model"] for c in w.clients) / len(w.clients)


def _products(module):
    return sum(layer.weight.numel() for layer in module.modules() if isinstance(layer, nn.Linear))


def _generated(generator, y, noise):
    return generator(torch.cat([noise, F.one_hot(y, 3)], 1).double())


def _guided(w, rule, c, x):
    """A client's model after training with the generator."""
    generator = w.state["generator"].eval()
    head = w.network.module[-1]
    plain = w.network.loss
    calls = []

    def loss(_, z, out, y):
        when = w.sim.seed, w.round, c.number, batch.call_args.args[1]
        drawn = loss_draws(*when, len(y), 2 * rule.noise + 1, batch=calls.count(batch.call_count))
        calls.append(batch.call_count)
        noise, other_noise, chance = drawn.split(rule.noise, 1)
        other = (3 * chance[:, 0]).long()
        target = head(_generated(generator, y, noise)).softmax(1).detach()
        extra = rule.alpha * F.cross_entropy(head(_generated(generator, other, other_noise)), other)
        extra += rule.beta * F.kl_div(out.log_softmax(1), target, reduction="batchmean")
        return plain(out, y) + rule.decay**w.round * extra

    c.work += w.steps(c) * Fraction(
        2 * _products(generator) + 3 * _products(head), 3 * _products(w.network.module)
    )
    with patch.object(w, "batch", wraps=w.batch) as batch:
        return trained_on(w, c, x, loss)


def FedGen(w, rule):
    x = w.down(w.x)
    head = w.network.module[-1]
    generator = w.state.get("generator")
    if generator:
        w.hand_out(sum(t.numel() for t in generator.state_dict().values() if t.dim()))

    def work(c):
        trained = _guided(w, rule, c, x) if generator else w.train(c, x)
        return [trained - x, c.share.y.bincount(minlength=3).double()]

    answers = w.exchange(work, rows=True)
    if not generator:
        with torch_generator.seeded(_key(w, "generator")):
            first = nn.Linear(rule.noise + 3, rule.hidden, bias=False)
            last = nn.Linear(rule.hidden, head.in_features)
        generator = w.state["generator"] = nn.Sequential(
            first, nn.BatchNorm1d(rule.hidden), nn.ReLU(), last
        ).double()
        w.state["adam"] = torch.optim.Adam(generator.parameters(), weight_decay=0.01)
    adam = w.state["adam"]
    adam.param_groups[0]["lr"] = rule.lr * rule.decay**w.round
    total = sum(counts for _, counts in answers.values())
    present = total.nonzero()[:, 0]
    labels = present[streams.integers(_key(w, "labels"), len(present), rule.steps, rule.batch_size)]
    for y, noise in zip(labels, streams.uniform(_key(w, "noise"), *labels.shape, rule.noise), strict=True):
        z = _generated(generator.train(), y, noise)
        apart = torch.cdist(noise, noise) ** 2 / rule.noise * torch.cdist(z, z, p=1) / z.shape[1]
        loss = torch.exp(-apart.mean())
        for change, counts in answers.values():
            weight, bias = list(w.network.parts(w.x + change).values())[: len(w.network.trained)][-2:]
            errors = F.cross_entropy(F.linear(z, weight, bias), y, reduction="none")
            loss = loss + (counts[y] / total[y] * errors).mean()
        adam.zero_grad()
        loss.backward()
        adam.step()
    w.x = w.x + w.mean(answers, rule.weighting)
    products = _products(generator) + len(answers) * _products(head)
    _at_server(w, labels.numel() * Fraction(products, _products(w.network.module)))
