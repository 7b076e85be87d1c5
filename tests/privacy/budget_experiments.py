"""Private experiments that end at a budget."""

import raysim as rs
from tests.privacy.unrelated_data import data

P, R = rs.privacy, rs.rules
BUDGET = 20.0
PATIENCE = [rs.Stop(patience=9)]


def experiment(column="epsilon", before=(), mechanism=None, **fields):
    clients = column == "epsilon"
    privacy = None if clients else P.DPSGD(1.0, epsilon=BUDGET)
    usual = {
        "data": data(0),
        "model": rs.models.Linear(),
        "local": rs.Local(rs.optimizers.SGD(0.1), steps=1, privacy=privacy),
        "rule": R.Averaging(weighting="uniform"),
        "uplink": [*before, P.GaussianMechanism(epsilon=BUDGET, **mechanism or {})] if clients else [],
        "rounds": 3,
    }
    return rs.Simulation(**usual | fields)
