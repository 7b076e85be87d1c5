"""Populations: experiments that differ only in numbers, trained as one stack of rows in this process.

T trials of C clients each are T C rows; their step sizes and momenta become columns. A small experiment is dominated by
call overhead, which is the same for T C rows as for C. Each trial keeps its own rule and server; only the work of its
clients is stacked. Results are those of separate runs, up to rounding.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pandas as pd
import torch

from raysim.channel.exchange import Exchange
from raysim.channel.transforms import ALL_ROUNDS, Transform
from raysim.core.equality import same
from raysim.core.kinds import ModelWithKinds
from raysim.core.plugin import Plugin, Schedule, fields_of, shown
from raysim.core.server import Server
from raysim.core.traits import trait
from raysim.engine import global_generators
from raysim.engine.blocks import largest_block
from raysim.engine.execution import suits_a_stack, usual_batch
from raysim.engine.forms import FORMS
from raysim.engine.measured_sets import TEST, VALIDATION, named_sets
from raysim.engine.round_plan import RoundPlan
from raysim.engine.threads import threads
from raysim.engine.torch_defaults import torch_defaults
from raysim.network.shared_state import NeedsPlainCopies
from raysim.result import Result
from raysim.rule import Rule
from raysim.rule_fit import warn_of_unread
from raysim.runtime.actors.local_fleet import pooled
from raysim.runtime.audit.on_host import find_fault
from raysim.runtime.audit.schedule import Auditor
from raysim.runtime.evaluating import means
from raysim.runtime.prepare import Prepared, prepare
from raysim.runtime.sizes import state_width
from raysim.selection import Uniform
from raysim.simulation import Simulation
from raysim.stored.effects import Effect, fields_without

from .merging import NotStackable
from .stack import StackedHost
from .trial import Request, Trial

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
    for group, reason in grouped(simulations):
        part = part_of(watch, len(metrics), len(group), len(simulations))
        metrics |= zip(group, _run([simulations[i] for i in group], reason, tell, part), strict=True)
    return [metrics[i] for i in range(len(simulations))]


def grouped(simulations: Sequence[Simulation]) -> list[tuple[list[int], str | None]]:
    """Return groups of positions that can train as one stack, each with the reason why it joins no earlier group."""
    groups: list[list[int]] = []
    reasons: list[str | None] = []
    for i, simulation in enumerate(simulations):
        reason = None
        for group in reversed(groups):
            why = stackable([simulations[group[0]], simulation])
            if why is None:
                group.append(i)
                break
            reason = reason or why
        else:
            groups.append([i])
            reasons.append(reason)
    return list(zip(groups, reasons, strict=True))


def _run(
    simulations: list[Simulation], reason: str | None, tell: Tell, watch: Callable[[float], object]
) -> list[pd.DataFrame]:
    number = len(simulations)
    if number > 1:
        try:
            results = Population(simulations).run(watch)
        except NotStackable as error:
            reason = str(error)
        except Exception as error:
            # An error in one experiment: run separately, it does not affect the others.
            reason = f"their stack failed ({type(error).__name__}: {error})"
        else:
            paths = ", ".join(differences(simulations)) or "nothing"
            tell(f"{number} experiments trained as one stack: they differ in {paths} alone.")
            return [result.metrics for result in results]
    if reason:
        alone = f"{number} experiments run one by one" if number > 1 else "1 experiment runs by itself"
        tell(f"{alone}: {reason}.")
    tables = []
    for simulation in simulations:
        tables.append(simulation.replaced(loggers=()).run(None).uninterrupted().metrics)
        watch(len(tables) / number)
    return tables


def part_of(
    watch: Callable[[float], object] | None, first: int, number: int, total: int
) -> Callable[[float], object]:
    """Return a function that maps the progress of some experiments to overall progress."""
    return lambda share: watch and watch((first + share * number) / total)


# ---- which experiments can be stacked --------------------------------------------------------------------------


def stackable(simulations: Sequence[Simulation]) -> str | None:
    """Return the reason why experiments cannot train as one stack; None if none is known before they run."""
    first = simulations[0]
    reason = _unfit(first)
    if reason:
        return reason
    for other in simulations[1:]:
        for path in _paths(first, other):
            reason = _no_number(path, *(_at(s, path) for s in (first, other)))
            if reason:
                return reason
        if first.local.keep_state and not _begin_alike(first, other):
            return "local.optimizer: the state that clients keep begins differently"
    return None


def differences(simulations: Sequence[Simulation]) -> list[str]:
    """Return the dotted paths of fields in which experiments differ."""
    paths = [path for other in simulations[1:] for path in _paths(simulations[0], other)]
    return list(dict.fromkeys(paths))


def _unfit(simulation: Simulation) -> str | None:
    """Return the reason why an experiment cannot join any stack."""
    evaluation = simulation.evaluation
    if simulation.placement.actors:
        return f"placement.actors is {simulation.placement.actors}: a stack lives in one process"
    shared = [name for name, form in FORMS.items() if form.shared_by_trials]
    if simulation.execution.form not in ("auto", *shared):
        return f"execution.form is {simulation.execution.form}"
    if not _stacks(simulation.rule):
        return f"rule.{type(simulation.rule).__name__} is not known to work on a stack of trials"
    apart = {
        "its clients have different networks": isinstance(simulation.model, ModelWithKinds),
        "your own code trains one client after the other": simulation.local.is_own,
        "evaluation.function measures one model after the other": evaluation.function,
        "local.privacy counts the gradients of each experiment by itself": simulation.local.privacy,
        "its clients' devices take simulated time, separately for each experiment": simulation.devices,
        "evaluation measures more than loss and accuracy, or each client by itself": evaluation.test
        or evaluation.unseen
        or evaluation.metrics,
        "keep leaves layers with the clients, separately for each experiment": simulation.keep,
        "selection chooses clients separately for each experiment": type(simulation.selection) is not Uniform,
        "local.layers has settings by layer, separately for each experiment": simulation.local.layers,
        "running statistics are estimated again for each experiment": evaluation.statistics == "reestimated",
        "stop.seconds is the time that an experiment takes by itself": any(
            r.seconds for r in simulation.stop
        ),
    }
    for reason, part in apart.items():
        if part:
            return reason
    if simulation.probes:
        return f"probe {type(simulation.probes[0]).__name__} looks at one experiment at a time"
    for transform in simulation.uplink:
        if trait(transform, "active_rounds") != ALL_ROUNDS or trait(transform, "joins_cohort"):
            return f"uplink.{type(transform).__name__} changes the clients from round to round"
        if transform.watches or type(transform).told is not Transform.told:
            return f"uplink.{type(transform).__name__} receives facts about each experiment"
    return None


def _stacks(rule: Rule) -> bool:
    """Return whether the rule's own class declares that it works on a stack; a subclass must declare it again."""
    says = next(c for c in type(rule).__mro__ if "stacks" in vars(c))
    return rule.stacks and (says is type(rule) or says.__module__.partition(".")[0] != "raysim")


