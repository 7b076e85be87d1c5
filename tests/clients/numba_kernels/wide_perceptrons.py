"""Perceptrons with wide inputs, whose first layer is factored."""

import functools

import numpy as np
from torch import nn

import raysim as rs
from tests.support.plain import Calling

SGD = rs.optimizers.SGD
SIZES = (1, 2, 7, 8, 19, 33, 50)


def examples(number, features, background=None, seed=0):
    """Inputs and labels that can be learnt. With a background, four of five numbers have that value."""
    rng = np.random.Generator(np.random.PCG64(seed))
    x = rng.standard_normal((number, features)).astype(np.float32)
    if background is not None:
        x[rng.random(x.shape) < 0.8] = background
    return x, (x @ rng.standard_normal((features, 3)) - x.mean(0) @ np.ones((features, 3))).argmax(1)


def ragged(network, local, features, background=None, **changes):
    x, y = examples(sum(SIZES), features, background)
    shares = np.split(np.arange(len(y)), np.cumsum(SIZES)[:-1])
    fields = {
        "data": rs.data.Arrays(x, y, x, y),
        "partition": rs.partitions.Explicit(shares),
        "model": rs.models.Custom(network),
        "local": local,
        "rounds": 2,
        "execution": rs.Execution("fused", block=4),
    }
    return rs.Simulation(**(fields | changes))


def perceptron(features, hidden, bias=True):
    return nn.Sequential(nn.Linear(features, hidden, bias=bias), nn.Tanh(), nn.Linear(hidden, 3))


NETWORKS = {
    "tanh": perceptron,
    "no bias": functools.partial(perceptron, bias=False),
    "one layer": lambda features, hidden: nn.Linear(features, 3),
    "ReLU": lambda features, hidden: nn.Sequential(
        nn.Linear(features, hidden), nn.ReLU(), nn.Linear(hidden, 3)
    ),
    "last in the row": lambda features, hidden: Calling(
        lambda l, x: l[0](l[1](x).tanh()), nn.Linear(hidden, 3), nn.Linear(features, hidden)
    ),
    "amid the row, used twice": lambda features, hidden: Calling(
        lambda l, x: l[2]((h := l[1](x)) + l[0](h).sigmoid()),
        *(nn.Linear(hidden, hidden), nn.Linear(features, hidden), nn.Linear(hidden, 3)),
    ),
}


# ---- at sizes where raysim chooses it ----------------------------------------------------------------------------


def wide(inputs="dense", **changes):
    local = rs.Local(SGD(0.05, momentum=0.5), epochs=2, batch_size=6)
    background = {"dense": None, "sparse": -0.4}[inputs]
    return ragged(
        functools.partial(NETWORKS["ReLU"], 400, 56), local, 400, background, **({"rounds": 3} | changes)
    )
