"""Advises the user on settings if a job's searches propose too few trials at once to keep its workers busy."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from raysim._clients.hardware.threads import usable_cores
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.hardware_description import Hardware

WIDEST = 12  # the largest ``at_once`` that is advised; wider searches need hardly fewer stages
MIN_STAGES = 3  # that the advice leaves to a search with a written number of trials


@dataclass(frozen=True)
class Width:
    """How many runs a search has at once.

    Args:
        block: the path of the block with its field ``at_once``.
        at_once: the trials of a stage.
        seeds: the runs of a trial.
        trials: the number of trials, if it is written.
    """

    block: str
    at_once: int
    seeds: int
    trials: float = math.inf


def advise_on_idle_workers(
    searches: Iterable[Width | None], job: JobWorkload, hardware: Hardware
) -> Iterator[str]:
    """Yield a line if more than half of the workers would be idle, and wider stages would give them work."""
    widths = [width for width in searches if width]
    if not widths or not hardware.most:  # then it is too short for workers, or cannot have any
        return
    capacity = min(_count_possible_workers(job, hardware), job.concurrent or math.inf)
    busy = sum(width.at_once * width.seeds for width in widths)
    fitting = capacity / sum(width.seeds for width in widths)
    at_once = int(min(fitting, WIDEST, *(width.trials / MIN_STAGES for width in widths)))
    if 2 * busy < capacity and at_once > widths[0].at_once:
        yield (
            f"Tuning trains about {busy} runs at once, which leaves most of the hardware idle. To end sooner, set "
            f"{widths[0].block}.at_once={at_once}. That changes which values are tried."
        )


def _count_possible_workers(job: JobWorkload, hardware: Hardware) -> float:
    """Return the workers that the job could have if it had more runs."""
    if hardware.most < job.runs or hardware.device == "cuda":
        return hardware.most
    if hardware.is_local:
        return usable_cores()
    ray = sys.modules.get("ray")
    if not (ray and ray.is_initialized()):
        return hardware.most
    from raysim._actors.cluster import capacity  # imports Ray

    return capacity.count_bundle_sets_that_fit(hardware.bundles(job.placement))
