"""Experiments in short: what differs from the defaults, as one would write it."""

import torch

import raysim as rs
from raysim._report.experiment_repr import code
from tests.support.experiments import arrays, digits


def test_an_experiment_reads_as_it_was_written():
    shown = repr(digits(uplink=(rs.compressors.TopK(fraction=0.1),), execution=rs.Execution()))
    assert shown == (
        "Simulation(data=Digits(), partition=Dirichlet(clients=30, alpha=0.3), model=MLP(hidden=(16,)), "
        "local=Local(optimizer=SGD(lr=0.1), epochs=1, batch_size=8), uplink=(TopK(fraction=0.1),), cohort=8, rounds=4)"
    )
    names = vars(rs.data) | vars(rs.partitions) | vars(rs.models) | vars(rs.optimizers) | vars(rs.compressors)
    assert eval(shown, names | {"Simulation": rs.Simulation, "Local": rs.Local}) == digits(
        uplink=(rs.compressors.TopK(fraction=0.1),), execution=rs.Execution()
    )


def test_arrays_and_functions_are_named_not_printed():
    assert "x_train=<float32 [60, 5]>" in code(arrays())
    assert code(rs.models.Custom(torch.nn.Identity)) == "Custom(factory=Identity)"


def test_a_notebook_shows_a_row_for_each_field():
    html = digits(name="mine")._repr_html_()
    assert html.count("<tr>") == 1 + 8
    assert "mine" in html
