"""Measures what the runs of a job cost, alone and in stacks."""

from __future__ import annotations

import math
import tempfile
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from raysim._clients.backends import BACKENDS
from raysim._coordinator.listeners.logger_listener import open_loggers
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._jobs.run_in_own_folder import run_in_folder
from raysim._jobs.runner import Runner
from raysim._tools.planning.measure_rounds import Calibration, Clock
from raysim._tools.planning.predicting import count_evaluations, predict_in_process_seconds
from raysim._tools.tuning_modules import forecast_stages, run_stack_with_fallback, splittable_stacks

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
    experiment: Simulation, facts: Calibration, stages: Sequence[forecast_stages.Stage], clock: Clock
) -> RunCosts:
    """Time brief runs in the way that a job makes them, and scale them to the experiment's rounds.

    Args:
        experiment: without budgets, but with the rounds that these allow.
        facts: its calibration, which is all that counts if its rounds are long.
        stages: those in which it runs.
        clock: returns the time in seconds.
    """
    place = Placement(threads=facts.threads, device="cuda" if facts.device == "cuda" else "cpu")
    experiment = experiment.replaced(placement=place, loggers=())
    kinds = {stage.kind for stage in stages}
    timer = _RunTimer(experiment, facts, may_divide="adaptive" in kinds, clock=clock)
    if facts.shortened or timer.round_s + facts.evaluation_s > LONG_ROUND_S:
        return RunCosts(
            predict_in_process_seconds(experiment, facts),
            is_divisible=facts.form == "fused" and splittable_stacks.is_splittable_config(experiment),
            is_stackable=facts.form in BACKENDS and BACKENDS[facts.form].stacks,
        )
    stacked = min(MAX_STACK, max(max(stage.stacks) for stage in stages))
    with warnings.catch_warnings(), PreparationCache().active():
        warnings.simplefilter("ignore")  # they would be about runs that the user has not written
        costs = RunCosts(
            timer.predict_batch_seconds(1), is_divisible=splittable_stacks.can_split_bit_exactly([experiment])
        )
        try:
            if stacked > 1:
                costs = replace(costs, stacked=stacked, stack_s=timer.predict_batch_seconds(stacked))
        except Exception:  # after any error of a stack, a job trains its runs one by one
            costs = replace(costs, is_stackable=False)
        if "compared" in kinds:
            costs = replace(costs, folder_s=timer.time_folder_overhead())
        if any(stage.has_new_seeds for stage in stages):
            costs = replace(costs, new_seed_s=timer.time_new_seed_overhead())
    return costs


class _RunTimer:
    """Times shortened copies of an experiment; ``may_divide`` is that of ``run_vectorised_group``."""

    def __init__(self, experiment: Simulation, facts: Calibration, may_divide: bool, clock: Clock) -> None:
        self._experiment = experiment
        self._one_round = experiment.replaced(rounds=1)
        self._evaluation_s = facts.evaluation_s
        self._may_divide = may_divide
        self._clock = clock
        self.round_s = predict_in_process_seconds(self._one_round, replace(facts, evaluation_s=0.0))

    def predict_batch_seconds(self, runs: int) -> float:
        """Return the seconds of a stack of whole runs."""
        whole = self._experiment
        first_s = min(
            self._time_batched_runs(self._one_round, runs) for _ in range(2)
        )  # the first may load code
        if whole.rounds == 1:
            return first_s
        further = math.ceil(BRIEF_S / (self.round_s + self._evaluation_s / whole.evaluate_every))
        brief = whole.replaced(rounds=min(whole.rounds, 1 + further))
        scale = (whole.rounds - 1) / (brief.rounds - 1)
        missed_evaluations = count_evaluations(whole) - 2 - scale * (count_evaluations(brief) - 2)
        later_s = scale * (self._time_batched_runs(brief, runs) - first_s)
        later_s += runs * missed_evaluations * self._evaluation_s
        # The difference of two timings may be mostly noise.
        return first_s + max(later_s, self.round_s * (whole.rounds - 1) / 2)

    def time_folder_overhead(self) -> float:
        """Return the seconds that a folder adds to a run."""
        in_folder_s = min(self._time_run_in_folder() for _ in range(2))
        return max(0.0, in_folder_s - self._time_batched_runs(self._one_round, 1))

    def time_new_seed_overhead(self) -> float:
        """Return the seconds that the first run with a seed takes more than the second."""
        run = self._one_round.replaced(seed=self._experiment.seed + 1)
        first_s = self._time_batched_runs(run, 1)
        return max(0.0, first_s - self._time_batched_runs(run, 1))

    def _time_batched_runs(self, run: Simulation, runs: int) -> float:
        begin = self._clock()
        try:
            run_stack_with_fallback.run_together.run_group(
                [run] * runs, lambda _: None, may_divide=self._may_divide
            )
        except Exception:
            if runs > 1 or not self._may_divide:
                raise
            self._may_divide = False  # a job, too, repeats a failed stack of one as a single run
            return self._time_batched_runs(run, runs)
        return self._clock() - begin

    def _time_run_in_folder(self) -> float:
        with (
            tempfile.TemporaryDirectory() as folder,
            open_loggers("plan", {}, None) as loggers,
        ):
            begin = self._clock()
            run_in_folder(Runner(), self._one_round, Path(folder, "run"), loggers)
            return self._clock() - begin
