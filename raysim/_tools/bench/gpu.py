"""How fast raysim is on a GPU, beside a good PyTorch loop: ``raysim bench gpu`` prints one table in Markdown.

By default it trains the manual's ResNet-18 on images of CIFAR-10's shape: with group and with batch normalisation, on
four actors that share the GPU, and as a sweep of eight learning rates. The other parts are smaller networks.

Every part runs in a process of its own with a time limit, so a part that fails or hangs takes one line of the table.
Without a GPU all parts run on the CPU, with small sizes, to show that they work.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch.profiler import ProfilerActivity, profile

from raysim._actors.cluster import placement_groups
from raysim._clients.hardware.hardware_fingerprint import kernels
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._report.events import STOP, Event, RoundDone
from raysim._tools.bench import gpu_cifar
from raysim._tools.bench.gpu_cifar import CUDA, DEVICE, RIVAL, share_gpu, wait
from raysim._tools.bench.pytorch_baseline import ReferenceLoop, ReferenceStack
from raysim._tools.bench.timing_helpers import Row, Stopwatch, run_python
from raysim._tools.bench.typical_networks import NETWORKS
from raysim._tools.bench.workloads import WORKLOADS, Workload, simulation

DEFAULT = {"cifar-group": 240, "cifar-batch": 240, "cifar-actors": 180, "cifar-sweep": 420}
PARTS = DEFAULT | {
    "tests": 60, "mlp": 45, "many": 45, "full": 45, "cnn": 45, "resnet18-group": 60, "lstm": 60, "gpt-lora": 60,
    "actors": 60, "compiled": 90,
}  # fmt: skip
"""Each part's time limit in seconds."""
SIZES = {"resnet18-group": (32, 40, 20), "lstm": (100, 20, 10), "gpt-lora": (64, 16, 8)}
"""Clients, examples of each and batch on a GPU, for networks that are smaller on CPUs."""
WARM, PROFILED = 2, 3
"""Rounds before the measurement, and rounds in a profile."""
SECONDS = 4.0 if CUDA else 0.2
"""How long each of the smaller networks is measured."""


def workload(name: str) -> Workload:
    """Return a workload with sizes for this device."""
    w = {**WORKLOADS, **NETWORKS}[name]
    if not CUDA:
        batch = min(w.batch, 2)
        return replace(w, clients=4, cohort=4, per_client=2 * batch, batch=batch)
    clients, per_client, batch = SIZES.get(name, (w.clients, w.per_client, w.batch))
    return replace(w, clients=clients, per_client=per_client, batch=batch, cohort=min(clients, w.cohort))


# ---- measurements, in the process of a part ------------------------------------------------------------------


def measure_pytorch_baseline(kind: type[ReferenceLoop], w: Workload) -> Row:
    """Measure a loop by hand, with PyTorch's defaults."""
    loop = kind(w, DEVICE)
    cohort = list(range(w.cohort))
    seconds = []
    while len(seconds) <= WARM or sum(seconds[WARM:]) < SECONDS:
        stopwatch = Stopwatch()
        loop.round(cohort)
        wait()
        seconds.append(stopwatch.seconds())
    return {"updates_per_s": w.cohort / statistics.median(seconds[WARM:])}


def rate(w: Workload, form: str = "auto", actors: int = 0) -> Row:
    """Measure raysim, in this process or with actors that share the GPU."""
    marks: list[float] = []
    stopwatch = Stopwatch()

    def watch(event: Event) -> object:
        if isinstance(event, RoundDone):
            wait()
            marks.append(stopwatch.seconds())
            return STOP if len(marks) > WARM + 1 and marks[-1] - marks[WARM] > SECONDS else None
        return None

    outcome = run(w, watch, form, actors)
    rounds = [b - a for a, b in zip(marks[WARM:-1], marks[WARM + 1 :], strict=True)]
    return {
        "updates_per_s": w.cohort / statistics.median(rounds),
        "form": outcome.backend,
        "block": outcome.block,
    }