def _paths(a: Simulation, b: Simulation) -> Iterator[str]:
    """Paths at which two experiments differ, as deep as there are fields."""
    for name, value in fields_without(a, Effect.OUTPUT).items():
        if name not in ("local", "rule") and not same(value, getattr(b, name)):
            yield name
    yield from _below("local", a.local, b.local)
    yield from _below("rule", a.rule, b.rule)


def _below(path: str, a: object, b: object) -> Iterator[str]:
    if same(a, b):
        return
    own = fields_of(type(a)) if type(a) is type(b) and isinstance(a, Plugin) else ()
    if own and not isinstance(a, (Transform, Schedule)):
        for f in own:
            yield from _below(f"{path}.{f.name}", getattr(a, f.name), getattr(b, f.name))
    else:
        yield path


def _at(simulation: Simulation, path: str) -> object:
    value: object = simulation
    for name in path.split("."):
        value = getattr(value, name)
    return value


def _no_number(path: str, a: object, b: object) -> str | None:
    if all(isinstance(v, (float, Schedule)) for v in (a, b)) and path.startswith(
        ("local.optimizer.", "rule.")
    ):
        return None
    return f"{path} differs ({shown(a)} and {shown(b)}), and cannot differ within a stack"


def _begin_alike(a: Simulation, b: Simulation) -> bool:
    states = [s.local.optimizer.init(torch.zeros(1, 2)) for s in (a, b)]
    return all(torch.equal(states[0][name], states[1][name]) for name in states[0].keys() & states[1].keys())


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
    def run(self, watch: Callable[[float], object] | None = None) -> list[Result]:
        """Run all trials to their end.

        Args:
            watch: called after each round with the share of all rounds that are done.

        Returns:
            Their results, in order. The metric ``seconds`` is each trial's even share of the stack's time.

        Raises:
            NotStackable: a client function cannot be run on a stack.
        """
        with threads(self.simulations[0].placement.threads):
            self.ready = self._prepare()
            size = self._most()
            number = len(self.simulations)
            results = []
            for a in range(0, number, size):
                stack = self.simulations[a : a + size]
                results += self._run(stack, part_of(watch, a, len(stack), number))
            return results

    def _prepare(self) -> Prepared:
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

    def _run(self, simulations: list[Simulation], tell: Callable[[float], object]) -> list[Result]:
        ready = self.ready
        optimizers = [s.local.optimizer for s in simulations]
        host = StackedHost(ready.setup, ready.device, optimizers, self._block())
        if not host.host.form.stacks:
            raise NotStackable("its network trains one client after the other on this device")
        ready, start = replace(ready, block=host.block), Server(ready.initial())
        trials = [
            Trial(replace(ready, simulation=s), i, start, self._plan) for i, s in enumerate(simulations)
        ]
        for simulation in simulations:
            warn_of_unread(simulation)
        audit = functools.partial(_audit, Auditor(ready, len(trials)), host)
        audit(trials)
        self._evaluate(host, trials)
        own = global_generators.has_own_code(simulations)
        undrawn = global_generators.state()
        torch_threads = torch.get_num_threads()  # a per-thread setting
        with ThreadPoolExecutor(len(trials), "trial", torch.set_num_threads, (torch_threads,)) as pool:
            try:
                for round in range(simulations[0].rounds):
                    live = [t for t in trials if not t.over]
                    if not live:
                        break
                    begin = time.perf_counter()
                    _run_round(host, live, pool)
                    if own and global_generators.state() != undrawn:
                        raise NotStackable(
                            "a part draws from a global random generator, which each run seeds"
                        )
                    seconds = (time.perf_counter() - begin) / len(live)
                    due = [t for t in live if t.end_round(seconds)]
                    audit(live)
                    self._evaluate(host, due)
                    tell((round + 1) / simulations[0].rounds)
            finally:
                for trial in trials:
                    trial.fleet.close()
        return [trial.result() for trial in trials]

    def _evaluate(self, host: StackedHost, trials: list[Trial]) -> None:
        if not trials:
            return
        x_TP = torch.stack([t.server.x_P for t in trials])
        rows = [{} for _ in trials]
        for part, prefix in ((TEST, ""), (VALIDATION, "val_")):
            if part == TEST or part in self.ready.shards.held:
                for row, sums in zip(rows, host.evaluate_all(x_TP, part), strict=True):
                    row |= {f"{prefix}{name}": value for name, value in means(*pooled(sums)).items()}
        data = self.ready.setup.dataset
        for name, (part, named) in zip(data.test_sets, named_sets(data).items(), strict=True):
            for row, sums in zip(rows, host.evaluate_all(x_TP, part), strict=True):
                row |= named.columns(name, means(*pooled(sums)))
        for trial, row in zip(trials, rows, strict=True):
            trial.evaluated(row)


