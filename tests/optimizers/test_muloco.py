"""MuLoCo against plain PyTorch that does what its authors' code does, in float64."""

import copy
import textwrap

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs

POLYNOMIALS = (
    (4.0848, -6.8946, 2.9270),
    (3.9505, -6.3029, 2.6377),
    (3.7418, -5.5913, 2.3037),
    (2.8769, -3.1427, 1.2046),
    (2.8366, -3.0525, 1.2012),
)
LR, DECAY, OUTER_LR, OUTER_MOMENTUM = 0.044, 0.00125, 0.9, 0.8
STEPS, ROUNDS = 2, 3
X, Y = np.random.default_rng(0).integers(0, 16, (2, 16, 8))
OWNERS = np.arange(16) % 2


def recipe():
    """The recipe in the docstring, for two workers that take short rounds on all of their data."""
    text = textwrap.dedent(rs.optimizers.MuLoCoMuon.__doc__.split("::\n\n")[1].split("\n\n")[0])
    rest = "data: Digits\npartition: {name: IID, clients: 2}\nmodel: {name: Decoder, width: 16, depth: 1, heads: 2}\n"
    return rs.Simulation.from_yaml(rest + text).replaced(
        {"local.steps": STEPS},
        data=rs.data.Arrays(X, Y, X, Y, groups=OWNERS, classes=16),
        partition=rs.partitions.ByGroup(),
        rounds=ROUNDS,
    )


class Worker:
    def __init__(self, model, own):
        self.model = copy.deepcopy(model)
        self.x, self.y = torch.from_numpy(X[own]), torch.from_numpy(Y[own])
        named = dict(self.model.named_parameters())
        self.matrices = [named.pop(n) for n in list(named) if "blocks" in n and named[n].dim() == 2]
        self.sums = [torch.zeros_like(p) for p in self.matrices]
        self.adamw = torch.optim.AdamW(named.values(), LR, (0.9, 0.99), weight_decay=DECAY)
        self.errors = {name: 0 for name, _ in model.named_parameters()}

    def step(self):
        self.model.zero_grad()
        nn.functional.cross_entropy(self.model(self.x).flatten(0, 1), self.y.flatten()).backward()
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0)
        self.adamw.step()
        for p, total in zip(self.matrices, self.sums, strict=True):
            total.mul_(0.9).add_(p.grad)
            left, s, right = torch.linalg.svd(total, full_matrices=False)
            s = s / (s.norm() + 1e-8)
            for a, b, c in POLYNOMIALS:
                s = a * s + b * s**3 + c * s**5
            p.data = (1 - LR * DECAY) * p.data - LR * (p.shape[0] / p.shape[1]) ** 0.5 * (left * s @ right)

    def compressed(self, name, change):
        """The outer step size enters here, and again in the outer optimiser."""
        error = 0.9 * self.errors[name] + OUTER_LR * change
        sent = error * (error.abs() >= error.abs().flatten().topk(error.numel() // 2).values[-1])
        self.errors[name] = error - sent
        return sent


def by_hand(model, compressed):
    workers = [Worker(model, i == OWNERS) for i in range(2)]
    outer = torch.optim.SGD(model.parameters(), OUTER_LR, OUTER_MOMENTUM, nesterov=True)
    for _ in range(ROUNDS):
        outer.zero_grad()
        for worker in workers:
            worker.model.load_state_dict(model.state_dict())
            for _ in range(STEPS):
                worker.step()
            for name, p in model.named_parameters():
                change = (p - worker.model.get_parameter(name)).detach()
                sent = worker.compressed(name, change) if compressed else change
                p.grad = sent / 2 + (0 if p.grad is None else p.grad)
        outer.step()
    return model.state_dict()


@pytest.mark.slow
@pytest.mark.parametrize("compressed", [False, True])
def test_the_recipe_moves_each_layer_as_the_authors_do(compressed):
    sim = recipe()
    torch.manual_seed(0)
    model = sim.model.build(sim.data.load())
    sim = sim.replaced(model=model)
    if compressed:
        feedback = rs.compressors.Feedback(rs.compressors.TopK(0.5, per_layer=True), decay=0.9)
        sim = sim.replaced({"rule.lr": OUTER_LR**2}, uplink=[feedback])
    got = sim.run(None).weights()
    right = by_hand(copy.deepcopy(model).double(), compressed)
    for name, start in model.named_parameters():
        assert (got[name] - right[name]).norm() < 1e-3 * (right[name] - start).norm(), name
