"""Populations: experiments that differ only in numbers, trained as one stack of rows in this process.

T trials of C clients each are T C rows; their learning rates and momenta become columns. A small experiment is
dominated by call overhead, which is the same for T C rows as for C. Each trial keeps its own rule and server; only the
work of its clients is stacked. Results are those of separate runs, up to rounding.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import pandas as pd

from raysim.engine.execution import suits_a_stack, usual_batch
from raysim.engine.forms import FORMS
from raysim.engine.forms.blocks import largest_block
from raysim.engine.machine.gpu_memory import emptying_cache
from raysim.engine.machine.threads import threads
from raysim.engine.machine.torch_defaults import torch_defaults
from raysim.engine.round_plan import RoundPlan
from raysim.result import Result
from raysim.runtime.job_hardware import advice_in
from raysim.runtime.preparation.sizes import state_width
from raysim.runtime.prepare import Prepared, prepare
from raysim.simulation import Simulation

from .limits import differences, stackable, stackable_groups
from .lockstep import Lockstep
from .merging import NotStackable

MEMORY = 1 << 30  # maximum bytes of rows that a population keeps

TRIAL_MODELS = 8
"""Rows allowed for a trial's server and its step, as with Adam. Another number would change stacks, and so rounding."""

Tell = Callable[[str], object]

# ---- many experiments ------------------------------------------------------------------------------------------


def run_all(
    simulations: Sequence[Simulation],
    tell: Tell | None = None,
    watch: Callable[[float], object] | None = None,
) -> list[pd.DataFrame]:
    """Run experiments, those that differ only in numbers as one stack, and return their metrics in order.

    The last loss of a run that diverged is not a number. Different seeds form different stacks.

    Args:
        simulations: the experiments to run.
        tell: called with a message that says which experiments train together, and why others do not.
        watch: called with the share of the work that is done, from 0 to 1.
    """
    tell = tell or (lambda line: None)
    metrics: dict[int, pd.DataFrame] = {}
    for group, reason in stackable_groups(simulations):
        if reason and len(group) == 1:
            tell(f"1 experiment runs by itself: {reason}.")
        part = part_of(watch, len(metrics), len(group), len(simulations))
        metrics |= zip(group, metrics_of_group([simulations[i] for i in group], tell, part), strict=True)
    return [metrics[i] for i in range(len(simulations))]


def metrics_of_group(
    simulations: Sequence[Simulation],
    tell: Tell | None = None,
    watch: Callable[[float], object] | None = None,
) -> list[pd.DataFrame]:
    """Return the metrics of ``run_group``, or raise the first error."""
    tables = []
    for outcome in itertools.chain.from_iterable(run_group(simulations, tell, watch)):
        if isinstance(outcome, Exception):
            raise outcome
        tables.append(outcome)
    return tables


def run_group(
    simulations: Sequence[Simulation],
    tell: Tell | None = None,
    watch: Callable[[float], object] | None = None,
) -> Iterator[list[pd.DataFrame | Exception]]:
    """Run a group of ``stackable_groups`` as one stack, or one by one if that fails; arguments as for ``run_all``.

    Yields:
        The metrics or the error of each experiment, in order, in a list for those that end together.
    """
    tell, number = tell or (lambda line: None), len(simulations)
    if number > 1:
        try:
            population = Population(simulations)
            results = population.run(watch)
        except Exception as error:  # run alone, an experiment's error does not affect the others
            tell(describe_failure(number, error))
        else:
            for line in filter(None, (population.ready.unused, describe_stack(simulations))):
                tell(line)
            yield [result.metrics for result in results]
            return
    advise = lambda event: [tell(line) for line in advice_in(event)]
    for done, simulation in enumerate(simulations, 1):
        try:
            outcome = (
                simulation.replaced(loggers=())
                .run(None, progress=False, on_event=advise)
                .uninterrupted()
                .metrics
            )
        except Exception as error:
            outcome = error
        if watch:
            watch(done / number)
        yield [outcome]


def describe_stack(simulations: Sequence[Simulation]) -> str:
    """Return a line about experiments that have trained together."""
    paths = ", ".join(differences(simulations)) or "nothing"
    return f"{len(simulations)} experiments trained as one stack: they differ in {paths} alone."


