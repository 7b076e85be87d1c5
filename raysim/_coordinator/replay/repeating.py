"""Repeats the rounds of experiments without a folder, and without leaving traces in the user's variables."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.invariants.compare_runs import perturb_initial_model
from raysim._coordinator.invariants.small_experiment import hide_side_effects
from raysim._coordinator.legacy.corrections import may_be_corrected
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.replay.digests import Digests
from raysim._coordinator.replay.file_protection import WouldReplaceFile, find_replacing_lines, stop_before
from raysim._core.server_state import Server
from raysim._core.user_code.save_and_restore_variables import SavedVariables
from raysim._experiment import config
from raysim._experiment.storage.manifest import FORMAT
from raysim._report.events import STOP, Event, RoundDone

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


class Trace(NamedTuple):
    """What is compared of a run.

    Args:
        rows: its metrics.
        digests: None if an earlier release began it.
        is_corrected: this release may compute it otherwise than that of the stored run did.
    """

    rows: Sequence[dict[str, Any]]
    digests: Digests | None
    is_corrected: bool = False


@dataclass(frozen=True)
class Request:
    """How experiments are to be repeated.

    Args:
        simulations: one, or those of a stack.
        digests: of the first stored run.
        format: that of the release which made it.
        device: the kind that it trained on.
        rounds: after which they stop.
        start: see ``perturb_initial_model``.
        is_late: they also stop once this returns True after a round.
    """

    simulations: Sequence[Simulation]
    digests: Digests | None = None
    format: int = FORMAT
    device: str = "cpu"
    rounds: int = 0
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
        is_corrected = may_be_corrected(self.format, coordinator.prepared)
        return Trace(coordinator.rows, coordinator.final_digests(), is_corrected)


Repeat = Callable[[Request], list[Trace]]
"""Repeats the experiments of a request in the way in which they were first run."""


def _user_parts(simulations: Sequence[Simulation], but: tuple[str, ...]) -> list[Any]:
    parts = (part for sim in simulations for part in config.own_parts(sim) if not part.where.startswith(but))
    return [each for part in parts for each in (part.thing, part.instance)]


@contextlib.contextmanager
def leave_no_traces(simulations: Sequence[Simulation], is_here: bool) -> Iterator[None]:
    """Run experiments without prints, logs or warnings, and undo their changes of the user's variables.

    Args:
        simulations: the experiments.
        is_here: they run in this thread, where the lines that they reach can be followed.

    Raises:
        WouldReplaceFile: they were about to, or may do so elsewhere.
    """
    lines = find_replacing_lines(SavedVariables(_user_parts(simulations, but=("loggers", "data"))).functions)
    if lines and not is_here:
        raise WouldReplaceFile(min(name for names in lines.values() for name in names.values()))
    with hide_side_effects(SavedVariables(_user_parts(simulations, but=("loggers",)))), stop_before(lines):
        yield
