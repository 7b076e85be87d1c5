"""Small experiments for tests that repeat a stored run."""

import raysim as rs

ROUNDS = 6


def experiment(project, **changes):
    module = project.module
    fields = {
        "data": module.load,
        "partition": rs.partitions.IID(2),
        "model": module.network,
        "local": rs.Local(train=module.train, batch_size=64),
        "evaluation": rs.Evaluation(
            metrics=[rs.metrics.OwnMetric(module.margin, better="max", name="margin")]
        ),
        "rounds": ROUNDS,
    }
    return rs.Simulation(**fields | changes)


def at_end(table):
    return table.query(f"round == {ROUNDS}")["loss"].tolist()
