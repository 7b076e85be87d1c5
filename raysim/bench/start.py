"""Time and memory up to the end of the first round: ``python -m raysim.bench.start``, for tiny and for large data."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pandas as pd

from raysim.core import streams

TINY = {
    "data": "Digits",
    "partition": {"name": "Dirichlet", "clients": 100, "alpha": 1.0},
    "model": "MLP",
    "local": {"optimizer": {"name": "SGD", "lr": 0.1}, "steps": 2, "batch_size": 8},
    "cohort": 20,
    "rounds": 1,
}
# ru_maxrss would begin at the size of the parent process.
PEAK = "pathlib.Path('/proc/self/status').read_text().split('VmHWM:')[1].split()[0]"
REPORT = f"print('reached', time.time(), {PEAK})"
RUN = f"""
import pathlib, sys, time, raysim
from raysim.report.events import RoundDone
raysim.Simulation.from_yaml(sys.argv[1]).run(on_event=lambda event: isinstance(event, RoundDone) and {REPORT})
"""


def measure(program: str, experiment: dict[str, Any], folder: Path) -> tuple[float, float]:
    """Return seconds from the start of a process until it reports, and its peak memory until then in MB (Linux)."""
    begin, environment = time.time(), {**os.environ, "RAYSIM_DATA_CACHE": str(folder / "cache")}
    command = [sys.executable, "-c", program, json.dumps(experiment)]
    printed = subprocess.check_output(command, cwd=folder, env=environment, text=True)
    end, peak = printed.partition("reached")[2].split()[:2]
    return float(end) - begin, int(peak) / 1024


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


def in_csv(folder: Path, rows: int) -> dict[str, Any]:
    """Write a CSV file with ten columns of numbers, and return the tiny experiment on it."""
    table = pd.DataFrame(streams.uniform(streams.key("table"), rows, 10).numpy(), columns=list("abcdefghij"))
    table.assign(y=streams.integers(streams.key("labels"), 10, rows).numpy()).to_csv(
        folder / "t.csv", index=False
    )
    return TINY | {"data": {"name": "Table", "path": str(folder / "t.csv"), "y": "y"}}


def cases(folder: Path) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the name, program and experiment of each measurement."""
    yield "import torch alone", f"import pathlib, time, torch; {REPORT}", {}
    yield "digits, in process", RUN, TINY
    yield "digits, 2 actors", RUN, TINY | {"placement": {"actors": 2}}
    table = in_csv(folder, 500_000)
    yield "500,000 rows of CSV, in process", RUN, table
    yield "500,000 rows of CSV, 2 actors", RUN, table | {"placement": {"actors": 2}}
    for rows, classes in ((100_000, 10), (1_000_000, 10), (100_000, 1000), (100_000, 10_000)):
        yield f"{rows:,} rows of Parquet, {classes:,} classes", RUN, on_disk(folder, rows, classes)


def main() -> None:
    """Print a table."""
    print("| experiment | seconds | peak MB of the main process |\n| --- | ---: | ---: |")  # noqa: T201
    with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
        for name, program, experiment in cases(Path(folder)):
            seconds, memory = measure(program, experiment, Path(folder))
            print(f"| {name} | {seconds:.1f} | {memory:,.0f} |")  # noqa: T201


if __name__ == "__main__":
    main()
