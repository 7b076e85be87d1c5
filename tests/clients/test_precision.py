"""Local training in bfloat16 is close to float32 and affects nothing else."""

import pytest
import torch

import raysim as rs
from raysim._coordinator.prepare import prepare
from tests.coordinator.config_errors import refused
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same

LOCAL = rs.Local(rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "model"), in_turn(["loop", "stacked"], [rs.models.MLP(hidden=(16,)), rs.models.CNN()])
)
def test_results_are_close_to_float32(model, form):
    """Another run, as good a model: with 8 significant bits a number is off by up to 0.4 %."""
    runs = [
        digits(model=model, local=LOCAL, rounds=6, execution=rs.Execution(form=form, precision=p)).run(None)
        for p in ("float32", "bfloat16")
    ]
    whole, half = (run.x_P for run in runs)
    assert not torch.equal(whole, half)
    assert whole.dtype == half.dtype == torch.float32
    moved = whole - prepare(digits(model=model)).network.initial()
    assert (half - whole).norm() < 0.2 * moved.norm()
    losses = [run.metrics["loss"].iloc[-1] for run in runs]
    assert losses[1] == pytest.approx(losses[0], rel=0.1)  # CPUs add bfloat16 in orders of their own


@pytest.mark.slow
def test_float32_is_not_affected():
    a, b = (
        digits(execution=rs.Execution(form="stacked", **p)).run(None) for p in ({}, {"precision": "float32"})
    )
    assert same(a, b)


def test_forms_by_hand_refuse_it():
    assert prepare(digits(execution=rs.Execution(precision="bfloat16"))).backend == "stacked"
    with refused(r"'fused' .*float32"):
        rs.Execution(form="fused", precision="bfloat16")
