"""The totals of examples and tokens are those counted by hand, and serve as budgets."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.tuning import sweep
from tests.support.experiments import same, stop_after

SIZES, LENGTH, ALL = (5, 8, 13), 6, 26
SGD = rs.optimizers.SGD(lr=0.05)
D, R = rs.devices, rs.rules
WHOLE = rs.Evaluation(test=0)  # personalised rules would hold examples out


def local(**fields):
    return rs.Local(**({"optimizer": SGD, "batch_size": 4} | fields))


def three(**changes):
    """Clients with 5, 8 and 13 examples. In batches of 4, their first three steps have 9, 12 and 12."""
    x = np.random.default_rng(0).standard_normal((ALL, 3)).astype(np.float32)
    y = np.arange(ALL) % 2
    data = rs.data.Arrays(x, y, x, y, groups=np.repeat(np.arange(3), SIZES))
    fields = {"data": data, "model": rs.models.Linear(), "local": local(steps=3), "rounds": 2}
    return rs.Simulation(partition=rs.partitions.ByGroup(), **(fields | changes))


def text(hidden=False, **changes):
    tokens = np.arange(ALL * (LENGTH + 1)).reshape(ALL, -1) % 11
    x, y = tokens[:, :-1], tokens[:, 1:].copy()
    y[:, : 2 * hidden] = -100
    data = rs.data.Arrays(x, y, x, y, groups=np.repeat(np.arange(3), SIZES))
    return three(data=data, model=rs.models.CharLSTM(hidden=4), **changes)


def seen(simulation, column="examples_seen"):
    return simulation.run(None).metrics[column].tolist()


def two_batches(model, loader):
    for _ in zip(range(2), loader, strict=False):
        next(model.parameters()).data.mul_(0.9)


CASES = {
    "steps beyond a short last batch": ({}, 33),
    "epochs": ({"local": local(epochs=2)}, 2 * ALL),
    "whole data in each step": ({"local": local(steps=3, batch_size=None)}, 3 * ALL),
    "a batch larger than some clients": ({"local": local(steps=1, batch_size=10)}, 5 + 8 + 10),
    "accumulated batches": ({"local": local(steps=2, batch_size=3, accumulate=2)}, 10 + 8 + 12),
    "no steps": ({"local": local(steps=0)}, 0),
    "two gradients of a batch": ({"local": local(steps=3, optimizer=rs.optimizers.SAM(0.05))}, 33),
    "two models on a batch": ({"rule": R.Ditto(0.1), "evaluation": WHOLE}, 33),
    "single steps": ({"rule": R.APFL(), "evaluation": WHOLE}, 33),
    "one gradient": ({"rule": R.MajorityVote(rs.compressors.Sign(), 0.01), "local": local(steps=1)}, 12),
    "a pass and steps": ({"rule": R.MimeLite()}, ALL + 33),
    "gossip": ({"rule": R.Gossip(rs.topologies.Ring())}, 36),  # lasting workers fill a short batch
    "a training function": ({"local": rs.Local(train=two_batches, batch_size=4)}, 5 + 8 + 8),
    "a late client": ({"devices": rs.Devices(speed=D.Chosen((0,), 0.01, 1.0)), "waiting": D.FirstOf(2)}, 24),
    "probes": ({"probes": (rs.probes.Drift(), rs.probes.GradientVariance()), "record": "clients"}, 33),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_a_round_has_the_examples_counted_by_hand(name):
    changes, each = CASES[name]
    assert seen(three(**changes)) == [0, each, 2 * each]


def drawn_by(simulation):
    """The examples that pass through the network in training, and the run's own total."""
    drawn = []

    def optimizer(model):
        model.register_forward_pre_hook(lambda _, given: drawn.append(len(given[0])))
        return torch.optim.SGD(model.parameters(), lr=0.05)

    total = seen(simulation.replaced({"local.optimizer": optimizer}))[-1]
    return sum(drawn), total


def test_fast_clients_see_more_in_equal_time():
    devices = rs.Devices(speed=D.Chosen((0,), 3.0, 1.0))
    drawn, total = drawn_by(three(devices=devices, local=local(steps=3, work="equal time")))
    assert total == drawn != 66


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [R.FedAsync(), R.FedBuff(buffer=2), R.AsyncDiLoCo(dynamic=True, least=1)], ids=str
)
def test_asynchronous_clients_count_when_they_arrive(rule):
    devices = rs.Devices(speed=D.Chosen((0,), 2.0, 1.0), dropout=0.2)
    result = three(
        rule=rule, devices=devices, local=local(steps=4, shuffle=True), rounds=6, record="clients"
    ).run(None)
    # The dynamic rule halves the steps of the slow clients.
    of_client = (10, 8, 8) if isinstance(rule, R.AsyncDiLoCo) else (10, 16, 13)
    rounds = [sum(of_client[c] for c in result.cohort(r)["client"]) for r in range(1, 7)]
    assert result.metrics["examples_seen"].tolist() == [0, *np.cumsum(rounds)]


