"""Every number that a sweep or a search of regimes reports is that of single runs, whatever its history."""

import copy
import math

import numpy as np
import pytest
import yaml
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

import raysim as rs
from tests.tuning import judge

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.fixture
def begin(request, monkeypatch):
    """Begins a fixed history of the user's network, with Ctrl-C after the first run."""
    monkeypatch.setattr(judge, "note", print)  # Hypothesis takes notes only while it draws
    judge.SEEN.clear()

    def history_of(kind, lines=1, **fields):
        history = kind()
        request.addfinalizer(history.teardown)
        block = {"over": {judge.LR: [0.03, 0.3]}, "metric": "loss", "at": "last", "seeds": 1} | fields
        history.tree = copy.deepcopy(judge.BASE | judge.OWN["network"]) | {"sweep": block}
        history.in_python = False
        assert history.run(lines)
        history.resume()
        return history

    return history_of


@pytest.mark.slow
def test_a_fixed_history_of_a_sweep(begin):
    history = begin(judge.History, chunk=32)
    history.add_value(at_front=True, lines=None)
    history.add_seed(lines=1)
    history.edit_file("code")
    history.edit_field("batch_size", 1)
    history.add_rounds()
    history.rank_otherwise(("accuracy", "best"))
    assert all(judge.SEEN[what] for what in ("rows", "best experiments", "refused", "interrupted"))


@pytest.mark.slow
def test_a_fixed_history_with_variants(begin):
    begin(judge.HistoryOfVariants, chunk=1).add_variant()
    assert all(judge.SEEN[what] for what in ("rows", "adaptive rows", "best experiments", "interrupted"))


@pytest.mark.slow
def test_a_fixed_history_in_ray_tune(ray_session, begin):
    over = {judge.LR: [0.03, 0.3, 1e38], "local.steps": [1, 2]}
    history = begin(judge.History, lines=None, over=over, scheduler="asha", concurrent=1, seeds=2)
    history.add_value(at_front=True, lines=None)
    assert all(judge.SEEN[what] for what in ("rows", "stopped rows", "best experiments"))


@pytest.mark.slow
def test_drawn_histories():
    """Shrinking would take far longer than reading the steps of the history that failed."""
    options = {"phases": [Phase.generate], "suppress_health_check": list(HealthCheck), "database": None}
    judge.SEEN.clear()
    run_state_machine_as_test(
        judge.History, settings=settings(max_examples=8, stateful_step_count=4, **options)
    )
    assert all(judge.SEEN[what] for what in ("rows", "best experiments", "interrupted"))


# ---- regimes ---------------------------------------------------------------------------------------------------------

AXES = {"batch_size": [2, 8, 32], "clients": [1, 2, 4], "local_steps": [1, 2, 4]}


def true_costs(tree, found, row):
    """Rounds, iterations and bits until the target, of single runs with the reported settings: before and after."""
    block, value = tree["regimes"], row[tree["regimes"]["along"]]
    path = {"batch_size": "local.batch_size", "clients": "partition.clients", "local_steps": "local.steps"}
    steps = round(row["iterations"] / row["rounds"])
    changes = {path[block["along"]]: value, "local.steps": steps, "local.optimizer.lr": row["lr"]}
    if value not in found.shortened and block["along"] != "local_steps" and not block["examples_per_round"]:
        assert steps == tree["local"]["steps"]
    base = rs.Simulation.from_yaml(yaml.safe_dump({k: v for k, v in tree.items() if k != "regimes"}))
    changes |= {"evaluate_every": 1, "rounds": math.ceil(block["seeds"] * row["rounds"]) + 1}
    costs = []
    for seed in range(block["seeds"]):
        metrics = base.replaced(changes, seed=seed).run(None).metrics
        first = int(np.argmax(metrics["loss"] <= block["target"]))
        assert first, "the target is not reached"
        costs.append(metrics.loc[[first - 1, first], ["round", "bits_up", "examples_seen"]].to_numpy())
    return np.mean(costs, 0).T


@pytest.mark.slow
@pytest.mark.parametrize(
    ("along", "optimizer", "steps", "examples", "changes"),
    [
        ("batch_size", {"name": "SGD", "lr": 0.3}, 1, 32, ["evaluate_every", "value"]),
        ("clients", {"name": "torch.optim:SGD", "lr": 0.3}, 3, None, ["seed"]),
        ("local_steps", {"name": "Adam", "lr": 0.03}, 3, None, ["max_rounds", "batch"]),
    ],
)
@pytest.mark.filterwarnings("ignore")
def test_regimes(along, optimizer, steps, examples, changes, tmp_path):
    block = {"along": along, "values": AXES[along][:2], "target": 1.0, "seeds": 1, "max_rounds": 100}
    block |= {"steps": {"log_grid": [0.5, 2, 3]}, "noise": False, "examples_per_round": examples}
    local = {"optimizer": optimizer, "steps": steps, "batch_size": 8, "keep_state": True}
    tree = {"data": {"name": "Digits", "test": 100}, "partition": {"name": "IID", "clients": 1}}
    tree |= {"model": "Linear", "local": local, "regimes": block}
    edits = {
        None: lambda: None,
        "value": lambda: block.update(values=AXES[along]),
        "seed": lambda: block.update(seeds=block["seeds"] + 1),
        "batch": lambda: local.update(batch_size=local["batch_size"] + 4),
        "evaluate_every": lambda: tree.update(evaluate_every=7),
        "max_rounds": lambda: block.update(max_rounds=4 * block["max_rounds"]),
    }
    table = None
    for change in (None, *changes):
        edits[change]()
        probe = rs.tuning.Regimes.from_yaml(yaml.safe_dump(tree)).run(folder=tmp_path)
        before, table = table, probe.table()
        assert table[along].tolist() == block["values"]
        if change in ("evaluate_every", "max_rounds"):  # the search's own settings
            assert table["iterations"].tolist() == pytest.approx(before["iterations"].tolist(), rel=1e-3)
        for row in table.to_dict("records"):
            true = true_costs(tree, probe.findings["regimes"], row)
            for column, (low, high) in zip(("rounds", "bits_up", "examples"), true, strict=True):
                assert low <= row[column] <= high, (column, row)
