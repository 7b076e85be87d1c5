"""Runs all measurements in turn and formats their tables. All but the random networks get a process each."""

from __future__ import annotations

import re
import statistics
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._tools.bench import paired_timing
from raysim._tools.bench.random_networks import draw_workload
from raysim._tools.bench.timing_helpers import ONE_THREAD, run_python
from raysim._tools.bench.typical_networks import NETWORKS
from raysim._tools.bench.workloads import WORKLOADS, Workload

Tell = Callable[[str], None]
BLOCKS = (1, 2, 4, 8, 16, 32, 64)
MOST_SEEDS = 10_000
"""In one range; they would take most of a day."""
ALONE = (
    "registered",
    "millions",
    "gossip",
    "leader",
    "topk",
    "plain",
    "search",
    "ring",
    "hundred",
    "async",
    "buffered",
    "clock",
)
"""Workloads without a hand-written loop. Compare gossip, leader and topk with ``full``, and search with ``plain``."""


def one(*arguments: object) -> dict[str, Any]:
    """Run ``raysim._tools.bench.one_measurement`` and return its result."""
    command = ["-W", "ignore", "-m", "raysim._tools.bench.one_measurement", *map(str, arguments)]
    return run_python(command, variables=ONE_THREAD).result()


def suite(names: list[str], actors: int, tell: Tell) -> Iterator[dict[str, Any]]:
    """Measure workloads: the hand-written loop, raysim in one process and with actors, and the machine's limit.

    Args:
        names: the workloads.
        actors: number of client actors; 0 measures one process only.
        tell: called with a line for each result.
    """
    for name in names:
        reference = {} if name in ALONE else one("reference", "--of", name)
        if reference:
            yield _report_result_row(name, "hand-written PyTorch loop, 1 thread", reference, tell)
        yield _report_result_row(name, "raysim, in process", one(name), tell)
        if reference and name != "null" and actors:
            yield _report_result_row(
                name, f"raysim, in process, {actors} threads", one(name, "--threads", actors), tell
            )
        for number in sorted({1, actors} if name == "full" and actors else {actors} - {0}):
            yield _report_result_row(
                name, f"raysim, {number} actor{'s' * (number > 1)}", one(name, "--actors", number), tell
            )
        if reference and name != "null":
            for threads in (1, actors) if actors else (1,):
                rate = one("sgemm", "--threads", threads)["gflops"]
                limit = rate * 1e9 / reference["flops"]
                facts = {"updates_per_s": limit, "gflops": rate}
                yield _report_result_row(
                    name, f"sgemm limit, {threads} core{'s' * (threads > 1)}", facts, tell
                )


def measure_block_sizes(names: list[str], tell: Tell) -> Iterator[dict[str, Any]]:
    """Measure a range of block sizes in one process."""
    for name in names:
        for size in BLOCKS:
            yield _report_result_row(
                name, f"raysim, in process, block {size}", one(name, "--block", size), tell
            )


def networks(names: list[str], tell: Tell) -> Iterator[dict[str, Any]]:
    """Measure networks, and raysim beside the hand-written loop for each."""
    for name in names:
        row = {**one("pair", "--of", name), "workload": name, "system": "raysim, 1 thread"}
        tell(
            f"{name}: {row['updates_per_s']:,.1f} client updates/s, {row['ratio']:.2f} times the loop by hand"
        )
        yield row


def measure_random_networks(
    seeds: list[int], tell: Tell, form: str = "auto", unusual: bool = False, graph: bool = False
) -> Iterator[dict[str, Any]]:
    """Measure drawn networks beside the hand-written loop, in this process; see ``draw_workload`` for the options."""
    workloads = [partial(draw_workload, seed, unusual=unusual, graph=graph) for seed in seeds]
    for found, seed, workload in zip(
        paired_timing.time_against_baseline(workloads, form), seeds, workloads, strict=True
    ):
        row = {**found, "seed": seed, "description": workload().description}
        tell(f"seed {seed}: {row['ratio']:.2f} times the loop by hand, as {row['form']}")
        yield row


def _report_result_row(workload: str, system: str, facts: dict[str, Any], tell: Tell) -> dict[str, Any]:
    row = {**facts, "workload": workload, "system": system}
    tell(f"{workload}: {system}: {facts['updates_per_s']:,.0f} client updates/s")
    return row


