"""Decides which trials of a search of regimes run concurrently, from its configuration and never from the hardware."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from raysim._experiment.simulation import Simulation
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.idle_worker_advice import MIN_STAGES, Width

from ..search.bayesian_optimisation import STAGE
from ..vectorised.eligibility import stackable_groups
from .regimes_config import RegimesConfig

VALUES_AT_ONCE = 2
ADVISED = 6  # the largest ``at_once`` whose predictions were compared with the default


def has_enlarged_stages(block: RegimesConfig) -> bool:
    """Return whether a search proposes more trials at once than the default. Each of its runs then trains alone."""
    return (block.at_once or STAGE) > STAGE


def stage_size(block: RegimesConfig, trials: int) -> int:
    """Return how many of a value's trials are proposed at once. A single stage would never use the model."""
    return min(block.at_once or STAGE, max(STAGE, (trials + 1) // 2))


def concurrent_value_groups(block: RegimesConfig, fields: int) -> list[Sequence[float]]:
    """Return the values in the groups that are tuned side by side, starting from the results of earlier groups.

    With several fields, a search needs the results of its nearest neighbour: without them it predicts worse.
    """
    size = VALUES_AT_ONCE if has_enlarged_stages(block) and fields == 1 else 1
    later = [block.values[first : first + size] for first in range(1, len(block.values), size)]
    return [block.values[:1], *later]


def search_parallelism(block: RegimesConfig, is_on_grid: bool) -> Width | None:
    """Return the width of a variant's search, unless a larger ``at_once`` would be poor advice."""
    if is_on_grid or has_enlarged_stages(block):
        return None
    return Width("regimes", block.at_once or STAGE, block.seeds, trials=MIN_STAGES * ADVISED)


def vectorised_group_sizes(block: RegimesConfig, runs: Sequence[Simulation]) -> list[int]:
    """Return the sizes of the stacks in which some trials train on all seeds, given a run of each."""
    if has_enlarged_stages(block):
        return [1] * len(runs) * block.seeds
    return [len(group) for group, _ in stackable_groups(runs)] * block.seeds


def variant_workload(block: RegimesConfig, first_runs: Sequence[Simulation], is_on_grid: bool) -> JobWorkload:
    """Return the work of a variant for the choice of hardware, given a run at each value."""
    rates = block.steps.log_grid[2]
    size = rates if is_on_grid else stage_size(block, block.trial_count)
    stages = 1 if is_on_grid else max(1, block.trial_count // size)

    def stacks() -> Iterable[list[Simulation]]:
        for run in first_runs:
            yield from [[run] * stacked for stacked in vectorised_group_sizes(block, [run] * size)] * stages

    trials = max(rates, VALUES_AT_ONCE * (block.at_once or STAGE))
    return JobWorkload(
        first_runs[0].placement,
        stacks(),
        runs=trials * block.seeds,
        concurrent=block.concurrent,
        reused=block.seeds,
    )
