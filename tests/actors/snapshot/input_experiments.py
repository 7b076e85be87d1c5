"""An experiment that reads its inputs from files."""

import raysim as rs


def experiment(data, **fields):
    local = rs.Local(rs.optimizers.SGD(lr=0.5), steps=2)
    usual = {
        "partition": rs.partitions.IID(clients=2),
        "model": rs.models.Linear(),
        "local": local,
        "rounds": 2,
    }
    return rs.Simulation(data=data, **usual | fields)
