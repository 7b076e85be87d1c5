"""The entry point of sweeps, studies, regimes and papers: chooses their hardware and runs their searches."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from raysim._coordinator.invariants.check_invariants import warn_of_broken_invariants
from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._core.placement import Placement
from raysim._jobs.event_reporting import notify
from raysim._jobs.gpu_backend_choice import choose_gpu_backends
from raysim._jobs.hardware_choice import JobWorkload, choose_hardware, shut_down_temporary_ray
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.idle_worker_advice import Width, advise_on_idle_workers
from raysim._jobs.local_runner import LocalRunner
from raysim._jobs.runner import PoolRunner, Runner

CHECKED = 32
"""How many stacks (vectorised batches of runs) of each search have their user-defined components checked."""


@dataclass(frozen=True)
class Search:
    """A part of a job that proposes runs and stores their results, such as one method of a study.

    Args:
        work: its workload, as far as it is known before it starts.
        run: the function that executes its runs through the given runner.
        is_alone: True if no other search may run concurrently, as with Ray Tune's loop.
        width: how many runs it proposes at once in a stage; None if it has no further stages.
    """

    work: JobWorkload
    run: Callable[[Runner], object]
    is_alone: bool = False
    width: Width | None = None


def run_searches(searches: Iterable[Search], on_start: Callable[[], None] | None = None) -> None:
    """Run searches to their end. Those with the same placement share their hardware, and run concurrently.

    ``on_start`` is called once it is clear that the hardware has the capacity for them.

    Raises:
        ConfigError: the cluster lacks the capacity for them.
        KeyboardInterrupt: on Ctrl-C or SIGTERM, after the runs in progress have written checkpoints.
    """
    groups: dict[Placement, list[Search]] = {}
    due = []
    for search in searches:
        stacks, first = itertools.tee(search.work.stacks)
        if search.work.runs:
            due.append(itertools.islice(first, CHECKED))
        groups.setdefault(search.work.placement, []).append(
            replace(search, work=replace(search.work, stacks=stacks))
        )
    works = [JobWorkload.merge_workloads([search.work for search in group]) for group in groups.values()]
    with treat_batch_signals_as_ctrl_c(), shut_down_temporary_ray(works):
        chosen = [choose_hardware(work) for work in works]  # any error is raised before the first run
        if on_start:
            on_start()
        warn_of_broken_invariants(stack[0] for stack in itertools.chain(*due) if stack)
        for group, work, hardware in zip(groups.values(), works, chosen, strict=True):
            runner = _create_runner(work, hardware)
            for line in advise_on_idle_workers((search.width for search in group), work, hardware):
                notify(line)
            order = Runner() if any(search.is_alone for search in group) else runner
            with runner.active(), PreparationCache(work.reused).active():
                runner.hardware = choose_gpu_backends(work, runner)
                order.each(lambda search, runner=runner: search.run(runner), group)


def _create_runner(work: JobWorkload, hardware: Hardware) -> Runner:
    if hardware.most and not hardware.is_local:
        return PoolRunner(work.placement, hardware, work.reused, work.experiments)
    return LocalRunner(work, hardware) if work.can_use_local_pool(hardware) else Runner(hardware)
