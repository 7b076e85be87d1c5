"""Experiments for tests of the time that messages take."""

import numpy as np

import raysim as rs

DEAD = [5, 0, 8, 2]


def experiment(rule=None, devices=None, sign=None, **changes):
    rng = np.random.default_rng(0)
    x = rng.uniform(0.5, 1.0, (4, 6, 10)).astype(np.float32)
    for client, dead in enumerate(DEAD):
        x[client, :, 10 - dead :] = 0
    x = x.reshape(24, 10)
    data = rs.data.Arrays(
        x_train=x,
        y_train=x.sum(1, keepdims=True),
        x_test=x,
        y_test=x.sum(1, keepdims=True),
        groups=np.arange(24) // 6,
    )
    fields = {
        "data": data,
        "partition": rs.partitions.ByGroup(),
        "model": rs.models.Linear(bias=False),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.01), steps=1),
        "uplink": (sign or rs.compressors.Sign(scale="none"),),
        "devices": devices or rs.Devices(step_seconds=1e-9, up=10),
        "rounds": 3,
    }
    return rs.Simulation(**(fields | ({"rule": rule} if rule else {}) | changes))