def describe_failure(number: int, error: Exception) -> str:
    """Return a line about experiments whose stack has raised an error."""
    is_refusal = isinstance(error, NotStackable)
    reason = str(error) if is_refusal else f"their stack failed ({type(error).__name__}: {error})"
    return f"{number} experiments run one by one: {reason}."


def part_of(
    watch: Callable[[float], object] | None, first: int, number: int, total: int
) -> Callable[[float], object]:
    """Return a function that maps the progress of some experiments to overall progress."""
    return lambda share: watch and watch((first + share * number) / total)


# ---- a stack ---------------------------------------------------------------------------------------------------


class Population:
    """Trials that train as one stack.

    Args:
        simulations: experiments that differ only in numbers.
        memory: maximum bytes of rows to keep; trials that need more train as several stacks.

    Raises:
        NotStackable: they differ in something else.
    """

    def __init__(self, simulations: Sequence[Simulation], memory: int = MEMORY) -> None:
        reason = stackable(simulations)
        if reason:
            raise NotStackable(reason)
        self.simulations = list(simulations)
        self.memory = memory
        self._planned: RoundPlan | None = None

    @torch_defaults()
    @emptying_cache()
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
                    self.simulations[0].rounds, part_of(watch, len(results), len(stack.trials), number)
                )
                results += [trial.result() for trial in stack.trials]
                stack.release()
        return results

    @torch_defaults()
    def begin(self, first: int) -> Lockstep:
        """Return the stack of as many trials from this one on as fit into memory."""
        return Lockstep(self.ready, self.simulations[first : first + self._most()], self._block(), self._plan)

    @functools.cached_property
    def ready(self) -> Prepared:
        """The first experiment, prepared in a form that stacks."""
        sim = self.simulations[0]
        ready = prepare(sim)
        ready.require_step()
        # The clients of a single run may be too few for a stack, but here those of all trials share it.
        chosen = ready.form == "loop" and sim.execution.form == "auto"
        alone_on_gpu = ready.device != "cpu" and ready.block == 1 and not ready.network.loss.of_batch
        if chosen and (alone_on_gpu or suits_a_stack(ready.network, usual_batch(ready.shards, sim.local))):
            ready = prepare(sim.replaced(execution=replace(sim.execution, form="stacked")))
        if not FORMS[ready.form].stacks:
            raise NotStackable(
                f"its network trains one client after the other (execution.form is {ready.form})"
            )
        return ready

    def _state(self) -> int:
        """Return the size of a row's optimiser state, in the trial where it is largest."""
        x_P = self.ready.network.initial()
        return max(state_width(simulation.local.optimizer, x_P) for simulation in self.simulations)

    def _trial_bytes(self, simulation: Simulation) -> float:
        """Return the memory that a trial adds to a stack. The data and the block in training are shared."""
        ready = replace(self.ready, simulation=simulation)
        sizes = ready.sizes
        kept = ready.shards.number * (sizes.kept_client + sizes.maybe_kept)
        gathered = ready.cohort if simulation.rule.gathers else 0
        return kept + (gathered + TRIAL_MODELS) * sizes.model

    def _most(self) -> int:
        """The number of trials that fit into memory at once."""
        most = int(self.memory // max(map(self._trial_bytes, self.simulations)))
        if most < 2:
            raise NotStackable(
                f"two of them would keep more than {self.memory / 1e9:.1f} GB of rows in this process"
            )
        return most

    def _block(self) -> int:
        """The number of rows in a block: on a GPU, as many clients as in a run, for all trials if these fit."""
        ready = self.ready
        row = self.ready.P + self._state()
        steps = int(self.simulations[0].local.steps_of(ready.shards.sizes_N).max(initial=0))
        block = largest_block(row, ready.device, steps, ready.form)
        if ready.device == "cpu":
            return block
        return max(block, min(len(self.simulations) * block, self.memory // (4 * row)))

    def _plan(self, round: int) -> RoundPlan:
        """The cohort of all trials, in one block that the stack divides itself."""
        if self._planned is None or self._planned.round != round:
            self._planned = replace(self.ready, block=self.ready.cohort).plan(round)
        return self._planned
