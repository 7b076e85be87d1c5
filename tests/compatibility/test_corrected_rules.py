"""Which runs of the fifth release had a fault in their rule."""

import pytest

import raysim as rs
from raysim._coordinator.legacy.format_5_rule_bugs import format_5_rule_bugs
from raysim._coordinator.prepare import prepare
from tests.rules.test_loss_invariants import experiment

R = rs.rules
ESTIMATED = {"evaluation": rs.Evaluation(statistics="reestimated")}


@pytest.mark.filterwarnings("ignore:.*batch of one example")
@pytest.mark.parametrize(
    ("rule", "task", "before_head", "changes", "fault"),
    [
        (R.Averaging(), "smoothing", "normalisation", ESTIMATED, ""),
        (R.MOON(), "cross-entropy", "normalisation", ESTIMATED, "running statistics"),
        (R.MOON(), "log_softmax", "normalisation", {}, ""),
        (R.MOON(), "cross-entropy", "dropout", {}, "after dropout"),
        (R.FedLC(), "focal", "dropout", {}, ""),
        (R.FedLC(), "log_softmax", "plain", {}, "for logits"),
        (R.FedRoD(), "torch's smoothing", "plain", {}, "label smoothing"),
        (R.FedDF(), "log_softmax", "plain", {}, ""),
        (R.FedDF(), "softmax", "plain", {}, "for logits"),
        (R.HeteroFL(), "cross-entropy", "plain", {}, "scaler"),
        (R.HeteroFL(scaler=False), "cross-entropy", "plain", {}, ""),
        (R.CFL(), "cross-entropy", "plain", {}, "split true groups"),
        (R.CFL(eps1=0.1), "cross-entropy", "plain", {}, ""),
    ],
)
def test_the_fault_is_named(rule, task, before_head, changes, fault):
    found = list(format_5_rule_bugs(prepare(experiment(rule, task, before_head, **changes))))
    assert len(found) == bool(fault)
    assert fault in "".join(found)