def run(w: Workload, watch: Callable[[Event], object], form: str = "auto", actors: int = 0) -> Any:
    """Run a workload until ``watch`` stops it."""
    place = share_gpu(actors)
    sim = simulation(replace(w, rounds=100_000), actors, form, None, 0).replaced(placement=place)
    if actors:
        placement_groups.connect(place)
    return drive_run(sim, log=EventLog(watch))


def profile_rounds(w: Workload) -> Row:
    """Return where a round's time goes: launches, waits and copies, and the operations that take longest."""
    activities = [ProfilerActivity.CPU, *([ProfilerActivity.CUDA] if CUDA else [])]
    profiler = profile(activities=activities)
    marks = []
    stopwatch = Stopwatch()

    def watch(event: Event) -> object:
        if isinstance(event, RoundDone):
            wait()
            marks.append(stopwatch.seconds())
            if len(marks) == WARM:
                profiler.start()
                marks[-1] = stopwatch.seconds()
            elif len(marks) == WARM + PROFILED:
                profiler.stop()
                return STOP
        return None

    run(w, watch)
    return shares(profiler.key_averages(), marks[-1] - marks[WARM - 1])


def shares(events: Iterable[Any], seconds: float) -> Row:
    """Sum up a profile of ``PROFILED`` rounds; numbers and milliseconds are those of one round."""
    events = list(events)
    on_gpu = [e for e in events if e.device_type == torch.autograd.DeviceType.CUDA]
    named = lambda *parts: [e for e in events if any(part in e.key for part in parts)]
    number = lambda chosen: round(sum(e.count for e in chosen) / PROFILED)
    ms = lambda chosen, of: sum(getattr(e, of) for e in chosen) / PROFILED / 1000
    copies = [e for e in on_gpu if e.key.startswith("Memcpy")]
    waits = named("Synchronize")
    of = "self_device_time_total" if on_gpu else "self_cpu_time_total"
    longest = sorted(on_gpu or events, key=lambda e: -getattr(e, of))[:3]
    return {
        "round_ms": 1000 * seconds / PROFILED,
        "launches": number(named("LaunchKernel", "GraphLaunch")), "busy_ms": ms(on_gpu, "self_device_time_total"),
        "waits": number(waits), "waits_ms": ms(waits, "self_cpu_time_total"),
        "copies": number(copies), "copies_ms": ms(copies, "self_device_time_total"),
        "longest": {e.key[:60]: ms([e], of) for e in longest},
    }  # fmt: skip


def measurements_by_name(part: str) -> dict[str, Callable[[], Row]]:
    """Return the measurements of a part by name."""
    if part in DEFAULT:
        return gpu_cifar.list_measurements(part)
    if part == "tests":
        return {"marked gpu": run_gpu_tests}
    if part == "actors":
        return {
            f"{name}, 4 actors": lambda name=name: rate(workload(name), actors=4) for name in ("mlp", "full")
        }
    if part == "compiled":
        return {
            f"{name}, compiled": lambda name=name: rate(workload(name), "compiled") for name in ("mlp", "cnn")
        }
    w = workload(part)
    return {
        "raysim": lambda: rate(w),
        RIVAL: lambda: measure_pytorch_baseline(ReferenceLoop, w),
        "stacked by hand": lambda: measure_pytorch_baseline(ReferenceStack, w),
        "a round of raysim": lambda: profile_rounds(w),
    }


def run_gpu_tests() -> Row:
    """Run the tests that need a GPU, where the source is at hand."""
    root = Path(__file__).parents[3]
    tests = root / "tests/system/gpu/test_first.py"
    if not tests.exists():
        return {"result": "no tests here"}
    done = run_python(["-m", "pytest", "-q", "-m", "", "-p", "no:cacheprovider", str(tests)], folder=root)
    lines = [line for line in done.lines if line]
    failed = [line for line in lines if line.startswith(("FAILED", "ERROR"))]
    return {"result": " ".join([lines[-1] if lines else done.errors.strip()[-200:], *failed])}


