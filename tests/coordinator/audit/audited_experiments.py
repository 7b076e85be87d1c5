"""Small experiments for tests of the audit."""

import torch
from torch import nn

import raysim as rs
from tests.support.plain import X, data, made

SHARES = [range(22), range(22, 41), range(41, 60)]  # the last batches have 6, 3 and 3 examples
SGD = {"lr": 0.1, "momentum": 0.9, "weight_decay": 0.05}


def experiment(build, form="auto", x=X, optimizer=None, **fields):
    fields = {
        "data": data(x),
        "partition": rs.partitions.Explicit([list(share) for share in SHARES]),
        "model": rs.models.Custom(made(build)),
        "local": rs.Local(optimizer or rs.optimizers.SGD(**SGD), epochs=1, batch_size=8, shuffle=False),
        "rounds": 2,
        "execution": rs.Execution(form=form),
    } | fields
    return rs.Simulation(**fields)


def assert_weights(result, expected, atol=2e-6):
    for name, t in result.weights().items():
        if t.is_floating_point() and name in expected:
            torch.testing.assert_close(
                t, expected[name], rtol=1e-4, atol=atol, msg=lambda m, n=name: f"{n}: {m}"
            )


def perceptron(change=lambda net: None):
    net = nn.Sequential(nn.Linear(6, 5), nn.Tanh(), nn.Linear(5, 3))
    change(net)
    return net
