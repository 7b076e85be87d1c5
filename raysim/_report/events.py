"""Events of a run, one class per kind, and the listeners that receive them.

An event is also a mapping of its ``kind`` and its fields, as written to logs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, ClassVar

from raysim._core.warning_categories import GpuMemoryWarning, PerformanceWarning, WarningRecord

if TYPE_CHECKING:
    from raysim._report.result_protocol import EndedRun


@dataclass(frozen=True, eq=False)
class Event(Mapping[str, Any]):
    """Base class of all events."""

    kind: ClassVar[str]

    def facts(self) -> dict[str, Any]:
        """Return the event's fields by name, with the entries of ``numbers`` in place of that field."""
        values = {f.name: getattr(self, f.name) for f in fields(self)}
        return {
            k: v
            for name, value in values.items()
            for k, v in (value if name == "numbers" else {name: value}).items()
        }

    def __getitem__(self, name: str) -> Any:
        return self.kind if name == "kind" else self.facts()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(("kind", *self.facts()))

    def __len__(self) -> int:
        return 1 + len(self.facts())


@dataclass(frozen=True, eq=False)
class Waiting(Event):
    """The run is waiting, usually for the cluster."""

    kind: ClassVar[str] = "waiting"
    text: str


@dataclass(frozen=True, eq=False)
class Warned(Event):
    """A warning. ``category`` is the name of its class, such as "DataWarning"."""

    kind: ClassVar[str] = "warning"
    text: str
    category: str = "UserWarning"

    @classmethod
    def of(cls, text: str, category: type[Warning]) -> Warned:
        """Return the event for a warning of this class."""
        if category is GpuMemoryWarning:  # a run shows it, but Python would hide a ResourceWarning
            category = PerformanceWarning
        return cls(*WarningRecord.of(text, category))

    @property
    def record(self) -> WarningRecord:
        """The warning as a record, whose method ``warn`` issues it."""
        return WarningRecord(self.text, self.category)


@dataclass(frozen=True, eq=False)
class Ready(Event):
    """Data, network and workers are ready.

    ``form`` is the backend, ``block`` the clients that are trained together, ``device`` the hardware, and ``advice``
    suggests faster settings. For a large model on CPUs, ``memory`` estimates the run's peak on the coordinator's
    machine, in bytes. ``on_local_gpu`` says whether the clients train on a GPU without actors, and
    ``channels_last`` whether GPUs convolve in that memory format.
    """

    kind: ClassVar[str] = "prepared"
    clients: int = 0
    cohort: int = 0
    parameters: int = 0
    form: str = ""
    block: int = 0
    examples: int = 0
    rounds: int = 0
    device: str = ""
    advice: list[str] = field(default_factory=list)
    memory: int = 0
    on_local_gpu: bool = False
    channels_last: bool = False


@dataclass(frozen=True, eq=False)
class Timed(Event):
    """The candidate backends were timed: ``seconds`` has the time of each, and ``form`` names the fastest.

    ``remembered`` says whether an earlier run has measured these times, on the same kind of GPU.
    """

    kind: ClassVar[str] = "timed"
    seconds: dict[str, float]
    form: str
    remembered: bool = False


@dataclass(frozen=True, eq=False)
class Resumed(Event):
    """The run continues from the checkpoint of this round."""

    kind: ClassVar[str] = "resumed"
    round: int


@dataclass(frozen=True, eq=False)
class Evaluated(Event):
    """The model was evaluated after this round; ``numbers`` is the row of metrics."""

    kind: ClassVar[str] = "metrics"
    round: int
    numbers: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, eq=False)
class RoundDone(Event):
    """A round ended; client updates and seconds are totals, ``numbers`` is what clients reported in this round."""

    kind: ClassVar[str] = "round"
    round: int
    client_updates: int = 0
    seconds: float = 0.0
    numbers: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, eq=False)
class Saved(Event):
    """A checkpoint was written; ``timed`` if only because ``checkpoint_seconds`` had passed."""

    kind: ClassVar[str] = "checkpoint"
    round: int
    timed: bool = False

    def facts(self) -> dict[str, Any]:
        """Return the round, which is all that logs record of a checkpoint."""
        return {"round": self.round}


@dataclass(frozen=True, eq=False)
class Ended(Event):
    """The run ended: "finished", "stopped" or "diverged"; ``reason`` says why it finished before its last round."""

    kind: ClassVar[str] = "ended"
    status: str
    round: int
    reason: str = ""

    def facts(self) -> dict[str, Any]:
        """Return the event's fields by name; the reason only if there is one."""
        return {name: value for name, value in super().facts().items() if name != "reason" or value}


STOP = object()
"""A listener returns this to end the run after its current round, with a checkpoint."""


class Listener:
    """Interface for following a run, used by its folder, loggers, progress, telemetry and user callbacks.

    Listeners are called one after the other, in the order of the run's list. Each method does nothing by default.
    """

    def on_event(self, event: Event, run: Any = None) -> object:
        """Handle an event; return ``STOP`` to end the run.

        Args:
            event: an instance of one of the classes above.
            run: the ``Coordinator``, for listeners in its process; None for those in the user's.
        """

    def on_result(self, result: EndedRun) -> None:
        """Handle the result of a run that has ended, whatever its status."""

    def on_error(self, error: BaseException, run: Any = None) -> None:
        """Handle the exception that ended the run."""
