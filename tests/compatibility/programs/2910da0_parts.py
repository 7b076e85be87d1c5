"""Every part of the third release's page on parts, by its name in a file; and that page's test against a loop."""

import runpy
from pathlib import Path

import numpy as np

import raysim as rs

SLOW = "devices={step_seconds: 0.1, speed: page_parts:SomeSlow}"
CHANGES = {
    "as it is": [],
    "rule": ["rule={name: page_parts:Damped, share: 0.7}"],
    "two things": ["rule=page_parts:Extrapolated"],
    "two gradients": ["local.optimizer={name: page_parts:Sharp, lr: 0.1}"],
    "drawn steps": ["rule=page_parts:Skipping"],
    "loss": ["loss=page_parts:confident"],
    "batch loss": ["loss={name: BatchLoss, loss: page_parts:decorrelated, measure: CrossEntropy}"],
    "metric": ["evaluation={metrics: {name: page_parts:top2, better: max}}"],
    "objective": ["local.objective={name: page_parts:Worse, size: 0.05}"],
    "optimizer": ["local.optimizer={name: page_parts:SignDescent, lr: 0.01}"],
    "schedule": ["local.optimizer.lr={name: page_parts:Halving, first: 0.1, every: 1}"],
    "topology": ["rule={name: Gossip, topology: page_parts:Next}"],
    "aggregator": ["rule={name: Robust, aggregator: page_parts:WithoutExtremes}"],
    "attack": ["uplink={name: page_parts:Silence, hostile: 0.2}"],
    "privacy": ["uplink={name: page_parts:Bounded, limit: 0.01}"],
    "compressor": ["uplink=page_parts:Half"],
    "hours": ["devices={step_seconds: 0.1, availability: page_parts:OfficeHours}"],
    "waiting": [SLOW, "waiting=page_parts:FasterHalf"],
    "probe": ["probes=page_parts:Length"],
}
numbers = {}
for name, changes in CHANGES.items():
    result = rs.run(Path(__file__).with_suffix(".yaml"), None, overrides=changes)
    numbers[name] = float(result.metrics["loss"].iloc[-1])

parts = runpy.run_path(str(Path(__file__).with_name("page_parts.py")))
parts["test_extrapolated"]()
x = np.random.default_rng(0).random((40, 1, 4, 4), np.float32)
y = (x.mean((1, 2, 3)) > 0.5).astype(np.int64)
images = rs.Simulation(
    data=rs.data.Arrays(x, y, x, y, augment=[parts["Brighter"]()]),
    partition=parts["Striped"](4),
    model=rs.models.Linear(),
    local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=4),
    rounds=2,
)
numbers["augmentation"] = float(images.run(None).metrics["loss"].iloc[-1])
