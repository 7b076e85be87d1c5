"""The search at one value of an axis, on a formula."""

import pytest

import raysim as rs
from tests.tuning.fakes import curve, parabola, train_by
from tests.tuning.parts import LR, tiny


@pytest.mark.slow
def test_the_better_half_gets_twice_the_rounds_until_one_arrives(monkeypatch):
    rounds = []

    def metrics(simulation):
        rounds.append(simulation.rounds)
        return curve(parabola(simulation.local.optimizer.lr, best=0.3, least=50), simulation.rounds)

    train_by(monkeypatch, metrics)
    block = {"over": {LR: {"log_uniform": [0.01, 1]}}, "trials": 9, "seeds": 1, "noise": False}
    found = rs.tuning.regimes(tiny(), values=[2, 4], target=0.01, max_rounds=320, folder=None, **block)
    assert rounds[:8] == [10, 10, 10, 10, 20, 20, 40, 80]
    assert list(found.table()["rounds"]) == pytest.approx([50, 50], rel=0.1)