def _audit(auditor: Auditor, host: StackedHost, trials: list[Trial]) -> None:
    """Audit the model of one of the trials that have come furthest, if that is due.

    Raises:
        NotStackable: the audit has found a fault.
    """
    server = max((trial.server for trial in trials), key=lambda server: server.round)
    try:
        auditor.check(server, functools.partial(find_fault, host.host), all(trial.over for trial in trials))
    except NeedsPlainCopies as error:
        raise NotStackable(f"an audit has failed ({error.state.plain.rstrip('.')})") from None


def _run_round(host: StackedHost, live: list[Trial], pool: Executor) -> None:
    """Run a round of every trial, computing requests of the same kind together."""
    pending = [(trial, trial.begin_round(pool)) for trial in live]
    while groups := _alike([(trial, request) for trial, request in pending if request is not None]):
        pending = []
        for group in groups:
            requests = [request for _, request in group]
            numbers = [trial.number for trial, _ in group]
            answers = host.answers(requests, numbers)
            pending += [(trial, trial.resume_round(a)) for (trial, _), a in zip(group, answers, strict=True)]


def _alike(asked: list[tuple[Trial, Request]]) -> list[list[tuple[Trial, Request]]]:
    """Group requests that can be computed as one stack."""
    groups: list[list[tuple[Trial, Request]]] = []
    for trial, request in asked:
        group = next((g for g in groups if _stack(g[0][1], request)), None)
        if group is None:
            groups.append([(trial, request)])
        else:
            group.append((trial, request))
    return groups


def _stack(a: Request, b: Request) -> bool:
    """Return whether two requests form a stack, if their shared values can be merged."""
    if isinstance(a, Exchange) and isinstance(b, Exchange):
        kind = lambda e: (e.function, e.reduce, e.measure, len(e.shared), e.plan.round, e.name, e.uplink)
        same_cohort = same(a.plan.ids_C, b.plan.ids_C) and np.array_equal(a.plan.weight_C, b.plan.weight_C)
        return same_cohort and same(kind(a), kind(b))
    if isinstance(a, Exchange) or isinstance(b, Exchange):
        return False
    return type(a) is type(b) and a.name == b.name
