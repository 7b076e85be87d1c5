"""Repeats the rounds of experiments without a folder, and without leaving traces in the user's variables and files."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.invariants.compare_runs import perturb_initial_model
from raysim._coordinator.invariants.small_experiment import hide_side_effects
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.replay.digests import Digests
from raysim._core.server_state import Server
from raysim._core.user_code.undo_file_changes import undo_file_changes
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._experiment import config
from raysim._report.events import STOP, Event, RoundDone

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


class Trace(NamedTuple):
    """What is compared of a run.

    Args:
        rows: its metrics.
        digests: None if an earlier release began it.
    """

    rows: Sequence[dict[str, Any]]
    digests: Digests | None


@dataclass(frozen=True)
class Request:
    """How experiments are to be repeated.

    Args:
        simulations: one, or those of a stack.
        digests: of the first stored run.
        device: the kind that it trained on.
        rounds: after which they stop.
        is_whole: these are all their rounds. Only then is the user's evaluation function called.
        start: see ``perturb_initial_model``.
        is_late: they also stop once this returns True after a round.
    """

    simulations: Sequence[Simulation]
    digests: Digests | None = None
    device: str = "cpu"
    rounds: int = 0
    is_whole: bool = False
    start: int = 0
    is_late: Callable[[], bool] = lambda: False

    def make_log(self) -> EventLog:
        """Return a log that drops all events, and stops a run that is late."""

        def watch(event: Event) -> object:
            return STOP if isinstance(event, RoundDone) and self.is_late() else None

        return EventLog(watch)

    def perturb(self, coordinator: Coordinator) -> None:
        """Give a run that has just begun the initial model of ``start``."""
        if self.start:
            coordinator.server = Server(perturb_initial_model(coordinator.server.x_P, self.start))

    def trace(self, coordinator: Coordinator) -> Trace:
        """Return what a run has done so far."""
        return Trace(coordinator.rows, coordinator.final_digests())


Repeat = Callable[[Request], list[Trace]]
"""Repeats the experiments of a request in the way in which they were first run."""


def save_variables(simulations: Sequence[Simulation], but: tuple[str, ...] = ("loggers",)) -> Snapshot:
    """Save all that the user's parts of some experiments can reach, except from some fields."""
    parts = (part for sim in simulations for part in config.own_parts(sim) if not part.where.startswith(but))
    return Snapshot([each for part in parts for each in (part.thing, part.instance)])


@contextlib.contextmanager
def leave_no_traces(simulations: Sequence[Simulation]) -> Iterator[None]:
    """Run experiments without prints, logs or warnings, and undo their changes of the user's variables and files.

    Raises:
        CannotBeUndone: they were about to remove a folder, or to start or end a process.
    """
    variables = save_variables(simulations)
    files = undo_file_changes(is_strict=True) if variables.functions else contextlib.nullcontext()
    with hide_side_effects(variables), files:
        yield
