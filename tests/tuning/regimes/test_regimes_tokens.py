"""Regimes of language models: sizes in tokens, and the step size of data-parallel training."""

import numpy as np
import pytest

import raysim as rs
from tests.report.drawn import drawn
from tests.tuning.fakes import laws, parabola

pytestmark = pytest.mark.slow

TEXT = np.arange(200 * 9).reshape(200, 9) % 7
ADAMW = rs.optimizers.AdamW(lr=0.01)
BLOCK = {"values": [1, 2, 4, 8, 16], "target": 0.01, "seeds": 2, "max_rounds": 5000, "noise": False}


def language_model(clients, **changes):
    """Sequences of 8 tokens."""
    fields = {
        "data": rs.data.Arrays(TEXT[:, :-1], TEXT[:, 1:], TEXT[:9, :-1], TEXT[:9, 1:]),
        "model": rs.models.CharGRU(hidden=4),
        "local": rs.Local(ADAMW, steps=1, batch_size=1, keep_state=True),
    }
    return rs.Simulation(partition=rs.partitions.IID(clients), name="text", **(fields | changes))


@pytest.mark.parametrize(("clients", "critical"), [(1, 41), (4, 17)])
def test_the_critical_size_is_in_tokens_of_all_clients(monkeypatch, clients, critical):
    """It is the same for any number of clients, also if it lies below one sequence for each."""
    laws(monkeypatch, lambda s: 50 * (1 + (critical - 1) / (8 * clients * s.local.batch_size)))
    found = rs.tuning.regimes(language_model(clients, rule=rs.rules.DiLoCo()), **BLOCK)
    assert found.findings["text"].fit.critical == pytest.approx((critical,), rel=0.01)
    assert f"in tokens of one step of all clients, with 95% interval: m* = {critical} " in found.text()
    upper, lower = drawn(found.figure()).axes
    assert [tick.get_text() for tick in lower.get_xticklabels()][:2] == [str(8 * clients), str(16 * clients)]
    assert f"$m^*$ = {critical}" in [text.get_text() for text in upper.texts]


def test_the_table_has_the_tokens_that_were_counted():
    block = BLOCK | {"values": [2, 4], "target": 1.9, "seeds": 1, "max_rounds": 64}
    simulation = language_model(2, local=rs.Local(ADAMW, steps=3, batch_size=1, keep_state=True))
    table = rs.tuning.regimes(simulation, steps={"log_grid": [1, 4, 2]}, **block).table()
    assert table["batch_tokens"].tolist() == [2 * 2 * 8, 2 * 4 * 8]
    assert table["tokens"].to_numpy() == pytest.approx(table["iterations"] * table["batch_tokens"])


def test_the_server_has_the_step_size_if_clients_send_a_gradient(monkeypatch):
    asked = laws(monkeypatch, lambda s: parabola(s.rule.server.lr, 0.04, 100))
    local, rule = rs.Local(rs.optimizers.SGD(lr=1.0), steps=1, batch_size=1), rs.rules.Averaging(server=ADAMW)
    found = rs.tuning.regimes(language_model(4, local=local, rule=rule), **BLOCK)
    assert found.table()["lr"].to_numpy() == pytest.approx(0.04, rel=0.3)
    assert {lr for rates in asked for lr in rates} == {1.0}
    assert "Learning rates are the server's." in found.text()


def test_a_schedule_at_the_server_is_scaled_if_clients_send_a_gradient(monkeypatch):
    laws(monkeypatch, lambda s: parabola(s.rule.server.lr.lr, 0.04, 100))
    rule = rs.rules.Averaging(server=rs.optimizers.AdamW(rs.schedules.Cosine(0.01, rounds=100)))
    local = rs.Local(rs.optimizers.SGD(lr=1.0), steps=1, batch_size=1)
    simulation, block = language_model(4, local=local, rule=rule), BLOCK | {"values": [1, 2], "seeds": 1}
    with pytest.raises(rs.ConfigError, match=r"server's learning rate is a schedule\. Leave it out"):
        rs.tuning.regimes(simulation, steps={"log_grid": [1, 4, 2]}, **block)
    # The rate as written needs 292 iterations, and the best one 100.
    assert rs.tuning.regimes(simulation, **block).table()["iterations"].max() < 120
