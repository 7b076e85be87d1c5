"""A run with a privacy budget keeps it, or does not begin; and what its error advises works."""

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import TensorDataset

import raysim as rs
from raysim._report.events import RoundDone
from tests.privacy.budget_experiments import BUDGET, PATIENCE, P, R, experiment
from tests.privacy.own_parts import Adding
from tests.privacy.unrelated_data import FIRST, HELD_OUT, OWNER, Overlapping

X = np.random.default_rng(0).normal(size=(len(OWNER), 3)).astype("float32")
Y = np.arange(len(OWNER)) % 2
ROWS = pd.DataFrame(X, columns=["a", "b", "c"]).assign(y=Y, owner=OWNER)
PUBLIC = rs.Evaluation(test_sets=[rs.TestSet("public", x=X[:8] + 1, y=Y[:8])])


def assert_refused_before_a_round(simulation, words):
    events = []
    with pytest.raises(rs.ConfigError, match=f"cannot keep its budget of \\w+: .*{words}"):
        simulation.run(None, on_event=events.append)
    assert not any(isinstance(event, RoundDone) for event in events)


def assert_kept(simulation, column="epsilon"):
    assert 0 < simulation.run(None).metrics[column].iloc[-1] <= BUDGET


ADDED = {"mechanism": {"neighbours": "add_or_remove"}}
REPLACED = {"mechanism": {"neighbours": "replace"}}
SIGN = {"before": [rs.compressors.Sign()]}
VOID = {
    "class weights": (
        {"loss": rs.losses.ClassWeights()},
        "as numbers",
        {"loss": rs.losses.ClassWeights([1, 2])},
    ),
    "losses choose": (
        {"selection": rs.selection.Oort(), "cohort": 4},
        "Uniform",
        {"selection": rs.selection.Uniform()},
    ),
    "adaptive clip": (
        {"before": [P.AdaptiveClip(0.1)]},
        "clip=AdaptiveClip",
        {"before": [], "mechanism": {"clip": P.AdaptiveClip(0.1, noise=2.0)}},
    ),
    "attack": ({"before": [rs.attacks.Mimic(0.25)]}, "observes no", {"before": [rs.attacks.SignFlip(0.25)]}),
    "lengths": (SIGN | FIRST, "one length", {"before": [rs.compressors.TopK(0.5)]}),
    "weights show": (ADDED | {"rule": R.Averaging(weighting="examples")}, "'replace'", REPLACED),
    "dropouts show": (ADDED | {"devices": rs.Devices(dropout=0.01)}, "'replace'", REPLACED),
    "turns show": (ADDED | {"selection": rs.selection.RoundRobin(), "cohort": 4}, "'replace'", REPLACED),
    "adaptive period": (
        {"column": "example_epsilon", "rule": R.GossipAGA(rs.topologies.Ring(), period=2)},
        "Use Gossip",
        {"rule": R.Gossip(rs.topologies.Ring(), period=2)},
    ),
    "overlap": (
        {"column": "example_epsilon", "partition": Overlapping(1)},
        "more than once",
        {"partition": Overlapping(0)},
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(("fields", "words", "cure"), VOID.values(), ids=VOID)
def test_settings_that_void_a_budget_are_refused_with_a_cure(fields, words, cure):
    assert_refused_before_a_round(experiment(**fields), words)
    assert_kept(experiment(**fields | cure), fields.get("column", "epsilon"))


def test_a_stop_rule_on_epsilon_is_a_budget():
    uplink, stop = [P.GaussianMechanism(4.0)], [rs.Stop(epsilon=BUDGET)]
    assert_refused_before_a_round(
        experiment(uplink=uplink, stop=stop, loss=rs.losses.ClassWeights()), "labels"
    )


def own_sets():
    return [TensorDataset(torch.from_numpy(X[k == OWNER]), torch.from_numpy(Y[k == OWNER])) for k in range(8)]


SOURCES = {
    "validation": {"evaluation": HELD_OUT},
    "table": {"data": rs.data.Table(ROWS, y="y", clients="owner", standardize="none")},
    "data sets": {"data": own_sets()},
    "function": {"data": own_sets},
    "further set of the same rows": {
        "data": own_sets(),
        "evaluation": rs.Evaluation(test_sets=[rs.TestSet("same", labels=[0])]),
        "stop": [rs.Stop(target={"same_loss": 0.01})],
    },
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "column"),
    [
        *((source, "epsilon") for source in SOURCES),
        ("validation", "example_epsilon"),
        ("table", "example_epsilon"),
    ],
)
def test_no_stop_rule_reads_examples_that_are_held_out_of_the_clients(source, column):
    fields = SOURCES[source]
    assert_refused_before_a_round(experiment(column, **{"stop": PATIENCE} | fields), "evaluation.test_sets")
    public = PUBLIC
    if isinstance(fields.get("data"), rs.data.Table):
        public = rs.Evaluation(test_sets=[rs.TestSet("public", x=ROWS[:8].assign(a=0.0))])
    cure = {"evaluation": public, "stop": [rs.Stop(patience=9, metric="public_loss")]}
    assert_kept(experiment(column, **fields | cure), column)


def test_a_test_set_that_is_given_apart_may_stop_a_run():
    assert_kept(experiment(stop=PATIENCE))


@pytest.mark.slow
@pytest.mark.parametrize("column", ["epsilon", "example_epsilon"])
def test_a_round_that_reads_losses_is_an_error_and_leaves_nothing(column, tmp_path):
    simulation = experiment(column, rule=Adding("reports", only_in=1), checkpoint_every=1)
    with pytest.raises(rs.ConfigError, match="round 2 is discarded: Adding reads the clients' train_loss"):
        simulation.run(tmp_path / "run")
    with pytest.raises(rs.ConfigError, match="round 2 is discarded"):
        rs.resume(tmp_path / "run", simulation)
    rows = pd.read_json(tmp_path / "run" / "metrics.jsonl", lines=True)
    assert rows["round"].tolist() == [0, 1]
    assert 0 < rows[column].iloc[-1] <= BUDGET
    assert [path.name for path in (tmp_path / "run" / "checkpoints").iterdir()] == ["000001"]


def test_a_sweep_trains_no_trial_whose_budget_is_void():
    void = experiment(loss=rs.losses.ClassWeights())
    runs = rs.tuning.sweep(void, {"local.optimizer.lr": [0.1, 0.2]}, folder=None).runs
    assert [(run.status, run.round) for run in runs] == [("failed", 0)] * 2
    assert all("cannot keep its budget" in run.error for run in runs)
