"""Stacks of plug-ins that users write: columns reach whatever looks at a number, or the stack is refused."""

from dataclasses import dataclass
from functools import cached_property

import pytest
import torch

import raysim as rs
from raysim._clients.training.row_arithmetic import add
from raysim._core.interfaces import Optimizer
from raysim._exchange.rule import Rule
from raysim.optimizers import SGD, Cosine
from raysim.rules import Scaffold
from tests.tuning.stacks import (
    as_job,
    as_stack,
    every,
    experiment,
    held,
    rules,
    stack_refused,
    together,
)


@dataclass(frozen=True)
class Own(Optimizer):
    """Looks at its own step size, and at what it derived from a number."""

    lr: float = 0.1
    damping: float = 0.0

    @cached_property
    def factor(self):
        return 1 / (1 + self.damping)

    def update(self, x_CP, grad_CP, state, lr):
        add(x_CP, grad_CP, -self.lr * self.factor)


@pytest.mark.slow
def test_an_optimiser_that_looks_at_its_own_numbers():
    assert Own(damping=1.0).factor == 0.5  # known before the stack is made
    used = [Own(lr=lr, damping=d) for lr, d in ((0.1, 0.0), (0.2, 0.5), (0.3, 3.0))]
    assert [o.factor for o in used] == [1, 1 / 1.5, 0.25]
    together(every(used))


@dataclass(frozen=True)
class Shaped(Rule):
    """Its client side multiplies a vector [C] by a number, which may be a column."""

    mu: float = 0.1
    reports: bool = True
    stacks = True

    def round(self, clients, server):
        function = reporting if self.reports else returning
        return server.at(server.x_P + clients.mean(function, server.x_P, self.mu))


def reporting(cohort, x_P, mu):
    delta_CP = cohort.update(x_P)
    cohort.report("penalty", mu * delta_CP.square().sum(1))
    return delta_CP


def returning(cohort, x_P, mu):
    return (cohort.update(x_P).mean(1) * mu).unsqueeze(1)


@pytest.mark.parametrize(
    ("reports", "words"), [(True, "metric 'penalty' has shape"), (False, "clients return")]
)
def test_shapes_that_no_row_has_are_refused(reports, words):
    with stack_refused(words):
        as_stack(rules(Shaped(0.1, reports), Shaped(0.2, reports)))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:local.optimizer.lr is 0")
def test_a_step_size_of_zero_leaves_control_variates_as_they_are():
    """Option II divides by the step size, here a column of which all or some numbers are zero."""
    ending = [SGD(lr=Cosine(lr=0.1, rounds=6)), SGD(lr=0.2)]
    together(every(ending, rule=Scaffold(), rounds=12))
    ending = [SGD(lr=Cosine(lr=lr, rounds=6)) for lr in (0.1, 0.2)]
    stacked = held(every(ending, rule=Scaffold(), rounds=12))
    assert [r.status for r in stacked] == ["finished", "finished"]


@dataclass(frozen=True)
class Sent(Rule):
    """Sends the step size as a tensor without axes."""

    tensor: bool = True

    def round(self, clients, server):
        lr = torch.tensor(0.25)
        return server.at(server.x_P + clients.mean(stepped, server.x_P, lr if self.tensor else 0.25))


def stepped(cohort, x_P, lr):
    return cohort.update(x_P, lr=lr)


def test_a_step_size_may_be_a_tensor():
    as_tensor, as_number = (experiment(rule=Sent(t)).run(None).x_P for t in (True, False))
    torch.testing.assert_close(as_tensor, as_number)


@dataclass(frozen=True)
class Failing(Rule):
    """Fails on the server where it is told to."""

    share: float = 0.5
    stacks = True

    def round(self, clients, server):
        if self.share > 0.9:
            raise ZeroDivisionError("share is too large")
        return server.at(server.x_P + self.share * clients.mean(plain, server.x_P))


def plain(cohort, x_P):
    return cohort.update(x_P)


@pytest.mark.slow
def test_an_error_of_one_is_raised_as_its_own():
    told = []
    with pytest.raises(ZeroDivisionError, match="share is too large"):
        as_job(rules(Failing(0.5), Failing(0.95)), told)
    assert "their vectorised group failed (ZeroDivisionError: share is too large)" in told[0]
    assert len(as_job(rules(Failing(0.5), Failing(0.6)))) == 2


def test_numbers_of_the_objective_are_not_numbers_of_rows():
    pair = [experiment(objective=rs.objectives.Adversarial(radius=r, steps=2)) for r in (0.01, 0.5)]
    with stack_refused(r"local\.objective\.radius differs"):
        as_stack(pair)
