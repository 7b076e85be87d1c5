"""One measurement in a process of its own: ``raysim bench one mlp --actors 2`` prints a JSON line."""

from __future__ import annotations

import argparse
import json
from dataclasses import replace
from typing import Any

import torch

from raysim._actors.cluster import placement_groups
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._report.events import Event, RoundDone
from raysim._tools.bench import machine_flops, paired_timing, pytorch_baseline
from raysim._tools.bench.timing_helpers import Stopwatch, memory
from raysim._tools.bench.typical_networks import NETWORKS
from raysim._tools.bench.workloads import WORKLOADS, simulation

WARM = 3


def measure(
    name: str,
    actors: int,
    form: str = "auto",
    block: int | None = None,
    rounds: int | None = None,
    threads: int = 1,
) -> dict[str, Any]:
    """Measure a workload: client updates per second, milliseconds per round, memory and start-up time."""
    w = {**WORKLOADS, **NETWORKS}[name]
    w = replace(w, rounds=rounds or w.rounds)
    stopwatch = Stopwatch()
    marks: list[tuple[int, float]] = []
    megabytes = [0.0]

    def watch(event: Event) -> None:  # called between rounds, and not counted in their seconds
        if isinstance(event, RoundDone):
            marks.append((event.client_updates, event.seconds))
            if len(marks) in (WARM, WARM + w.rounds):
                megabytes.append(memory().total / 2**20)

    sim = simulation(w, actors, form, block, WARM)
    sim = sim.replaced(placement=replace(sim.placement, threads=threads))
    if actors:
        placement_groups.connect(sim.placement)
    outcome = drive_run(sim, log=EventLog(watch))
    total = stopwatch.seconds()
    u0, s0 = marks[WARM - 1]
    u1, s1 = marks[-1]
    return {
        "workload": name, "actors": actors, "threads": threads, "form": outcome.backend, "block": outcome.block,
        "updates_per_s": (u1 - u0) / (s1 - s0), "round_ms": 1000 * (s1 - s0) / w.rounds,
        "peak_mb": max(megabytes), "startup_s": total - s1, "loss": outcome.rows[-1]["loss"],
    }  # fmt: skip


def main(arguments: list[str] | None = None) -> None:
    """Print one measurement as JSON."""
    parser = argparse.ArgumentParser("raysim bench one", description=__doc__)
    parser.add_argument("workload", choices=[*WORKLOADS, *NETWORKS, "reference", "pair", "sgemm"])
    parser.add_argument("--of", default="mlp", help="workload or network of the reference loop")
    parser.add_argument(
        "--beside", choices=WORKLOADS, help="run in turn with this workload, and compare the rates"
    )
    parser.add_argument("--actors", type=int, default=0)
    parser.add_argument("--backend", "--form", dest="form", default="auto")
    parser.add_argument("--block", type=int)
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--threads", type=int, default=1)
    args = parser.parse_args(arguments)
    torch.set_num_threads(1)
    if args.beside:
        others = (args.actors, args.form, args.block, args.threads)
        if args.workload not in WORKLOADS or others != (0, "auto", None, 1):
            parser.error(
                "use --beside with two workloads, and no other option than --rounds for the number of turns"
            )
        print(json.dumps(paired_timing.time_two_workloads(args.workload, args.beside, args.rounds or 300)))  # noqa: T201
    elif args.workload == "sgemm":
        print(json.dumps({"gflops": machine_flops.sgemm(args.threads)}))  # noqa: T201
    elif args.workload == "reference":
        w = {**WORKLOADS, **NETWORKS}[args.of]
        rate = pytorch_baseline.baseline_updates_per_second(w, args.rounds or max(2, w.rounds // 5))
        print(json.dumps({"updates_per_s": rate, "flops": machine_flops.flops(w)}))  # noqa: T201
    elif args.workload == "pair":
        changes = {"rounds": args.rounds} if args.rounds else {}
        found = paired_timing.pair(args.of, args.form, **changes)
        w = (WORKLOADS | NETWORKS)[args.of]
        if len(w.shape) == 3:  # images; torch does not count the operations of recurrent layers
            found["of_sgemm"] = (
                found["updates_per_s"] * machine_flops.flops(w) / (1e9 * machine_flops.sgemm(1))
            )
        print(json.dumps(found))  # noqa: T201
    else:
        found = measure(args.workload, args.actors, args.form, args.block, args.rounds, args.threads)
        print(json.dumps(found))  # noqa: T201


if __name__ == "__main__":
    main()
