"""Sweeps and regimes choose by validation examples where some are held out, and say what the test set makes of it."""

import pytest

import raysim as rs
from raysim import tuning
from raysim.tuning import Regimes
from tests.support.experiments import digits
from tests.tuning.fakes import EXPERIMENT
from tests.tuning.parts import ranked_by

LR = {"local.optimizer.lr": [0.01, 0.1, 0.3, 1.0]}
IID = rs.partitions.IID(clients=20)


def swept(validation, **options):
    sim = digits(partition=IID, rounds=5, evaluation=rs.Evaluation(validation=validation))
    return tuning.sweep(sim, LR, folder=None, tell=lambda line: None, **options)


@pytest.mark.slow
@pytest.mark.parametrize("at", ["last", "best"])
def test_the_best_is_that_of_validation_and_the_test_set_is_beside_it(at):
    found = swept(0.3, metric="accuracy", at=at, seeds=2)
    table, curves = found.table(), found.curves()
    assert ranked_by(found) == "val_accuracy"
    counted = curves.groupby(["trial", "seed"])
    taken = (
        counted.last()
        if at == "last"
        else curves.loc[counted["val_accuracy"].idxmax()].set_index(["trial", "seed"])
    )
    by_validation = taken["val_accuracy"].groupby("trial").mean()
    best = by_validation.idxmax()
    assert table["trial"].iloc[0] == best
    tested = taken["accuracy"].groupby("trial").mean()
    claimed = (tested if at == "last" else counted["accuracy"].max().groupby("trial").mean()).max()
    assert f"Chosen by validation accuracy; its test accuracy is {100 * tested[best]:.1f} %" in found.choice()
    assert f"claimed {100 * claimed:.1f} %" in found.choice()


def test_with_a_given_share_of_0_there_is_advice():
    found = swept(0.0)
    assert ranked_by(found) == "loss"
    assert found.choice().endswith("Hold examples out to choose by: evaluation.validation=0.1")


def test_what_is_no_test_metric_is_left_as_it_is():
    found = swept(0.3, metric="train_loss")
    assert ranked_by(found) == "train_loss"
    assert found.choice() == ""


def test_regimes_look_for_a_target_on_validation_examples():
    metric = lambda *changes: Regimes.from_yaml(EXPERIMENT, ["regimes.values=[1,2]", *changes]).block.metric
    assert (metric(), metric("evaluation.validation=0.2")) == ("loss", "val_loss")
    with pytest.raises(rs.ConfigError, match=r"some variants .*validation"):
        metric("regimes.variants={a: {evaluation.validation: 0.2}, b: {}}")


@pytest.mark.slow
def test_what_clients_get_is_measured_on_validation_examples_too():
    sim = digits(partition=IID, rounds=3, evaluation=rs.Evaluation(validation=0.2, test=0.2))
    sweep = lambda metric: tuning.sweep(
        sim, {"local.optimizer.lr": [0.1, 0.3]}, folder=None, tell=print, metric=metric
    )
    assert ranked_by(sweep("client_accuracy_worst")) == "val_client_accuracy_worst"
    only_tested = sweep("server_accuracy_worst")
    assert ranked_by(only_tested) == "server_accuracy_worst"
    assert only_tested.choice().endswith("client_accuracy_worst is measured on validation examples too.")
