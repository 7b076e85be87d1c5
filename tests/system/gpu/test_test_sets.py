"""Further test sets, a backdoor and Bulyan give the CPU's numbers on a GPU."""

import pytest

import raysim as rs
from tests.support.experiments import digits
from tests.system.gpu.both import agree


@pytest.mark.parametrize("metrics", [(), (rs.metrics.MacroF1(),)], ids=["sums", "outputs"])
def test_further_sets_and_a_backdoor(metrics):
    evaluation = rs.Evaluation(test_sets=[rs.TestSet("low", labels=[0, 1])], metrics=metrics)
    rule = rs.rules.Robust(rs.aggregators.Bulyan(1))
    agree(digits(evaluation=evaluation, uplink=[rs.attacks.Backdoor(0.3)], rule=rule, cohort=7, rounds=2))
