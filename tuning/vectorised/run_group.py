"""A group of runs that advance, are saved and are restored together, in the pool or in a trial of Ray Tune."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.replay.digests import KEY, Digests
from raysim._coordinator.replay.resuming import StaleCheckpoint
from raysim._coordinator.run_driver import reuse_memory
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import WarningRecord
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io
from raysim._experiment.storage.manifest import CheckpointError, Damaged, parse_json
from raysim._report.events import STOP, Event, Ready, RoundDone, Warned

from .eligibility import stackable
from .lockstep import LockstepTrials
from .population import Population, Progress, make_subtask_progress

FACTS = "trial.json"
SEED = "seed-"
"""In a checkpoint, the folder of a separate run begins with this. Those of a stack's runs are numbered."""

Tell = Callable[[str], object]


class RunGroup:
    """Runs that can be paused, saved and restored after any round. Nothing starts before ``advance`` or ``load``.

    Separate runs are all open at once, and give the results of ``Simulation.run``. A stack that does not fit into
    memory trains in parts, one after the other. Both issue their warnings as Python's.

    Args:
        runs: a population, which trains as a stack; or experiments with different seeds, which train separately.
        tell: called with the advice of separate runs.
        watch: called with the share of a stack's rounds that are done.
        is_alone: whether the process trains nothing else, and no other experiment continues from a checkpoint.
        room: returns the context in which the separate run with this index starts its workers.
    """

    def __init__(
        self,
        runs: Population | Sequence[Simulation],
        tell: Tell,
        watch: Progress | None = None,
        is_alone: bool = False,
        room: Callable[[int], AbstractContextManager[None]] = lambda _: nullcontext(),
    ) -> None:
        self._population = runs if isinstance(runs, Population) else None
        self.simulations = runs.simulations if isinstance(runs, Population) else list(runs)
        self._tell = tell
        self._watch = watch
        self._is_alone = is_alone
        # After a round over a budget a stack undoes no rows of clients, so a run that could be in one need not either.
        self._undoes_rows = not (self._population or (is_alone and not stackable(self.simulations)))
        self._room = room
        self._pauses: Callable[[], bool] = lambda: False
        self._warnings: list[WarningRecord] = []
        self._separate: list[IncrementalRun] = []
        self._stack: LockstepTrials | None = None  # the part in progress
        self._ended: list[list[dict[str, Any]]] = []  # the rows of the runs in earlier parts
        self._ended_digests: list[Digests | None] = []

    @property
    def coordinators(self) -> list[Coordinator]:
        """Those of the runs in progress. A run that has to begin again gets a new one."""
        return [run.coordinator for run in (self._stack.trials if self._stack else self._separate)]

    @property
    def curves(self) -> list[list[dict[str, Any]]]:
        """The rows of metrics of each run that has begun."""
        return self._ended + [coordinator.rows for coordinator in self.coordinators]

    @property
    def digests(self) -> list[Digests | None]:
        """What a repetition is compared with, for each run that has begun."""
        if self._stack:
            return self._ended_digests + self._stack.final_digests()
        return self._ended_digests + [coordinator.final_digests() for coordinator in self.coordinators]

    @property
    def round(self) -> int:
        """The rounds so far: of the furthest separate run, or the mean over all parts of a stack."""
        if not self._population:
            return max(self._rounds, default=0)
        return (len(self._ended) * self.simulations[0].rounds + sum(self._rounds)) // len(self.simulations)

    @property
    def _rounds(self) -> list[int]:
        """The rounds of each run in progress. Those of a stack count on after a run has ended."""
        return [self._stack.round if self._stack else each.server.round for each in self.coordinators]

    def _begin(self) -> None:
        """Start the runs that train next, unless they are in progress."""
        if self._population:
            self._stack = self._stack or self._population.begin(len(self._ended))
            return
        while_running = reuse_memory if self._is_alone else nullcontext
        for i in range(len(self._separate), len(self.simulations)):
            with self._room(i):
                run = IncrementalRun(self.simulations[i], EventLog(self._on_event), while_running)
            self._separate.append(run)

    def _on_event(self, event: Event) -> object:
        for line in advice_from_event(event):
            self._tell(line)
        if isinstance(event, Warned):  # issued later, because the run would catch the warning again here
            self._warnings.append(event.record)
        return STOP if isinstance(event, RoundDone) and self._pauses() else None

    def advance(self, every: int | None = None, pauses: Callable[[], bool] = lambda: False) -> set[str]:
        """Train to the end, to the next multiple of ``every`` rounds, or until ``pauses()`` is true after a round.

        Returns:
            The statuses of the separate runs, or that of the stack as a whole; "stopped" if rounds are left. After
            "diverged", another call would repeat the round that diverged.
        """
        self._pauses = pauses
        while len(self._ended) < len(self.simulations):
            self._begin()
            if not (stack := self._stack):
                statuses = {self._advance_separate_run(run, every) for run in self._separate}
                while self._warnings:
                    self._warnings.pop(0).warn(stacklevel=2)
                return statuses
            rounds = every - stack.round % every if every else self.simulations[0].rounds
            shares = (len(self._ended), len(stack.trials), len(self.simulations))
            stack.advance(rounds, make_subtask_progress(self._watch, *shares), pauses)
            if not stack.over:
                return {"stopped"}
            for trial in stack.trials:
                trial.result()  # a stop rule may ask for a last evaluation
            self._ended, self._ended_digests, self._stack = self.curves, self.digests, None
            stack.release()
        return {"finished"}

    def _advance_separate_run(self, run: IncrementalRun, every: int | None) -> str:
        run.coordinator.log.stopping = False
        run.coordinator.undoes_rows = self._undoes_rows
        return run.advance(every and every - run.server.round % every).status

    def save(self, root: Path, **facts: Any) -> None:
        """Write the state into an empty folder, with the caller's ``facts``, which ``load`` returns."""
        facts |= {"ended": json.dumps(self._ended), "rounds": self._rounds, KEY: self._ended_digests}
        (root / FACTS).write_text(json.dumps(facts))
        if self._stack:
            self._stack.save(root)
        for run in self._separate:
            run.save(_run_folder(root, run.simulation))

    def load(self, root: Path, **kinds: type) -> dict[str, Any]:
        """Continue from what ``save`` wrote, and return its facts. ``kinds`` has the types of the caller's.

        Separate runs may take over the state of other experiments with the same seeds, model and clients.

        Raises:
            CheckpointError: the checkpoint is damaged, or it is a ``StaleCheckpoint``. Close the group then.
        """
        facts = _read_facts(root, kinds | {"ended": str, "rounds": list, KEY: list})
        if not self._population and not all(_run_folder(root, each).exists() for each in self.simulations):
            raise StaleCheckpoint("it lacks a seed")
        self._ended, self._ended_digests = json.loads(facts["ended"]), facts[KEY]
        if facts["rounds"]:
            self._begin()
        if self._stack:
            self._stack.load(root, facts["rounds"][0])
        for run in self._separate:
            run.load(_run_folder(root, run.simulation))
        if facts["rounds"] != self._rounds:  # an upload was cut short
            raise CheckpointError(f"{root} mixes the files of two checkpoints.")
        return facts

    def close(self) -> None:
        """End the client actors, free the memory, and forget all progress."""
        for run in self._separate:
            run.close()
        self._separate, self._stack, self._warnings = [], None, []
        self._ended, self._ended_digests = [], []


def advice_from_event(event: Event) -> list[str]:
    """Return the advice in an event of one of a job's runs, but for that on more GPUs, which the job divides itself."""
    is_advice = isinstance(event, Ready) and not event.on_local_gpu
    return event["advice"] if is_advice else []


def _run_folder(root: Path, simulation: Simulation) -> Path:
    return root / f"{SEED}{int(simulation.seed)}"


def _read_facts(root: Path, kinds: dict[str, type]) -> dict[str, Any]:
    try:
        facts = parse_json(file_io.text(root, FACTS) or "")
    except (Damaged, ConfigError) as error:
        raise CheckpointError(f"{root}/{FACTS} cannot be read: {error}.") from None
    if not all(isinstance(facts.get(name), kind) for name, kind in kinds.items()):
        raise CheckpointError(f"{root}/{FACTS} does not hold what a trial writes.")
    return facts