def measure(part: str) -> None:
    """Print a JSON line for every measurement of a part."""
    torch.set_num_threads(1)
    for system, measurement in measurements_by_name(part).items():
        try:
            found = measurement()
        except Exception as error:  # the others go on
            found = {"failed": f"{type(error).__name__}: {str(error).strip().splitlines()[0][:200]}"}
        print(json.dumps({"part": part, "system": system, **found}), flush=True)  # noqa: T201


# ---- all parts -----------------------------------------------------------------------------------------------


def measure_in_subprocess(part: str, limit: float) -> list[Row]:
    """Measure a part in a process of its own, and return the rows that it finished in time."""
    stopwatch = Stopwatch()
    measured = run_python(["-W", "ignore", "-m", "raysim._tools.bench.gpu", "--alone", part], limit=limit)
    rows = measured.rows()
    if measured.exit_code is None:
        rows.append({"part": part, "system": "", "failed": f"not finished after {limit:.0f} seconds"})
    elif measured.exit_code:
        errors = measured.errors.strip().splitlines() or ["no message"]
        rows.append({"part": part, "system": "", "failed": errors[-1][:200]})
    return [{**row, "part_s": stopwatch.seconds()} for row in rows]


def markdown(rows: list[Row]) -> str:
    """Return the measurements as one table."""
    rivals = {row["part"]: row.get("updates_per_s") for row in rows if row["system"] == RIVAL}
    lines = [
        "| part | system | client updates/s | speed over the loop by hand | notes |",
        "| --- | --- | ---: | ---: | --- |",
    ]
    for row in rows:
        rate, rival = row.get("updates_per_s"), rivals.get(row["part"])
        numbers = f"{rate:,.1f}" if rate else "", f"{rate / rival:.2f}" if rate and rival else ""
        notes = _describe_row(row).replace("|", "\\|")
        lines.append(f"| {' | '.join([row['part'], row['system'], *numbers, notes])} |")
    return "\n".join(lines)


def _describe_row(row: Row) -> str:
    if "round_ms" in row:
        longest = ", ".join(f"`{name}` {ms:.1f}" for name, ms in row["longest"].items())
        return (
            f"{row['round_ms']:.1f} ms, GPU busy {row['busy_ms']:.1f} ms, {row['launches']} launches, {row['waits']} "
            f"waits ({row['waits_ms']:.1f} ms), {row['copies']} copies ({row['copies_ms']:.1f} ms); longest: {longest}"
        )
    if "form" in row:
        return f"{row['form']}, blocks of {row['block']}"
    return row.get("failed", row.get("result", ""))


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure the default parts, or those that are named."""
    parser = argparse.ArgumentParser(
        prog="raysim bench gpu", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", help=f"of {', '.join(PARTS)}; default: the first four")
    parser.add_argument("--json", type=Path, help="file for the measurements")
    parser.add_argument("--alone", help=argparse.SUPPRESS)
    args = parser.parse_args(arguments)
    if args.alone:
        measure(args.alone)
        return
    if unknown := [part for part in args.parts if part not in PARTS]:
        parser.error(f"there is no part {unknown[0]!r}: choose from {', '.join(PARTS)}")
    rows: list[Row] = []
    machine = kernels(DEVICE)
    for part in args.parts or DEFAULT:
        more = measure_in_subprocess(part, PARTS[part])
        rows += more
        for row in more:
            print(json.dumps(row), file=sys.stderr, flush=True)  # noqa: T201
        if args.json:  # after each part, so that nothing is lost
            args.json.write_text(json.dumps({"machine": machine, "rows": rows}, indent=1))
    print(", ".join(f"{name} {value}" for name, value in machine.items()) + "\n\n" + markdown(rows))  # noqa: T201


if __name__ == "__main__":
    main()
