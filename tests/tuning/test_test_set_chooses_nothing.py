"""Sweeps and patience choose on validation examples unasked, and stored ones go on as they began."""

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.tuning.parts import LR, TEXT, ranked_by, refused, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")

RATES = {LR: [0.03, 0.1, 0.3, 1.0]}
NOTHING = {"evaluation.validation": 0}


def examples(number, seed):
    x = np.random.default_rng(seed).normal(size=(number, 5)).astype("float32")
    return x, (x[:, 0] > 0).astype("int64")


def with_opposite_test_sets(**fields):
    """Two experiments whose test sets have opposite labels, so that any choice by them differs."""
    x, y = examples(40, 1)
    return [tiny(data=(*examples(90, 0), x, labels), **fields) for labels in (y, 1 - y)]


def private(**fields):
    return tiny(
        uplink=[rs.privacy.GaussianMechanism(noise_multiplier=1.0, clip=rs.privacy.Clip(1.0))], **fields
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "options"),
    [
        ({}, {}),
        ({}, {"metric": "accuracy", "at": "best"}),
        ({"rounds": 8}, {"metric": "client_updates", "at": {"accuracy": 0.75}}),
        ({"rounds": 8, "stop": [rs.Stop(target={"accuracy": 0.75})]}, {"metric": "train_loss"}),
    ],
)
def test_a_sweep_ranks_alike_whatever_the_test_set(fields, options):
    one, other = (
        tuning.sweep(sim, RATES, folder=None, **options).table() for sim in with_opposite_test_sets(**fields)
    )
    assert one[[LR, "rounds_done"]].equals(other[[LR, "rounds_done"]])


