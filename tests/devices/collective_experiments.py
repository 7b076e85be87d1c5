"""Experiments whose clients add up their messages on a ring."""

import raysim as rs
from tests.support.experiments import arrays

R, C, D = rs.rules, rs.compressors, rs.devices
S = 32 * 40  # bits of the model: 9 x 4 weights and 4 biases
RING = {"collectives": True, "step_seconds": 0.5, "up": 1000.0, "down": 1000.0, "latency": 0.01}
ADAM = rs.Local(rs.optimizers.Adam(0.01, eps=1e-3), steps=6, batch_size=5, keep_state=True)


def experiment(rule=None, workers=4, devices=None, **changes):
    fields = {
        "data": arrays(n=80, features=9, classes=4),
        "partition": rs.partitions.IID(workers),
        "model": rs.models.Linear(),
        "local": ADAM,
        "rule": rule or R.DiLoCo(),
        "devices": rs.Devices(**RING | (devices or {})),
        "rounds": 2,
    }
    return rs.Simulation(**fields | changes)
