"""Predict an experiment on 1 to 1,000 GPUs with a thousand to ten million clients: ``raysim bench scaling``.

Earlier releases offered this command. Its times say something about GPUs only if it runs on one, or with a known
``--speed``. For your own experiment, use ``raysim plan``.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from raysim._experiment.simulation import Simulation
from raysim._report.column_formatting import duration, format_data_size
from raysim._tools.planning.machine_specs import ClusterSpec, instance
from raysim._tools.planning.measure_rounds import Calibration, calibrate
from raysim._tools.planning.predicting import Forecast, predict_run

EXPERIMENT = """
data: Digits
partition: {name: IID, clients: 359}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 10, batch_size: 4}
rule: Averaging
rounds: 100
evaluate_every: 10
"""
CLIENTS = (10**3, 10**4, 10**5, 10**6, 10**7)
GPUS = (1, 10, 100, 1000)
WORKER, HEAD = "g6.xlarge", "m7i.xlarge"  # as in cluster/aws.yaml: one L4 a node


def table(simulation: Simulation, facts: Calibration, speed: float) -> str:
    """Write a Markdown table with a row for each number of clients and a column for each number of GPUs.

    Args:
        simulation: the experiment.
        facts: its calibration.
        speed: how many times faster a GPU is than what was measured.
    """
    worker = instance(WORKER)
    head = instance(HEAD)
    assert worker is not None
    clusters = [ClusterSpec(worker, head, gpus) for gpus in GPUS]
    lines = ["| clients | " + " | ".join(f"{gpus:,} GPU{'s' * (gpus > 1)}" for gpus in GPUS) + " |"]
    lines.append("| ---: |" + " --- |" * len(GPUS))
    for clients in CLIENTS:
        found = [
            predict_run(simulation, facts, c, clients=clients, speed=speed, per_node=1) for c in clusters
        ]
        lines.append(f"| {clients:,} | " + " | ".join(map(_format_forecast_cell, found)) + " |")
    return "\n".join(lines)


def _format_forecast_cell(p: Forecast) -> str:
    full = "**does not fit**, " if p.full else ""
    idle = f", {p.idle:,} idle" if p.idle else ""
    memory = format_data_size(8 * p.memory.gpu_bytes)
    return f"{duration(p.round_s)}; {memory}; {full}{p.first} {p.busy[p.first]:.0%}{idle}"


def table_caption(facts: Calibration, speed: float) -> str:
    """Describe the experiment, measurements and assumptions behind the table."""
    calls = "measured there" if facts.calls.measured else "assumed"
    measured = "" if facts.device == "cuda" else " **No GPU was measured.**"
    return (
        f"**Predicted, not measured** (`raysim bench scaling`). Averaging of an MLP with "
        f"{facts.parameters:,} parameters; each client has four images of 8 × 8, takes ten steps of batch size 4 and "
        f"is in every round. Calibrated on {facts.processor} ({facts.device}): "
        f"{1e6 * facts.round.work_s / facts.cohort:.0f} µs a client update; calls to actors ({calls}) "
        f"{duration(facts.calls.call_s)} and {duration(facts.calls.actor_s)} more for each actor.{measured} One GPU is "
        f"taken to be {speed:g} times as fast. Each node is one {WORKER} (one L4), the head {HEAD}, networks as in the "
        "vendor's data sheet. A cell has the time of a round, the memory of an actor on its GPU, and what is busiest "
        "or fullest."
    )


def main(arguments: list[str] | None = None) -> None:
    """Calibrate, or read a calibration, and print the table."""
    parser = argparse.ArgumentParser("raysim bench scaling", description=__doc__)
    parser.add_argument("--calibration", type=Path, help="read it from here if it exists, else write it here")
    parser.add_argument("--no-ray", action="store_true", help="assume the cost of calls to actors")
    parser.add_argument("--speed", type=float, default=1.0, help="speed of a GPU, relative to this machine")
    options = parser.parse_args(arguments)
    simulation = Simulation.from_yaml(EXPERIMENT)
    if options.calibration and options.calibration.exists():
        facts = Calibration.read(options.calibration, simulation)
    else:
        facts = calibrate(simulation, ray=not options.no_ray)
        if options.calibration:
            facts.save(options.calibration)
    print(table_caption(facts, options.speed), table(simulation, facts, options.speed), sep="\n\n")  # noqa: T201


if __name__ == "__main__":
    main()