def test_the_table_has_the_test_metric_of_the_best_experiment():
    found = tuning.sweep(tiny(), RATES, metric="accuracy", folder=None)
    last = found.best().run(None).metrics.iloc[-1]
    columns = ["accuracy", "val_accuracy"]
    assert list(found.table().iloc[0][columns]) == pytest.approx(list(last[columns]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("metric", "evaluation"), [(None, {}), ("loss", {"validation": 0.3}), ("loss", {}), ("val_loss", {})]
)
def test_patience_ends_alike_whatever_the_test_set(metric, evaluation):
    fields = {"stop": [rs.Stop(patience=2, metric=metric)], "evaluation": rs.Evaluation(**evaluation)}
    ends = [sim.run(None).totals["round"] for sim in with_opposite_test_sets(rounds=5, **fields)]
    assert ends == [5, 5]


@pytest.mark.parametrize("old", [NOTHING, {"stop.0.validate": False}])
def test_patience_can_read_the_test_set(old):
    sim = with_opposite_test_sets(rounds=5, stop=[rs.Stop(patience=2)])[1].replaced(old)
    metrics = sim.run(None).metrics
    assert metrics["round"].iloc[-1] == 2
    assert "val_loss" not in metrics


@pytest.mark.slow
def test_nothing_is_held_out_where_nothing_is_chosen_or_nothing_may_be():
    patient = {"stop": [rs.Stop(patience=2)]}
    quadratic = {"data": rs.data.Quadratic(clients=3, dimension=2), "partition": rs.partitions.ByGroup()}
    best_of = lambda *given, **options: tuning.sweep(*given, folder=None, **options).best()
    experiments = [
        tiny(**patient).replaced(stop=[rs.Stop(target={"accuracy": 0.9})]),
        tiny(stop=[rs.Stop(patience=2, metric="train_loss")]),
        tiny(**patient, **quadratic),
        private(**patient),
        best_of(tiny(), RATES, metric="train_loss"),
        best_of(tiny(**quadratic), RATES),
        best_of(private(), RATES),
        best_of(tiny(), {"uplink": [[], list(private().uplink)]}),
    ]
    assert [sim.evaluation.validation for sim in experiments] == [0] * len(experiments)


def test_variants_hold_out_alike(tmp_path):
    text = TEXT + "  variants: {plain: {}, other: {rule: Scaffold}}\n"
    noisy = text.replace(
        "rule: Scaffold",
        "uplink: [{name: GaussianMechanism, noise_multiplier: 1, clip: {name: Clip, norm: 1}}]",
    )
    for written, metric in ((text, "val_loss"), (noisy, "loss")):
        (tmp_path / "s.yaml").write_text(written)
        found = tuning.sweep(tmp_path / "s.yaml", overrides=["rounds=1", "sweep.seeds=1"], folder=None)
        variants = found.variants.values()
        assert [ranked_by(each) for each in variants] == [metric, metric]


def test_a_given_share_of_0_leaves_nothing_to_validate_on():
    sim = tiny(stop=[rs.Stop(patience=2, validate=True)])
    with refused("validation: 0.1"):
        sim.replaced(NOTHING)
    assert sim.replaced({"evaluation.validation": 0.1}).stop[0].validate


def test_clients_with_one_example_are_refused_with_a_cure():
    sim = tiny(data=(*examples(3, 0), *examples(9, 1)), stop=[rs.Stop(patience=2)])
    with refused("Evaluation.validation would hold nothing out.*set it to 0"):
        sim.run(None)
    assert sim.replaced(NOTHING).run(None).totals["round"]


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def measure(model, loader):
    return {"elbo": -sum(torch.nn.functional.cross_entropy(model(x), y).item() for x, y in loader)}


@pytest.mark.slow
@pytest.mark.parametrize("has_loaders", [True, False])
def test_a_function_chooses_by_validation_loaders_or_held_out_examples(has_loaders, tmp_path):
    loaders = [DataLoader(TensorDataset(*map(torch.from_numpy, examples(20, i))), 10) for i in range(5)]
    sim = rs.Simulation(
        data=rs.data.Loaders(loaders[:2], loaders[2], validation=loaders[3:] if has_loaders else None),
        model=torch.nn.Linear(5, 2),
        local=rs.Local(train=train),
        evaluation=rs.Evaluation(function=measure, better={"elbo": "max"}),
        rounds=2,
    )
    for resume in (False, True):
        found = tuning.sweep(sim, {"rounds": [1, 2]}, metric="elbo", folder=tmp_path / "s", resume=resume)
        assert ranked_by(found) == "val_elbo"
        assert found.table()[["elbo", "val_elbo"]].notna().all(axis=None)
    patient = sim.replaced(stop=[rs.Stop(patience=1, metric="elbo")])
    assert patient.stop[0].on(patient).metric == "val_elbo"
    assert patient.evaluation.validation == (0 if has_loaders else 0.1)


def test_loaders_that_cannot_be_divided_are_refused_with_a_cure():
    class Batches:
        def __len__(self):
            return 20

        def __iter__(self):
            yield tuple(map(torch.from_numpy, examples(20, 0)))

    sim = rs.Simulation(
        data=rs.data.Loaders([Batches(), Batches()], Batches(), sizes=20),
        model=torch.nn.Linear(5, 2),
        local=rs.Local(train=train),
        evaluation=rs.Evaluation(function=measure, better={"elbo": "max"}),
        stop=[rs.Stop(patience=1, metric="elbo")],
        rounds=1,
    )
    with refused("Loaders.validation or evaluation.validation=0"):
        sim.run(None)
    for cure in (NOTHING, {"data.validation": [Batches(), Batches()]}):
        assert sim.replaced(cure).run(None).status == "finished"


@pytest.mark.slow
@pytest.mark.parametrize(("began", "metric"), [(NOTHING, "loss"), ({}, "val_loss")])
def test_a_stored_sweep_goes_on_as_it_began(began, metric, tmp_path):
    first = tuning.sweep(tiny().replaced(began), RATES, folder=tmp_path / "s")
    for later in (
        Sweep.read(tmp_path / "s"),
        tuning.sweep(tiny(), RATES, folder=tmp_path / "s", resume=True),
    ):
        assert ranked_by(later) == metric
        assert later.table().equals(first.table())  # with the same seconds, so that no run was repeated


@pytest.mark.slow
def test_a_stored_run_goes_on_as_it_began(tmp_path):
    sim = tiny(stop=[rs.Stop(patience=9)])
    sim.replaced(NOTHING).run(tmp_path / "old")
    assert "val_loss" not in rs.resume(tmp_path / "old", sim.replaced(rounds=4)).metrics
    sim.run(tmp_path / "new")
    longer = rs.resume(tmp_path / "new", sim.replaced(rounds=4, stop=[]))
    assert longer.metrics["val_loss"].count() == 5
