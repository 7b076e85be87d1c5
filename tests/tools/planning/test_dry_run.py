"""Dry runs: every rule starts and resumes on shortened rounds, and experiments share their timing."""

import numpy as np
import pytest

import raysim as rs
from raysim._tools.planning.paper_dry_run import dry_run
from raysim._tools.planning.shortened_runs import FewerTests
from tests.support.experiments import digits


def with_sgd(lr, steps=2, momentum=0.0, **fields):
    return digits(
        local=rs.Local(rs.optimizers.SGD(lr, momentum=momentum), steps=steps, batch_size=8), **fields
    )


@pytest.mark.slow
def test_experiments_that_differ_in_step_size_or_rounds_are_timed_once():
    one = {"a": with_sgd(0.1, rounds=10), "b": with_sgd(0.2, rounds=1000)}
    found = dry_run(one | {"steps": with_sgd(0.1, steps=3), "momentum": with_sgd(0.1, momentum=0.9)})
    assert (found.experiments, found.timed, found.failed) == (4, 3, {})
    assert min(found.core_s, found.h200_s) > 0


@pytest.mark.slow
def test_a_failure_does_not_stop_the_others(tmp_path):
    missing = digits(data=rs.data.Npz(str(tmp_path / "none.npz")))
    found = dry_run(
        {"missing": missing, "diverges": with_sgd(1e30), "async": digits(rule=rs.rules.FedAsync())}
    )
    assert list(found.failed) == ["missing", "diverges"]
    assert "none.npz" in found.failed["missing"]
    assert "diverged" in found.failed["diverges"]
    assert found.timed == 1


def test_fewer_tests_leave_the_arrays_of_a_user_alone():
    x, y = np.arange(40, dtype=np.float32).reshape(20, 2), np.arange(20) % 2
    sim = digits(
        data=(x, y, x[:10].copy(), y[:10].copy()), partition=rs.partitions.IID(clients=2), cohort=None
    )
    dataset, _ = sim.replaced(data=FewerTests(sim.data, 2)).load()
    assert dataset.x_test[:, 0] == pytest.approx([0, 10])
    assert x.ravel() == pytest.approx(np.arange(40))
