"""Measures what the runs of a job cost, alone and in stacks."""

from __future__ import annotations

import contextlib
import math
import tempfile
import warnings
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from raysim.core.placement import Placement
from raysim.planning.measuring import Calibration, Clock
from raysim.planning.predicting import count_evaluations, in_one_process
from raysim.planning.unlimited import without_budgets
from raysim.runtime.preparation.reuse import Reuse
from raysim.simulation import Simulation
from raysim.tuning import divisible, merging, stack_runs

BRIEF_S = 0.3  # of rounds, for each measurement
LONG_ROUND_S = 0.5  # from here on a stack gains little, and the start of a run does not matter
MAX_STACK = 8  # a larger stack is taken to cost as much for each run


@dataclass(frozen=True)
class RunCosts:
    """The seconds that an experiment takes in a process which has run it before.

    Args:
        single_s: of one run.
        stacked: the runs in the stack that was measured; 1 if none was.
        stack_s: of that stack.
        new_seed_s: more for preparing the data of another seed.
        folder_s: more for a run with a folder of its own.
        is_divisible: its stacks may spread over free workers.
        is_stackable: False if its stacks are refused, so that their runs train one by one.
        gpu_s: the part of a run in which a GPU computes, and so cannot serve other processes.
    """

    single_s: float
    stacked: int = 1
    stack_s: float = 0.0
    new_seed_s: float = 0.0
    folder_s: float = 0.0
    is_divisible: bool = False
    is_stackable: bool = True
    gpu_s: float = 0.0

    def seconds_of(self, runs: int) -> float:
        """Return the seconds of a stack of so many runs."""
        if self.stacked == 1:
            return runs * self.single_s
        if runs > self.stacked:
            return runs * self.stack_s / self.stacked
        return self.single_s + (runs - 1) * (self.stack_s - self.single_s) / (self.stacked - 1)


def measure_costs(
    experiment: Simulation, facts: Calibration, stacked: int, may_divide: bool, clock: Clock
) -> RunCosts:
    """Time brief runs in the way that a job makes them, and scale them to the experiment's rounds.

    Args:
        experiment: with the rounds that its budget allows.
        facts: its calibration, which is all that counts if its rounds are long.
        stacked: the runs in its largest stack.
        may_divide: as for ``run_stack``.
        clock: returns the time in seconds.
    """
    place = Placement(threads=facts.threads, device="cuda" if facts.device == "cuda" else "cpu")
    experiment = without_budgets(experiment).replaced(placement=place, loggers=())
    costs = RunCosts(in_one_process(experiment, facts), is_stackable=facts.form not in ("loop", "own"))
    round_s = (costs.single_s - count_evaluations(experiment) * facts.evaluation_s) / experiment.rounds
    if facts.shortened or round_s + facts.evaluation_s > LONG_ROUND_S:
        return replace(costs, is_divisible=facts.form == "fused" and divisible.may_be_divisible(experiment))
    one_round = experiment.replaced(rounds=1)
    brief_rounds = 1 + math.ceil(BRIEF_S * experiment.rounds / costs.single_s)
    brief = experiment.replaced(rounds=min(experiment.rounds, brief_rounds))

    def time_call(function: Callable[[], object]) -> float:
        begin = clock()
        function()
        return clock() - begin

    def time_stack(run: Simulation, runs: int) -> float:
        return time_call(
            lambda: stack_runs.population.run_group([run] * runs, lambda _: None, may_divide=may_divide)
        )

    def predict_stack(runs: int) -> float:
        first_s = min(time_stack(one_round, runs) for _ in range(2))  # the first may load code and data
        if brief.rounds == 1:
            return first_s
        scale = (experiment.rounds - 1) / (brief.rounds - 1)
        later_s = scale * (time_stack(brief, runs) - first_s)
        missed_evaluations = count_evaluations(experiment) - 2 - scale * (count_evaluations(brief) - 2)
        # The difference of two timings may be mostly noise.
        later_s = max(later_s, round_s * (experiment.rounds - 1) / 2)
        return first_s + later_s + runs * missed_evaluations * facts.evaluation_s

    with warnings.catch_warnings(), Reuse().active(), tempfile.TemporaryDirectory() as folder:
        warnings.simplefilter("ignore")  # they would be about runs that the user has not written
        costs = RunCosts(
            predict_stack(1), is_divisible=divisible.is_divisible([experiment]), is_stackable=False
        )
        if stacked > 1:
            with contextlib.suppress(merging.NotStackable):
                stacked = min(stacked, MAX_STACK)
                costs = replace(costs, stacked=stacked, stack_s=predict_stack(stacked), is_stackable=True)
        usual_s = time_stack(one_round, 1)
        folder_s = min(
            time_call(lambda name=name: one_round.run(Path(folder, name), progress=False).uninterrupted())
            for name in ("first", "second")
        )
        new_seed_s = time_stack(one_round.replaced(seed=experiment.seed + 1), 1)
    return replace(costs, new_seed_s=max(0.0, new_seed_s - usual_s), folder_s=max(0.0, folder_s - usual_s))
