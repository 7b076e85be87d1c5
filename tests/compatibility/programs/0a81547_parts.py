"""Every part of the second release's page on parts, by its name in a file; and a hook."""

from pathlib import Path

import raysim as rs

CHANGES = {
    "as it is": [],
    "loss": ["loss=my_parts:confident"],
    "metric": ["evaluation={metrics: {name: my_parts:top2, better: max}}"],
    "objective": ["local.objective={name: my_parts:Worse, size: 0.05}"],
    "optimizer": ["local.optimizer={name: my_parts:SignDescent, lr: 0.01}"],
    "schedule": ["local.optimizer.lr={name: my_parts:Halving, first: 0.1}"],
    "rule": ["rule={name: my_parts:Damped, share: 0.7}"],
    "topology": ["rule={name: Gossip, topology: my_parts:Next}"],
    "aggregator": ["rule={name: Robust, aggregator: my_parts:WithoutExtremes}"],
    "attack": ["uplink={name: my_parts:Silence, hostile: 0.2}"],
    "privacy": ["uplink={name: my_parts:Bounded, limit: 0.01}"],
    "compressor": ["uplink=my_parts:Half"],
    "speeds": ["devices={step_seconds: 0.1, speed: my_parts:SomeSlow}"],
    "hours": ["devices={step_seconds: 0.1, availability: my_parts:OfficeHours}"],
    "waiting": ["devices={step_seconds: 0.1, speed: my_parts:SomeSlow}", "waiting=my_parts:FasterHalf"],
    "probe": ["probes=my_parts:Length"],
}
heard = []


def tell(event):
    if isinstance(event, rs.events.Evaluated):
        heard.append(event.numbers["loss"])


numbers = {}
for name, changes in CHANGES.items():
    result = rs.run(Path(__file__).with_suffix(".yaml"), None, overrides=changes, on_event=tell)
    numbers[name] = float(result.metrics["loss"].iloc[-1])
    assert heard[-1] == numbers[name]
