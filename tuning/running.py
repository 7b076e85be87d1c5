"""Runs open sweeps to their end: one, or the variants of one side by side."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Sequence

from raysim.runtime.processes import Hardware

from . import in_process
from .results.progress import log_runs
from .sweep_work import OpenSweep, device_of_runs, hardware_of, is_released, special_cases_first


def run_sweeps(sweeps: Sequence[OpenSweep]) -> None:
    """Run what remains of sweeps. Those with the same placement share their hardware and their processes.

    Raises:
        ConfigError: no run measures a sweep's metric.
        KeyboardInterrupt: on Ctrl-C.
    """
    for sweep in sweeps:
        if not sweep.runs:
            in_process.try_metric(sweep.definition)
    for group in _alike(sweeps):
        with contextlib.ExitStack() as stack:
            for sweep in group:
                stack.enter_context(sweep.watch)
            hardware = hardware_of(group)
            # Loggers hold one sweep at a time.
            is_logged = any(sweep.definition.base.loggers for sweep in group)
            for together in [[sweep] for sweep in special_cases_first(group)] if is_logged else [group]:
                _run(together, hardware)


def _alike(sweeps: Sequence[OpenSweep]) -> list[list[OpenSweep]]:
    groups: dict[object, list[OpenSweep]] = {}
    for sweep in sweeps:
        groups.setdefault((sweep.definition.base.placement, sweep.definition.how), []).append(sweep)
    return list(groups.values())


def _run(sweeps: list[OpenSweep], hardware: Hardware) -> None:
    with contextlib.ExitStack() as stack:
        for sweep in sweeps:
            definition = sweep.definition
            sweep.device = "" if is_released(sweep.runs) else device_of_runs(definition, hardware)
            sweep.keep = stack.enter_context(log_runs(sweep.watch, sweep.place, sweep.store))
            cautions = (*definition.without_effect(hardware.share > 0), *definition.cautions())
            for text in filter(None, (*cautions, definition.substitution())):
                sweep.watch.warn(text)
        first = sweeps[0].definition
        # Ray Tune would start again for every variant and stage, with too few trials for the GPUs.
        is_single = len(sweeps) == 1 and first.search is None
        if first.how == "tune" or (hardware.share and first.block.how == "auto" and is_single):
            for sweep in special_cases_first(sweeps):
                _run_in_tune(sweep, hardware)
        else:
            in_process.run(sweeps, hardware)


def _run_in_tune(sweep: OpenSweep, hardware: Hardware) -> None:
    from .tune import runner  # imports Ray

    definition = sweep.definition
    for point, seed in itertools.product(
        definition.known_points(), definition.seeds[: definition.block.seeds]
    ):
        definition.length_of(point, seed)  # once, and not in every process
    while True:
        runner.run(
            sweep.definition, sweep.folder.path, sweep.runs, sweep.keep, sweep.watch, sweep.digest(), hardware
        )
        if not sweep.add_stage():
            return
