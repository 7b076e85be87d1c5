"""Spaces get their types and their checks from the experiments that will run, also in the user's code."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.compatibility.sweeps.make_wrong import on_loaders
from tests.tuning.fakes import configurations, experiments_of
from tests.tuning.parts import LR, ranked_by, refused, tiny


def network(width=32, scale=1.0, noise=0, depth=None, widths=(4, 4), dropout: float = 0):
    return nn.Linear(64, 10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "space", "kind"),
    [
        ("width", {"log_grid": [8, 32, 3]}, int),
        ("width", {"uniform": [8, 32]}, int),
        ("widths.1", {"log_uniform": [8, 32]}, int),
        ("depth", {"uniform": [1, 4]}, int),
        ("width", {"uniform": [8.0, 32.0]}, float),
        ("scale", {"log_grid": [1, 100, 4]}, float),
        ("noise", {"uniform": [0, 1]}, float),
        ("noise", {"log_uniform": [1e-3, 1]}, float),
        ("dropout", {"uniform": [0, 2]}, float),
        ("width", np.arange(2, 5), int),
        ("width", range(2, 5), int),
        ("scale", {"choice": list(np.logspace(0, 1, 3, dtype=np.float32))}, float),
    ],
)
def test_parameters_without_annotations_keep_their_kind_of_number(field, space, kind):
    points = configurations({f"model.{field}": space}, tiny(model=network))
    assert {type(point[f"model.{field}"]) for point in points} == {kind}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("over", "read"),
    [
        ({"rule": ["FedAvgM", "FedAdam"], "rule.server.lr": [0.5]}, lambda s: s.rule.server.lr),
        ({"rule.lr": [0.5], "rule": ["FedAdam", "FedYogi"]}, lambda s: s.rule.server.lr),
        ({"rule": ["FedProx"], "rule.mu": {"log_grid": [0.5, 2, 2]}}, lambda s: s.rule.mu),
        (
            {"local.optimizer": [{"name": "Adam", "lr": 0.1}], "local.optimizer.beta1": [0.5]},
            lambda s: s.local.optimizer.beta1,
        ),
        (
            {"uplink": [[{"name": "TopK", "fraction": 0.1}]], "uplink.0.fraction": [0.5]},
            lambda s: s.uplink[0].fraction,
        ),
        ({"devices.step_seconds": [0.5]}, lambda s: s.devices.step_seconds),
    ],
)
def test_a_path_needs_to_exist_only_in_what_runs(over, read):
    assert read(experiments_of(over)[0]) == 0.5


def test_a_path_is_refused_if_one_of_the_parts_lacks_it():
    proximal = tiny(rule=rs.rules.FedProx(mu=0.1))
    with refused(r"with rule=Scaffold: .*no field 'rule\.mu'"):
        configurations({"rule": ["FedProx", "Scaffold"], "rule.mu": [0.1]}, proximal)


def test_classes_get_the_fields_that_are_varied_inside_them():
    over = {"local.optimizer": [torch.optim.SGD, torch.optim.Adam], LR: [0.5]}
    optimizers = [each.local.optimizer for each in experiments_of(over)]
    assert [(type(each).thing, each.lr) for each in optimizers] == [
        (torch.optim.SGD, 0.5),
        (torch.optim.Adam, 0.5),
    ]


def test_a_value_that_another_replaces_is_named():
    over = {"rule": [rs.rules.FedProx(mu=1.0)], "rule.mu": [0.5]}
    assert (
        "rule.mu replace those inside rule" in rs.tuning.sweep(tiny(rounds=1), over, folder=None).notes()[0]
    )


@pytest.mark.parametrize("path", ["local.epochs", "local.batch_size"])
def test_what_a_training_function_ignores_cannot_be_varied(path):
    with refused(f"{path} would have no effect"):
        rs.tuning.sweep(on_loaders(), {path: [1, 2]}, folder=None)
    timed = on_loaders().replaced({"local.epochs": 1}, devices=rs.Devices(step_seconds=1.0))
    assert len(configurations({path: [1, 2]}, timed)) == 2


@pytest.mark.slow
def test_only_the_files_that_are_varied_need_to_exist(tmp_path, blank_figures):
    x, y = np.eye(6, dtype=np.float32), np.arange(6) % 2
    np.savez(tmp_path / "a.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    experiment = tiny(data=rs.data.Npz("nowhere.npz"), rounds=1)
    for resume in (False, True):
        found = rs.tuning.sweep(
            experiment, {"data.path": [str(tmp_path / "a.npz")]}, folder=tmp_path / "s", resume=resume
        )
        assert not found.missing()


def test_validation_examples_that_the_sweep_holds_out_count():
    assert (
        ranked_by(rs.tuning.sweep(tiny(rounds=1), {"evaluation.validation": [0.1, 0.2]}, folder=None))
        == "val_loss"
    )
