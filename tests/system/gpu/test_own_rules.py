"""A user's rule takes the GPU unasked if a short trial shows that it works there."""

import pytest

import raysim as rs
from tests.support.experiments import digits
from tests.system.gpu.both import CPU, CUDA, close, run
from tests.system.gpu.networks import LARGE
from tests.system.user_code import brought_rules
from tests.tuning.stacks import held, rules

REASONS = {brought_rules.Nova: "same device", brought_rules.LateMask: "did not reach line"}


@pytest.mark.parametrize("rule", [brought_rules.Fair, *REASONS])
def test_a_rule_takes_the_gpu_or_says_why_not(rule):
    _, ready, _ = run(digits(**LARGE, rule=rule(a=0.5), rounds=1), rs.Placement())
    assert ready.device.startswith("on the GPU") == (rule not in REASONS)
    assert REASONS.get(rule, "") in " ".join(ready["advice"])


@pytest.mark.parametrize("rule", [brought_rules.Momentum, brought_rules.ErrorFeedback, brought_rules.Median])
def test_its_vectorised_runs_there_equal_single_ones_on_the_cpu(rule):
    sims = rules(rule(a=0.2), rule(a=0.5), rounds=2, placement=CUDA)
    close(held(sims)[1], run(sims[1], CPU)[0])
