"""A study, a sweep and a probe of scaling from Python, and what they say of themselves."""

from raysim.study import Panel, Study
from tuning.plan import Plan

import raysim as rs
import tuning
from tuning.regimes import Regimes

base = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.IID(10),
    model=rs.models.Linear(),
    local=rs.Local(rs.optimizers.SGD(0.1), 2, None, 16),
    rounds=3,
)
study = Study(
    "steps",
    {"two": base, "four": base.replaced(local=rs.Local(rs.optimizers.SGD(0.1), 4, None, 16))},
    2,
    (Panel("accuracy"),),
)
table = study.run(folder=None).table()

sweep = tuning.sweep(base, {"local.optimizer.lr": [0.05, 0.2]}, folder=None, metric="loss")
assert isinstance(sweep.plan, Plan)
assert sweep.plan.block.metric == "loss"
assert sweep.best().local.optimizer.lr == 0.2

text = """
name: sizes
data: Digits
partition: {name: IID, clients: 1}
model: Linear
local: {optimizer: {name: SGD, lr: 0.2}, steps: 1}
regimes: {values: [4, 8], target: 1.5, max_rounds: 60, seeds: 1, noise: false, steps: {log_grid: [0.5, 2, 3]}}
"""
probe = Regimes.from_yaml(text).run()
found = probe.findings["sizes"]
assert probe.sizes(found) == 1
assert probe.steps_per_round(found, 4) == 1
assert (probe.cost(found, 8) == probe.iterations(found, 8)).all()

numbers = {
    "study": float(table["loss"].min()),
    "sweep": float(sweep.table()["loss"].min()),
    "iterations": float(probe.cost(found, 4)[0]),
}
