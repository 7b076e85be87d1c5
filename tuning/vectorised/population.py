"""Trains a population, a group of experiments that differ only in numbers, as one vectorised batch in this process.

T trials of C clients each are T C rows; their learning rates and momenta become columns. A small experiment is
dominated by call overhead, which is the same for T C rows as for C. Each trial keeps its own rule and server; only the
work of its clients is stacked. Results are those of separate runs, up to rounding.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import replace

from raysim._clients.backend_choice import (
    has_wide_convolutions,
    is_worth_vectorising_on_cpu,
    median_batch_size,
)
from raysim._clients.backends import BACKENDS
from raysim._clients.backends.block_size import max_block_size
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.hardware.gpu_memory import empty_cache_on_exit
from raysim._clients.hardware.memory_estimate import STACKED as MEMORY
from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
from raysim._coordinator.prepare import PreparedExperiment, prepare
from raysim._core.optimizer_calls import state_size_per_client
from raysim._experiment.result import Result
from raysim._experiment.simulation import Simulation

from .compare_with_single_runs import require_match_with_single_runs
from .eligibility import stackable
from .lockstep import LockstepTrials
from .merge_hyperparameters import NotStackable
from .vectorise_user_rules import count_client_state_rows

ALONE = 1 << 26  # bytes of a trial; see ``require_gain``

TRIAL_MODELS = 8
"""Rows allowed for a trial's server and its step, as with Adam. Another number would change stacks, and so rounding."""

Progress = Callable[[float], object]
"""Is called with the share of some work that is done, from 0 to 1."""


def make_subtask_progress(
    watch: Callable[[float], object] | None, first: int, number: int, total: int
) -> Callable[[float], object]:
    """Return a function that maps the progress of some experiments to overall progress."""
    return lambda share: watch and watch((first + share * number) / total)


def _may_gain_from_stack(prepared: PreparedExperiment) -> bool:
    """Return whether trials should be stacked, although one of them alone would train in a loop."""
    sim, network = prepared.simulation, prepared.network
    if prepared.device == "cpu":
        return is_worth_vectorising_on_cpu(network, median_batch_size(prepared.shards, sim.local))
    is_open = sim.placement.gpu_backend in ("timed", "untimed")  # a job's timing has stacked its trials
    return is_open and prepared.block == 1 and not (network.loss.of_batch or has_wide_convolutions(network))


class Population:
    """Trials that train as one stack.

    Args:
        simulations: experiments that differ only in numbers.
        memory: maximum bytes of rows to keep; trials that need more train as several stacks.
        divisible: train as ``splittable_stacks.py`` says.

    Raises:
        NotStackable: they differ in something else.
    """

    def __init__(
        self, simulations: Sequence[Simulation], memory: int = MEMORY, divisible: bool = False
    ) -> None:
        reason = stackable(simulations)
        if reason:
            raise NotStackable(reason)
        self.simulations = list(simulations)
        self.memory = memory
        self._divisible = divisible
        self._planned: RoundPlan | None = None

    @use_torch_defaults()
    @empty_cache_on_exit()
    def run(self, watch: Callable[[float], object] | None = None) -> list[Result]:
        """Run all trials to their end.

        Args:
            watch: called after each round with the share of all rounds that are done.

        Returns:
            Their results, in order. The metric ``seconds`` is each trial's even share of the stack's time.

        Raises:
            NotStackable: a client function cannot be run on a stack.
        """
        results: list[Result] = []
        number = len(self.simulations)
        with threads(self.simulations[0].placement.threads):
            while len(results) < number:
                stack = self.begin(len(results))
                stack.advance(
                    self.simulations[0].rounds,
                    make_subtask_progress(watch, len(results), len(stack.trials), number),
                )
                results += [trial.result() for trial in stack.trials]
                stack.release()
        return results

    @use_torch_defaults()
    def begin(self, first: int) -> LockstepTrials:
        """Return the stack of as many trials from this one on as fit into memory."""
        simulations = self.simulations[first : first + self._most()]
        return LockstepTrials(self.prepared, simulations, self._rows_per_block(), self._plan, self._divisible)

    @functools.cached_property
    def prepared(self) -> PreparedExperiment:
        """The first experiment, prepared in a backend that stacks."""
        sim = self.simulations[0]
        prepared = prepare(sim, try_rule=why_rule_may_fail_on_gpu)
        prepared.require_step()
        # The clients of a single run may be too few for a stack, but here those of all trials share it.
        chosen = prepared.backend == "loop" and sim.execution.form == "auto"
        if chosen and _may_gain_from_stack(prepared):
            stacked = prepare(sim.replaced({"execution.form": "stacked"}), try_rule=why_rule_may_fail_on_gpu)
            prepared = replace(
                stacked, block=prepared.block
            )  # a guarded rule gets the blocks of a single run
        if not BACKENDS[prepared.backend].stacks:
            raise NotStackable(
                f"its network trains one client after the other (execution.backend is {prepared.backend})"
            )
        require_match_with_single_runs(self.simulations, prepared.device)
        return prepared

    def _optimizer_state_size(self) -> int:
        """Return the size of a row's optimiser state, in the trial where it is largest."""
        x_P = self.prepared.network.initial()
        return max(
            state_size_per_client(self.prepared.with_simulation(s).local.optimizer, x_P)
            for s in self.simulations
        )

    def _trial_bytes(self, simulation: Simulation) -> float:
        """Return the memory that a trial adds to a stack. The data and the block in training are shared."""
        prepared = self.prepared.with_simulation(simulation)
        sizes = prepared.sizes
        unused = simulation.rule.kept_rows - count_client_state_rows(simulation.rule)
        kept = prepared.shards.number * (sizes.kept_client + sizes.maybe_kept - unused * sizes.model)
        gathered = prepared.cohort if simulation.rule.gathers else 0
        return kept + (gathered + TRIAL_MODELS) * sizes.model

    @use_torch_defaults()
    def require_gain(self) -> None:
        """Refuse trials that gain nothing from a stack: compiled loops train them row by row, and they keep many."""
        first = self.simulations[0]
        with threads(first.placement.threads):
            is_alone = self.prepared.backend == "fused" and self._trial_bytes(first) > ALONE
        if is_alone:
            raise NotStackable("their clients keep so much that this is as fast, and needs less memory")

    def _most(self) -> int:
        """The number of trials that fit into memory at once."""
        most = int(self.memory // max(map(self._trial_bytes, self.simulations)))
        if most < 2:
            raise NotStackable(
                f"two of them would keep more than {self.memory / 1e9:.1f} GB of rows in this process"
            )
        return most

    def _rows_per_block(self) -> int:
        """The number of rows in a block: on a GPU, as many clients as in a run, for all trials if these fit."""
        prepared = self.prepared
        row = prepared.P
        if not self._divisible:  # the largest state may be that of another trial
            row += self._optimizer_state_size()
        steps = int(self.simulations[0].local.steps_of(prepared.shards.sizes_N).max(initial=0))
        block = max_block_size(row, prepared.device, steps, prepared.backend)
        if prepared.device == "cpu":
            return block
        return max(block, min(len(self.simulations) * block, self.memory // (4 * row)))

    def _plan(self, round: int) -> RoundPlan:
        """The cohort of all trials, in one block that the stack divides itself."""
        if self._planned is None or self._planned.round != round:
            self._planned = replace(self.prepared, block=self.prepared.cohort).plan(round)
        return self._planned
