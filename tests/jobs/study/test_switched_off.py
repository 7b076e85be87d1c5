"""If tuning switches a part of a method off, the answer says so."""

import pytest

import raysim as rs
from tests.support.experiments import digits

SKEWED = digits(partition=rs.partitions.LabelShards(8), cohort=None, rule=rs.rules.Leader(pull=0.3), rounds=3)


@pytest.mark.slow
@pytest.mark.parametrize(("pulls", "is_off"), [([0.0, 0.5], True), ([1e-7, 0.5], True), ([0.05, 0.5], False)])
def test_a_sweep_says_so_of_zero_and_of_negligible_values(pulls, is_off):
    sweep = rs.tuning.sweep(
        SKEWED, {"rule.pull": pulls, "local.optimizer.lr": [0.1]}, folder=None, progress=False
    )
    assert sweep.table()["rule.pull"].iloc[0] == pulls[0]
    assert any("switches this part" in text for text in sweep.report().cautions) == is_off


def test_a_declared_neutral_value_counts_as_off():
    sim = digits(local=rs.Local(rs.optimizers.MaSS(lr=0.3, alpha=0.5, kappa=1.0), steps=20, batch_size=2))
    sweep = rs.tuning.sweep(sim, {"local.optimizer.alpha": [0.001, 1.0]}, folder=None, progress=False)
    assert "local.optimizer.alpha=1" in sweep.describe_switched_off()
