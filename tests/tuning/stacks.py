"""Small experiments that differ in numbers, and what holds a stack of them against their separate runs.

Tests reach the code of stacks only through the functions of this file.
"""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.optimizers import SGD
from raysim.rules import Averaging
from tests.support.experiments import arrays
from tuning.vectorised import NotStackable, Population, population, run_all, stackable

DATA = arrays(n=80)
RATES = (0.02, 0.1, 0.4)


def experiment(optimizer=None, rule=None, **changes):
    """Clients of different sizes and numbers of steps, some of them a round."""
    local = {k: changes.pop(k) for k in ("steps", "batch_size", "keep_state", "objective") if k in changes}
    local = {"batch_size": 4, **({} if "steps" in local else {"epochs": 1}), **local}
    fields = {
        "data": DATA,
        "partition": rs.partitions.Dirichlet(clients=7, alpha=0.5),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(optimizer=optimizer or SGD(lr=0.1), **local),
        "rule": rule or Averaging(),
        "cohort": 4,
        "rounds": 10,
    }
    return rs.Simulation(**(fields | changes))


def rates(optimizer=SGD, values=RATES, **numbers):
    return [optimizer(lr=lr, **numbers) for lr in values]


def every(optimizers, **changes):
    return [experiment(o, **changes) for o in optimizers]


def rules(*rules, **changes):
    return [experiment(rule=r, **changes) for r in rules]


def agree(stacked, separate, rtol=1e-4):
    """The same end and the same metrics up to rounding; what is counted, exactly."""
    assert stacked.status == separate.status
    table, expected = stacked.metrics.drop(columns="seconds"), separate.metrics.drop(columns="seconds")
    assert list(table.columns) == list(expected.columns)
    for name in expected.columns:
        tolerance = 0 if expected[name].dtype.kind == "i" else rtol
        np.testing.assert_allclose(
            table[name], expected[name], tolerance, 1e-6 if tolerance else 0, err_msg=name
        )
    torch.testing.assert_close(stacked.x_P, separate.x_P, rtol=1e-3, atol=1e-5)


def as_stack(simulations, **options):
    """The results of training as one stack, even where a job would see no gain in that."""
    return Population(simulations, **options).run()


def stack_refused(words):
    """Expect ``as_stack`` to refuse its experiments, for a reason that matches this pattern."""
    return pytest.raises(NotStackable, match=words)


def why_not_stacked(simulations):
    """The reason against a stack that is known before any training, or None."""
    return stackable(simulations)


def as_job(simulations, lines=None):
    """The metrics of experiments that a job stacks as it sees fit. What it says is appended to ``lines``."""
    return run_all(simulations, None if lines is None else lines.append)


def shares_done(simulations):
    """All that such a job reports of its progress, from 0 to 1."""
    shares = []
    run_all(simulations, watch=shares.append)
    return shares


def begin_as_stack(simulations, folder):
    """Store a stack after its first round."""
    stack = Population(simulations).begin(0)
    stack.advance(1)
    stack.save(folder)


def resumed_as_stack(simulations, folder):
    """The results of continuing what ``begin_as_stack`` has stored."""
    stack = Population(simulations).begin(0)
    stack.load(folder, 1)
    stack.advance(simulations[0].rounds - 1)
    return [trial.result() for trial in stack.trials]


def train_in_stacks_of(monkeypatch, trials):
    """Pretend that only so many trials fit into memory."""
    monkeypatch.setattr(Population, "_most", lambda _: trials)


def never_stack_above(monkeypatch, size):
    """Let jobs train a trial alone if it has more than so many bytes."""
    monkeypatch.setattr(population, "ALONE", size)


def held(simulations, **options):
    """The stack's results, each held against its separate run."""
    results = as_stack(simulations, **options)
    for result, simulation in zip(results, simulations, strict=True):
        agree(result, simulation.run(None))
    return results


def together(simulations, **options):
    """The same of experiments that end differently."""
    results = held(simulations, **options)
    assert len({float(r.metrics["loss"].iloc[-1]) for r in results}) == len(simulations)
    return results
