"""Many experiments: stacked where that is possible, alone where it is not, always in their order."""

import numpy as np
import pytest

from raysim._clients.worker import ClientError
from raysim.optimizers import SGD
from raysim.rules import FedProx, Leader
from tests.tuning.stacks import (
    as_job,
    every,
    experiment,
    rates,
    rules,
    shares_done,
)
from tests.tuning.vectorised.unstackable_parts import Guarded


@pytest.mark.slow
def test_order_is_kept_and_everybody_is_told():
    simulations = [experiment(SGD(lr=lr), seed=seed, rounds=6) for lr in (0.05, 0.1, 0.2) for seed in (0, 1)]
    simulations.insert(3, experiment(rule=FedProx(mu=0.1), rounds=6))
    lines = []
    tables = as_job(simulations, lines)
    for table, simulation in zip(tables, simulations, strict=True):
        expected = simulation.run(None).metrics
        np.testing.assert_allclose(table["loss"], expected["loss"], rtol=1e-4)
        assert list(table.columns) == list(expected.columns)
    stack = "3 runs were vectorised: they differ in local.optimizer.lr alone."
    assert lines[:2] == [stack, stack]
    assert lines[2].startswith("1 experiment runs by itself: ")
    assert len(lines) == 3


@pytest.mark.slow
def test_what_fails_as_a_stack_runs_one_by_one():
    simulations, lines = rules(Guarded(0.5), Guarded(0.25), rounds=4), []
    tables = as_job(simulations, lines)
    for table, simulation in zip(tables, simulations, strict=True):
        assert table["loss"].equals(simulation.run(None).metrics["loss"])
    assert lines[0].startswith("2 experiments run one by one: guarded fails in vectorised runs: RuntimeError")


def test_a_coefficient_of_0_is_named_as_the_reason():
    lines = []
    assert len(as_job(rules(Leader(pull=0.0), Leader(pull=0.1), cohort=7, rounds=2), lines)) == 2
    assert "as with a coefficient of 0" in lines[0]


def test_one_alone_is_an_ordinary_run():
    lines = []
    (table,) = as_job([experiment(rounds=3)], lines)
    assert table["loss"].equals(experiment(rounds=3).run(None).metrics["loss"])
    assert lines == []
    assert as_job([]) == []


def test_an_error_is_that_of_the_experiment_alone():
    with pytest.raises(ClientError, match="ZeroDivisionError for client"):
        as_job(rules(Broken(0.5), Broken(0.6), rounds=2))


class Broken(Guarded):
    """Its client side fails."""

    def round(self, clients, server):
        return server.at(clients.mean(failing, server.x_P))


def failing(cohort, x_P):
    raise ZeroDivisionError("on purpose")


@pytest.mark.slow
def test_how_far_it_is_grows_from_round_to_round():
    seen = shares_done([*every(rates()), experiment(rounds=5), experiment(steps=2)])
    assert seen == sorted(seen)
    assert len(seen) == 10 + 2
    assert seen[4] == pytest.approx(3 / 5 / 2)  # half of three of five
    assert seen[-1] == 1
