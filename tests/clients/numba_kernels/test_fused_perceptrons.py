"""Perceptrons that are no ``nn.Sequential`` in the form ``fused``, against the form ``loop``."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from tests.support.experiments import arrays, digits
from tests.support.plain import Calling

pytestmark = pytest.mark.slow

SGD = rs.optimizers.SGD(0.2)
OTHERS = {
    "dropout in tests too": lambda l, x: l[1](F.dropout(l[0](x))),
    "other in tests": lambda l, x: l[1](l[0](x).tanh() * (1 if l[0].training else 2)),
    "no stages in tests": lambda l, x: l[1](l[0](x).tanh() if l[0].training else l[0](x).sin()),
    "features too": lambda l, x: {"features": (h := l[0](x).relu()), "logits": l[1](h)},
}


def own(hidden=7):
    forward = lambda l, x: l[1](F.relu(l[0](x.view(-1, 5))))
    return Calling(forward, nn.Linear(5, hidden), nn.Linear(hidden, 3))


def experiment(model, **changes):
    return digits(
        data=arrays(), partition=rs.partitions.IID(7), model=model, cohort=None, rounds=2, **changes
    )


MODELS = {
    "own forward": own,
    "one layer": lambda: nn.Linear(5, 3),
    "another order": lambda: Calling(lambda l, x: l[0](l[1](x).tanh()), nn.Linear(7, 3), nn.Linear(5, 7)),
    "dropout": lambda: nn.Sequential(
        nn.Dropout(0.1), nn.Linear(5, 9), nn.Dropout(), nn.GELU(), nn.Linear(9, 3)
    ),
}


@pytest.mark.parametrize("model", MODELS.values(), ids=MODELS)
@pytest.mark.parametrize(
    "changes",
    [
        {"local": rs.Local(rs.optimizers.Adam(0.01), epochs=2, batch_size=4)},
        {"local": rs.Local(SGD, steps=1)},
        {"local": rs.Local(SGD, steps=3), "rule": rs.rules.FedGA(beta=0.1)},
        {"local": rs.Local(SGD, steps=2), "rule": rs.rules.FedBuff(buffer=3)},
    ],
    ids=["Adam", "single steps", "gradients", "several starts"],
)
def test_equals_the_loop(model, changes):
    loop, fused = (
        experiment(model, execution=rs.Execution(form), **changes).run(None) for form in ("loop", "fused")
    )
    torch.testing.assert_close(fused.x_P, loop.x_P)


@pytest.mark.parametrize("forward", OTHERS)
@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedGA(beta=0.5)], ids=["steps", "all data"])
@pytest.mark.filterwarnings("ignore:The model uses randomness outside training")
def test_gradients_outside_training_are_those_of_that_mode(forward, rule):
    model = lambda: Calling(OTHERS[forward], nn.Linear(5, 7), nn.Linear(7, 3))
    fields = {"rule": rule, "local": rs.Local(SGD, steps=2)}
    loop, fused = (
        experiment(model, execution=rs.Execution(f), **fields).run(None) for f in ("loop", "fused")
    )
    torch.testing.assert_close(fused.x_P, loop.x_P)
