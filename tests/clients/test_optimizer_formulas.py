"""Whether an optimiser's step is SGD: as it declares, or by trying it if it declares nothing."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from raysim._clients.optimizer_formulas import Velocity, as_sgd_formula, is_plain
from raysim._core.interfaces import Optimizer
from raysim._core.plugin import Rate
from tests.support.experiments import digits

o = rs.optimizers


@dataclass(frozen=True)
class Plain(Optimizer):
    lr: Rate
    weight_decay: float = 0.1  # which it ignores

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP)


@dataclass(frozen=True)
class Heavy(Optimizer):
    lr: Rate
    momentum: float = 0.5

    def init(self, x_CP):
        return {"v": torch.zeros_like(x_CP)}

    def update(self, x_CP, grad_CP, state, lr):
        state["v"].mul_(self.momentum).add_(grad_CP)
        x_CP.sub_(lr * state["v"])


@dataclass(frozen=True)
class Signs(o.SGD):
    """Inherits SGD's formula, but takes other steps."""

    def update(self, x_CP, grad_CP, state, lr):
        super().update(x_CP, grad_CP.sign(), state, lr)


@dataclass(frozen=True)
class UnitLength(Optimizer):
    lr: Rate

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP / grad_CP.norm(dim=1, keepdim=True))


@pytest.mark.parametrize(
    ("optimizer", "formula"),
    [
        (o.SGD(lr=0.1), Velocity()),
        (o.SGD(lr=0.1, weight_decay=0.2), Velocity(decay=0.2)),
        (o.SGD(lr=0.1, momentum=0.9), Velocity(0.9)),
        (o.SGD(lr=0.1, momentum=0.9, nesterov=True), Velocity(0.9, 1.0, 0.9)),
        (o.MaSS(lr=0.1, momentum=0.9, secondary=0.0), Velocity(0.9, 1.0, 0.9)),
        (o.MaSS(lr=0.1, momentum=0.9, secondary=0.5), None),
        (o.Adam(lr=0.1), None),
        (o.Armijo(lr=1.0), None),
        (Plain(lr=0.1), Velocity()),
        (Heavy(lr=0.1), Velocity(0.5)),
        (Signs(lr=0.1), None),
        (UnitLength(lr=0.1), None),
    ],
    ids=repr,
)
def test_as_sgd(optimizer, formula):
    assert as_sgd_formula(optimizer) == formula
    assert is_plain(optimizer) == (formula == Velocity())


@pytest.mark.parametrize(
    ("own", "ours", "rule"),
    [
        (Plain(lr=0.1), o.SGD(lr=0.1), rs.rules.GradAlign(beta=0.1)),
        (Heavy(lr=0.1), o.SGD(lr=0.1, momentum=0.5), rs.rules.FedNova()),
    ],
    ids=repr,
)
def test_rules_accept_own_optimisers_that_step_like_sgd(own, ours, rule):
    runs = [digits(rule=rule, local=rs.Local(each, steps=1), rounds=2).run(None).x_P for each in (own, ours)]
    torch.testing.assert_close(*runs, rtol=1e-5, atol=1e-6)
