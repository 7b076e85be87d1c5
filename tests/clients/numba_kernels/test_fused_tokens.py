"""Networks of an embedding and linear layers in the form ``fused``, against the form ``loop``."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same
from tests.support.plain import Calling

pytestmark = pytest.mark.slow

RNG = np.random.default_rng(0)
X, Y = RNG.integers(0, 4, (60, 5)), RNG.integers(0, 3, 60)
FIRST = torch.arange(0, 20, 4)
LAYERS = nn.Embedding(20, 3), nn.Linear(15, 7), nn.Linear(7, 3)
FORWARD = {
    "one table": lambda l, x: l[2](l[1](l[0](x).flatten(1)).relu()),
    "a part of it for each place": lambda l, x: l[2](F.relu(l[1](l[0](x + FIRST).view(len(x), -1)))),
    "padding": lambda l, x: l[2](l[1](F.embedding(x, l[0].weight, padding_idx=0).flatten(1)).relu()),
    "scaled, with dropout": lambda l, x: l[2](
        l[1](F.dropout(2 * l[0](x), 0.2, l.training).flatten(1)).relu()
    ),
}


def experiment(forward, form, optimizer=None, **changes):
    """Clients of 1, 19 and 40 examples with repeated tokens."""
    sizes = ((0, 1), (1, 20), (20, 60))
    fields = {
        "data": rs.data.Arrays(X, Y, X[:9], Y[:9]),
        "model": rs.models.Custom(lambda: Calling(FORWARD[forward], *LAYERS)),
        "partition": rs.partitions.Explicit([np.arange(a, b) for a, b in sizes]),
        "local": rs.Local(optimizer or rs.optimizers.SGD(lr=0.3), epochs=2, batch_size=7),
        "execution": rs.Execution(form=form),
        "cohort": None,
        "rounds": 2,
    }
    return digits(**fields | changes)


@pytest.mark.parametrize(
    ("forward", "optimizer"),
    in_turn(FORWARD, [None, rs.optimizers.SGD(lr=0.1, momentum=0.5), rs.optimizers.Adam(lr=0.01)]),
)
def test_equals_the_loop(forward, optimizer):
    loop, fused = (experiment(forward, form, optimizer).run(None) for form in ("loop", "fused"))
    assert (loop.x_P - fused.x_P).abs().max() < 1e-5
    assert np.allclose(loop.metrics["train_loss"][1:], fused.metrics["train_loss"][1:], rtol=1e-4)


def test_same_bits_on_any_number_of_threads():
    one, three = (
        experiment("one table", "fused", placement=rs.Placement(threads=n)).run(None) for n in (1, 3)
    )
    assert same(one, three)
