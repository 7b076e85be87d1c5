"""Selections as users write them: what they see, what they may return, and their mistakes."""

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from tests.selection.small import clients, cohorts, sessions

nan = np.nan
TIMED = {"step_seconds": 1.0, "speed": rs.devices.Chosen((1,), 0.25, 1.0)}


def returning(value, **changes):
    return clients(selection=lambda pool: value, **changes).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        [4, 1],
        {1, 4},
        range(1, 5, 3),
        np.array([1, 4], np.uint8),
        torch.tensor([4, 1]),
        [torch.tensor(4), torch.tensor(1)],
        pd.Index([1, 4]),
        np.arange(6) % 3 == 1,
        {4: 3, 1: np.float32(3)},
        iter([1, 4]),
    ],
    ids=lambda value: type(value).__name__,
)
def test_forms_of_a_cohort(value):
    assert cohorts(returning(value)) == [[1, 4]]


def test_clients_by_name():
    names = np.repeat(["Oslo", "Bergen", "Bodø"], 10)
    frame = pd.DataFrame({"site": names, "x": np.arange(30.0), "y": np.arange(30) % 2})
    fields = {"data": rs.data.Table(frame, y="y", clients="site"), "model": rs.models.Linear()}
    seen = []
    result = clients(selection=lambda pool: seen.extend(pool.names_N) or {"Oslo", "Bodø"}, **fields).run(None)
    assert {seen[i] for i in cohorts(result)[0]} == {"Oslo", "Bodø"}
    with pytest.raises(rs.ConfigError, match=r"'Olso', but no client that trains has this name.*Oslo"):
        returning(["Olso"], **fields)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "words"),
    [
        ({torch.tensor(1): 1, torch.tensor(1): 2}, "client 1 more than once"),
        ([1.0, 2.0], "whole numbers"),
        (None, "returned None"),
        (3, "returned 3. Clients are a list"),
        ("Oslo", "Clients are a list"),
        ([[1, 2]], "Clients are a list"),
        ([[1, 2], 3], "Clients are a list"),
        ([True, False], "a mask with 6 entries"),
        ([6], "client 6, but the clients that train are 0 to 5"),
        ([-1], "client -1"),
        ({1: 0}, "weights"),
        ({1: nan}, "weights"),
        ({1: "heavy"}, "weights"),
    ],
)
def test_what_is_no_cohort(value, words):
    with pytest.raises(rs.ConfigError, match=f"In round 0 the selection <lambda> .*{words}|{words}"):
        returning(value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("selection", "words"),
    [
        (lambda pool: pool.draw(2, pool.loss_N), "NaN until a client has taken part"),
        (lambda pool: pool.draw(2, [1, 2]), "needs 6 finite weights"),
        (lambda pool: pool.draw(0.5 * pool.total), "whole number"),
        (lambda pool: [pool.ask_loss([0]), pool.ask_loss([1])], "twice in a round"),
        (lambda pool: pool.ask_loss([0, 0]), "more than once"),
        (lambda pool: pool.state.update(seen={1}) or [1], "Pool.state holds numbers"),
        (lambda pool: pool.state.update(name="Oslo") or [1], "Pool.state holds numbers"),
        (lambda pool: pool.names_N, "they have none"),
    ],
)
def test_mistakes_with_the_pool(selection, words):
    with pytest.raises(rs.ConfigError, match=words):
        clients(selection=selection, partition=rs.partitions.IID(6)).run(None)


def test_a_function_without_the_pool_is_refused():
    with pytest.raises(rs.ConfigError, match=r"called with \(pool\)"):
        clients(selection=lambda: [1])


def test_the_history_cannot_be_written():
    with pytest.raises(ValueError, match="read-only"):
        clients(selection=lambda pool: pool.times_N.fill(0)).run(None)


