"""A stack of trials averages running statistics as single runs do, whatever the rule does with the mean update."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import raysim as rs
from tests.rules.every_rule import EXAMPLES
from tests.support.experiments import digits
from tests.support.invariants import local_for
from tests.tuning.stacks import (
    as_stack,
)

# One rule of each family. test_population_options.py stacks every rule, without running statistics.
FAMILIES = ("Averaging", "SlowMo", "FedDyn", "FedGA", "QFedAvg", "Robust", "EASGD", "Gossip", "Ditto")
RULES = {name: EXAMPLES[name][0] for name in FAMILIES}
RULES["Scaffold, half steps"] = rs.rules.Scaffold(server_lr=0.5)
RULES["Averaging, Adam"] = rs.rules.Averaging(rs.optimizers.Adam(lr=0.01, eps=1e-3))


def normalised():
    return nn.Sequential(
        nn.Flatten(), nn.Linear(64, 6, bias=False), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 10)
    )


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*batch of one example")
@pytest.mark.parametrize("rule", RULES.values(), ids=RULES)
def test_a_trial_ends_where_its_single_run_does(rule):
    local, model = local_for(rule), rs.models.Custom(normalised)
    locals_ = [replace(local, optimizer=replace(local.optimizer, lr=lr)) for lr in (0.05, 0.1)]
    trials = [digits(rule=rule, model=model, local=each, rounds=2, cohort=None) for each in locals_]
    torch.testing.assert_close(as_stack(trials)[1].x_P, trials[1].run(None).x_P, rtol=1e-4, atol=1e-4)
