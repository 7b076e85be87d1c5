"""Time and memory up to the end of the first round, for tiny and for large data.

    python -m tests.benchmarks.startup

Each case runs in a new process, with a small MLP and 100 clients. With 0.10.0 on two cores of an AMD EPYC:

    data                                            in process   2 actors
    none: Ray's start, if any, and torch's imports       0.7 s      3.9 s
    Digits                                               1.2 s      6.5 s
    500,000 rows of CSV                                  2.0 s      6.4 s
    1,000,000 rows of Parquet                            2.3 s
"""

from __future__ import annotations

import argparse
import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pandas as pd

from raysim._core import streams
from raysim._tools.bench.timing_helpers import run_python

TINY = {
    "data": "Digits",
    "partition": {"name": "Dirichlet", "clients": 100, "alpha": 1.0},
    "model": "MLP",
    "local": {"optimizer": {"name": "SGD", "lr": 0.1}, "steps": 2, "batch_size": 8},
    "cohort": 20,
    "rounds": 1,
}
REPORT = "print('{}', flush=True)"
"""An empty result, at which the measurement ends."""
RUN = f"""
import sys, raysim
from raysim._report.events import RoundDone
raysim.Simulation.from_yaml(sys.argv[1]).run(on_event=lambda event: isinstance(event, RoundDone) and {REPORT})
"""
BARE_RAY = f"""
import ray, torch
from raysim._actors.cluster import start_local_ray
start_local_ray.start()
class Actor:
    def load(self):
        import torch
actors = [ray.remote(num_cpus=0)(Actor).remote() for _ in range(3)]
ray.get([actor.load.remote() for actor in actors])
{REPORT}
"""


def measure(program: str, experiment: dict[str, Any], folder: Path) -> tuple[float, float]:
    """Return seconds from the start of a process until it reports, and its peak memory until then in MB (Linux)."""
    command = ["-c", program, json.dumps(experiment)]
    variables = {"RAYSIM_DATA_CACHE": str(folder / "cache")}
    measured = run_python(command, variables=variables, folder=folder, with_memory=True)
    measured.result()  # raises if it failed
    return measured.seconds, measured.peak.total / 2**20


def on_disk(folder: Path, rows: int, classes: int) -> dict[str, Any]:
    """Write Parquet files with four columns of numbers, and return the tiny experiment on them."""
    data: dict[str, Any] = {"name": "OnDisk", "x": list("abcd"), "y": "y", "classes": classes}
    for part, number in (("train", rows), ("test", 1000)):
        file = folder / f"{part}-{rows}-{classes}.parquet"
        table = pd.DataFrame(
            {name: streams.uniform(streams.key(part, name), number).numpy() for name in "abcd"}
        )
        table.assign(y=streams.integers(streams.key(part), classes, number).numpy()).to_parquet(file)
        data |= {f"x_{part}": str(file), f"y_{part}": str(file)}
    return TINY | {"data": data}


def write_csv_experiment(folder: Path, rows: int) -> dict[str, Any]:
    """Write a CSV file with ten columns of numbers, and return the tiny experiment on it."""
    table = pd.DataFrame(streams.uniform(streams.key("table"), rows, 10).numpy(), columns=list("abcdefghij"))
    table.assign(y=streams.integers(streams.key("labels"), 10, rows).numpy()).to_csv(
        folder / "t.csv", index=False
    )
    return TINY | {"data": {"name": "Table", "path": str(folder / "t.csv"), "y": "y"}}


def cases(folder: Path, rows: int = 100_000) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the name, program and experiment of each measurement."""
    yield "import torch alone", f"import torch; {REPORT}", {}
    yield "torch, Ray and three actors that import torch", BARE_RAY, {}
    yield "digits, in process", RUN, TINY
    yield "digits, 2 actors", RUN, TINY | {"placement": {"actors": 2}}
    table = write_csv_experiment(folder, 5 * rows)
    yield f"{5 * rows:,} rows of CSV, in process", RUN, table
    yield f"{5 * rows:,} rows of CSV, 2 actors", RUN, table | {"placement": {"actors": 2}}
    for size, classes in ((rows, 10), (10 * rows, 10), (rows, 1000), (rows, 10_000)):
        yield f"{size:,} rows of Parquet, {classes:,} classes", RUN, on_disk(folder, size, classes)


def main(arguments: list[str] | None = None) -> None:
    """Print a table."""
    argparse.ArgumentParser(description=__doc__).parse_args(arguments)
    print("| experiment | seconds | peak MB of all processes |\n| --- | ---: | ---: |")
    with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
        for name, program, experiment in cases(Path(folder)):
            seconds, memory = measure(program, experiment, Path(folder))
            print(f"| {name} | {seconds:.1f} | {memory:,.0f} |")


if __name__ == "__main__":
    main()