def markdown(rows: list[dict[str, Any]]) -> str:
    """Return the measurements as a Markdown table, with their share of the sgemm limit."""
    lines = [
        "| workload | system | client updates/s | of sgemm limit | µs per client | round, ms | peak MB "
        "| backend, block |"
    ]
    lines += ["| --- | --- | ---: | ---: | ---: | ---: | ---: | --- |"]
    for row in rows:
        limit = _format_sgemm_share(rows, row)
        lines.append(
            f"| {row['workload']} | {row['system']} | {row['updates_per_s']:,.0f} | {limit} | "
            f"{1e6 / row['updates_per_s']:.1f} | {_format_cell(row, 'round_ms', '.1f')} | "
            f"{_format_cell(row, 'peak_mb', ',.0f')} | "
            + (f"{row['form']}, {row['block']} |" if "form" in row else "|")
        )
    return "\n".join(lines)


def table_of_networks(rows: list[dict[str, Any]]) -> str:
    """Return the measurements of networks as a Markdown table, with the geometric mean of the ratios."""
    lines = [
        "| network | loop by hand | raysim | ratio | backend | of sgemm limit |",
        "| --- | ---: | ---: | ---: | --- | ---: |",
    ]
    share = lambda row: f"{100 * row['of_sgemm']:.0f} %" if "of_sgemm" in row else ""
    lines += [
        f"| {row['workload']} | {row['by_hand_per_s']:,.1f} | {row['updates_per_s']:,.1f} | {row['ratio']:.2f} | "
        f"{row['form']} | {share(row)} |"
        for row in rows
    ]
    mean = statistics.geometric_mean(row["ratio"] for row in rows)
    return "\n".join([*lines, f"| geometric mean | | | {mean:.2f} | | |"])


def table_of_random_networks(rows: list[dict[str, Any]]) -> str:
    """Return the measurements of drawn networks as a Markdown table, with the lowest and the median ratio."""
    lines = ["| seed | ratio | backend | network |", "| --- | ---: | --- | --- |"]
    lines += [
        f"| {row['seed']} | {row['ratio']:.2f} | {row['form']} | {row['description']} |" for row in rows
    ]
    lowest = min(rows, key=lambda row: row["ratio"])
    median = statistics.median(row["ratio"] for row in rows)
    lines += [f"| lowest | {lowest['ratio']:.2f} | {lowest['form']} | seed {lowest['seed']} |"]
    return "\n".join([*lines, f"| median | {median:.2f} | | |"])


def _format_sgemm_share(rows: list[dict[str, Any]], row: dict[str, Any]) -> str:
    """The share of the sgemm rate on as many cores as the system used."""
    cores = max(1, row.get("actors", 1), row.get("threads", 1))
    name = f"sgemm limit, {cores} core{'s' * (cores > 1)}"
    limits = [r["updates_per_s"] for r in rows if (r["workload"], r["system"]) == (row["workload"], name)]
    return f"{row['updates_per_s'] / limits[0]:.0%}" if limits else ""


def _format_cell(row: dict[str, Any], key: str, form: str) -> str:
    return format(row[key], form) if row.get(key) else ""


def workload_names(names: list[str]) -> list[str]:
    """Return the given workloads, or all if there are none.

    Raises:
        ConfigError: there is no workload of that name.
    """
    return _require_known(names, WORKLOADS)


def resolve_network_names(names: list[str]) -> list[str]:
    """Return the given networks, or all if there are none; ``cnn`` and other workloads count too.

    Raises:
        ConfigError: there is no network of that name.
    """
    _require_known(names, {**NETWORKS, **WORKLOADS})
    return names or list(NETWORKS)


def parse_seed_ranges(words: list[str]) -> list[int]:
    """Return the seeds that words such as ``7`` and ``100-139`` stand for; 0 to 39 if there are none.

    Raises:
        ConfigError: a word is neither a seed nor a range of seeds.
    """
    seeds: list[int] = []
    for word in words or ["0-39"]:
        found = re.fullmatch(r"([0-9]{1,18})(?:-([0-9]{1,18}))?", word)
        more = range(int(found[1]), int(found[2] or found[1]) + 1) if found else ()
        if not 0 < len(more) <= MOST_SEEDS:
            raise ConfigError(
                f"{word!r} is neither a seed nor a range of up to {MOST_SEEDS:,} seeds, such as 7 or 100-139."
            )
        seeds += more
    return seeds


def _require_known(names: list[str], among: Mapping[str, Workload]) -> list[str]:
    wrong = [n for n in names if n not in among]
    if wrong:
        raise ConfigError(f"There is no workload {wrong[0]!r}. Known: {', '.join(among)}.")
    return names or list(among)
