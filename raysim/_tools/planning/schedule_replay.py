"""Predicts a job's duration by replaying its expected stages through its scheduler, on a virtual clock."""

from __future__ import annotations

import functools
import itertools
import threading
from collections.abc import Callable, Iterable
from typing import NamedTuple

from raysim._jobs.hardware_description import Hardware
from raysim._tools.planning.measure_run_costs import RunCosts
from raysim._tools.planning.virtual_clock import VirtualRunner
from raysim._tools.tuning_modules import forecast_stages


class Timeline(NamedTuple):
    """The runs of a job, its seconds, those of all its calls together, and the most calls at once."""

    runs: int
    seconds: float
    work_s: float
    peak: int


def replay_stages(
    costs: dict[forecast_stages.Stage, RunCosts], hardware: Hardware, start_s: float
) -> Timeline:
    """Return what some stages take on the processes of some hardware, each of which takes ``start_s`` to start."""
    spans: list[tuple[float, float]] = []

    def record_call(_: Callable[[], float], seconds: float) -> float:
        spans.append((runner.now(), runner.now() + seconds))
        return seconds

    runner = VirtualRunner(max(1, hardware.most), record_call, start_s)
    ended = {stage: threading.Event() for stage in costs}

    def play_stack(stage: forecast_stages.Stage, runs: int) -> None:
        cost = costs[stage]
        spreads = stage.kind == "adaptive" and cost.is_divisible and runner.count_free_workers() >= runs
        if runs > 1 and (spreads or not cost.is_stackable):
            runner.each(functools.partial(play_stack, stage), [1] * runs)
            return
        seconds = cost.seconds_of(runs)
        if hardware.share:
            seconds = max(seconds, min(seconds, runs * cost.gpu_s) / hardware.share)
        if stage.has_new_seeds:
            seconds += cost.new_seed_s
        if stage.kind == "compared":  # with an affinity, it lets trials go first
            runner.call(lambda: seconds + cost.folder_s, affinity=stage)
        else:
            runner.call(lambda: seconds)

    def play_stage(stage: forecast_stages.Stage) -> None:
        for earlier in stage.after:
            runner.wait_for(ended[earlier])
        if stage.proposing_s:
            runner.call(lambda: stage.proposing_s)
        runner.each(functools.partial(play_stack, stage), stage.group_sizes_on(hardware))
        ended[stage].set()

    with runner.active():
        runner.each(play_stage, sorted(costs, key=lambda stage: stage.depth))
    return Timeline(
        runs=sum(sum(stage.stacks) for stage in costs),
        seconds=runner.now(),
        work_s=sum(end - begin for begin, end in spans),
        peak=_peak_concurrency(spans),
    )


def _peak_concurrency(spans: Iterable[tuple[float, float]]) -> int:
    changes = sorted(change for begin, end in spans for change in ((begin, 1), (end, -1)))
    return max(itertools.accumulate(step for _, step in changes))