@pytest.mark.filterwarnings("ignore:raysim sees no backward pass")  # the function only draws batches
def test_a_training_function_counts_in_an_asynchronous_rule():
    own = rs.Local(train=two_batches, batch_size=4, steps=2)
    assert seen(three(rule=R.FedAsync(), local=own, rounds=3))[-1] == 5 + 8 + 8


@pytest.mark.slow
@pytest.mark.parametrize("name", ["steps beyond a short last batch", "one gradient", "a pass and steps"])
def test_stacked_runs_count_as_single_ones(name):
    changes, each = CASES[name]
    whole, lines = three(**changes).replaced({"evaluation.validation": 0}), []
    found = sweep(whole, {"local.optimizer.lr": [0.01, 0.02]}, folder=None, tell=lines.append)
    assert "2 runs were vectorised" in "\n".join(lines)
    assert [[row["examples_seen"] for row in run.rows] for run in found.runs] == [[0, each, 2 * each]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("hidden", [False, True])
def test_tokens_are_all_positions_of_the_targets(hidden):
    assert seen(text(hidden), "tokens_seen") == [0, 33 * LENGTH, 66 * LENGTH]


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "rounds"), [(3 * 33 * LENGTH, 3), (3 * 33 * LENGTH - 1, 2), (1, 0)])
def test_a_budget_of_tokens_is_never_exceeded(limit, rounds):
    result = text(rounds=9, stop=(rs.Stop(tokens_seen=limit),)).run(None)
    assert (result.totals["round"], result.totals["tokens_seen"]) == (rounds, rounds * 33 * LENGTH)
    assert result.reason.startswith("tokens")


def test_data_without_tokens_have_no_such_column_or_budget():
    assert "tokens_seen" not in three().run(None).metrics
    with pytest.raises(rs.ConfigError, match="not sequences of tokens"):
        three(stop=(rs.Stop(tokens_seen=100),)).run(None)
    with pytest.raises(rs.ConfigError, match="tokens_seen is a cost"):
        rs.Stop(target={"tokens_seen": 100})


@pytest.mark.slow
def test_totals_continue_after_an_interruption(tmp_path, monkeypatch):
    simulation = text(rounds=9, stop=(rs.Stop(examples_seen=140),))
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        assert simulation.run(tmp_path / "run").status == "stopped"
    result = rs.resume(tmp_path / "run", simulation)
    assert same(result, simulation.run(None))
    assert rs.Result.read(tmp_path / "run", simulation).totals == result.totals
    assert result.totals["tokens_seen"] == 132 * LENGTH


@pytest.mark.slow
def test_studies_and_sweeps_count_tokens_until_a_target():
    simulation, target = text(rounds=4), {"loss": text().run(None).metrics["loss"].iloc[-1] + 1e-4}
    study = rs.Study("study", {"one": simulation}, 1, target=target, columns=("examples_seen",)).run(None)
    assert study.table().loc["one", ["examples_seen", "tokens_seen"]].tolist() == [66, 66 * LENGTH]
    over = {"local.optimizer.lr": [0.05, 0.5]}
    whole = simulation.replaced({"evaluation.validation": 0})  # the target is a loss of the test set
    swept = sweep(whole, over, folder=None, metric="tokens_seen", at=target, how="population")
    assert swept.table()["tokens_seen"].tolist() == [33 * LENGTH, 66 * LENGTH]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["examples_seen", "tokens_seen", "computing"])
@pytest.mark.parametrize("source", ["rule", "probe"])
def test_a_column_of_the_users_keeps_its_values(name, source):
    class Noting(rs.rules.Averaging):
        def round(self, clients, server):
            clients.note(name, 7)
            return super().round(clients, server)

    class Seven(rs.probes.Probe):
        def measure(self, clients, rule, server):
            return {name: 7.0}

    tokens = torch.arange(40).reshape(8, 5) % 7
    own = {"rule": Noting()} if source == "rule" else {"probes": [Seven()]}
    sim = rs.Simulation(
        data=rs.data.Arrays(tokens, tokens, tokens, tokens),
        partition=rs.partitions.IID(2),
        model=rs.models.CharGRU(hidden=4),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=1),
        devices=rs.Devices(),
        rounds=1,
        **own,
    )
    assert sim.run(None).metrics[name].iloc[-1] == 7