def test_the_history():
    seen = []

    def scripted(pool):
        seen.append([pool.now, pool.times_N, pool.last_N, pool.late_N, pool.seconds_N, pool.loss_N])
        return [[0, 1], [0, 2], [3]][pool.round]

    fields = {"devices": rs.Devices(**TIMED), "waiting": rs.devices.Deadline(5), "rounds": 3}
    table = clients((1, 2, 3, 4), selection=scripted, **fields).run(None).cohort()
    loss = table[table["round"] == 2]["train_loss"].tolist()
    wanted = [5 + 2, [2, 1, 1, 0], [1, 0, 1, -1], [0, 1, 0, 0], [2, 8, 2, nan], [loss[0], nan, loss[1], nan]]
    for found, value in zip(seen[2], wanted, strict=True):
        np.testing.assert_array_equal(found, value)
    assert not seen[0][1].any()


@pytest.mark.parametrize("devices", [None, rs.Devices(**TIMED), rs.Devices(**TIMED, dropout=0.01)])
def test_a_round_without_clients_is_skipped(devices):
    sim = clients(selection=lambda pool: [] if pool.round else [0], rounds=3, devices=devices)
    with pytest.warns(UserWarning, match="chooses no client"):
        result = sim.run(None)
    assert result.metrics["client_updates"].tolist() == [0, 1, 1, 1]
    assert result.metrics["loss"].nunique() == 2


def test_a_round_with_too_few_for_the_rule_is_skipped():
    with pytest.warns(UserWarning, match="fewer than the rule needs"):
        result = returning([0, 1], rule=rs.rules.Robust(rs.aggregators.Krum(1)), cohort=5)
    assert result.totals["bits_down"] == 0


def test_more_clients_than_the_cohort():
    assert torch.allclose(returning(range(6)).x_P, clients(cohort=None).run(None).x_P)


def test_the_server_waits_for_wanted_clients_that_are_offline(tmp_path):
    there = sessions(tmp_path, *((i, start, 100) for i, start in enumerate([0, 0, 0, 10, 30, 40])))
    devices = rs.Devices(**TIMED, availability=there)
    with pytest.raises(rs.ConfigError, match="client 4, which is offline"):
        returning([0, 4], devices=devices)
    with pytest.warns(UserWarning, match="chooses no client"):
        result = clients(selection=lambda pool: pool.available([4, 5]), devices=devices, rounds=2).run(None)
    assert cohorts(result) == [[], [4]]
    assert result.metrics["sim_seconds"].tolist() == [0, 30, 32]


def test_times_cannot_decide_for_several_bandwidths():
    sim = clients(devices=rs.Devices(**TIMED, bandwidths=(32.0,)), rounds=2)
    asked = sim.replaced(selection=rs.selection.PowerOfChoice(6))
    alone = asked.replaced(devices=rs.Devices(**TIMED, up=32.0, down=32.0)).run(None).metrics
    assert (
        asked.run(None).metrics.filter(like="sim_seconds").iloc[:, 1].tolist()
        == alone["sim_seconds"].tolist()
    )
    with pytest.raises(rs.ConfigError, match="reads simulated times"):
        sim.replaced(selection=rs.selection.Oort()).run(None)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"selection": rs.selection.Oort(), "cohort": None}, "has nothing to choose"),
        ({"selection": rs.selection.Oort(penalty=1.0)}, "Oort.penalty is 1.0, which has no effect"),
    ],
)
def test_warnings(changes, words):
    with pytest.warns(UserWarning) as caught:  # noqa: PT030 (there may be others)
        clients(rounds=2, execution=rs.Execution(), **changes).run(None)
    assert any(words in str(warning.message) for warning in caught)


@pytest.mark.filterwarnings("ignore:raysim cannot see the loss")
def test_oort_needs_losses():
    def train(model, loader, reports):
        with torch.no_grad():
            next(model.parameters()).add_(0.1)
        return 1.0 if reports else None

    def run(selection, reports):
        local = rs.Local(train=lambda model, loader: train(model, loader, reports))
        return clients(rounds=2, execution=rs.Execution(), selection=selection, local=local).run(None)

    with pytest.raises(rs.ConfigError, match="no train_loss"):
        run(rs.selection.Oort(), reports=False)
    run(rs.selection.Oort(), reports=True)
    run(rs.selection.PowerOfChoice(4), reports=False)
