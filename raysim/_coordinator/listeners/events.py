"""Listeners in the user's process, the log that passes events on to them, and the signals that stop a run."""

from __future__ import annotations

import signal
import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any

from raysim._core.machine.child_sigterm_reset import reset_sigterm_after_fork
from raysim._report.events import STOP, Event, Listener, Warned

if TYPE_CHECKING:
    from types import TracebackType

    from raysim._report.result_protocol import EndedRun

Watch = Callable[[Event], object]
"""A function that is called with each event; it may return ``STOP``."""

BATCH_SIGNALS = (signal.SIGTERM, signal.SIGUSR1)
"""Signals that batch systems send to all processes of a job: at its time limit, and as a warning before."""
ENDING_SIGNALS = (signal.SIGINT, signal.SIGHUP, *BATCH_SIGNALS)
"""Signals that end a process, with Ctrl-C and a closed terminal."""


class EventLog(Listener):
    """The last of a coordinator's listeners: passes events on to the user's process, which may stop the run.

    Args:
        watch: called with each event, in this process; None to keep events until they are fetched.
    """

    def __init__(self, watch: Watch | None = None) -> None:
        self.watch = watch
        self.events: list[Event] = []  # events not fetched yet; long runs have millions
        self.stopping = False
        self._forgotten = 0
        self._warned: set[str] = set()

    def since(self, number: int) -> list[Event]:
        """Return the events after the first ``number``, and discard the earlier ones."""
        del self.events[: max(0, number - self._forgotten)]
        self._forgotten = max(self._forgotten, number)
        return self.events[:]

    def stop(self) -> None:
        """End the run after its current round, with a checkpoint."""
        self.stopping = True

    def on_event(self, event: Event, run: Any = None) -> None:
        """Pass an event on, or keep it."""
        if self.watch:
            if self.watch(event) is STOP:
                self.stop()
        else:
            self.events.append(event)

    @contextmanager
    def forward_warnings(self) -> Iterator[None]:
        """Pass Python's warnings on as events, since an actor's standard error is far from the user.

        Each text is passed on once. Warnings before an exception are passed on too.
        """
        caught: list[warnings.WarningMessage] = []
        try:
            with warnings.catch_warnings(record=True) as caught:
                reset_warning_filters()
                yield
        finally:
            for w in caught:
                text = str(w.message)
                if issubclass(w.category, (UserWarning, ResourceWarning)) and text not in self._warned:
                    self._warned.add(text)
                    self.on_event(Warned.of(text, w.category))


class Listeners(Listener):
    """The listeners of a run in the user's process; a context manager around the run."""

    def __init__(self) -> None:
        self._all: list[Listener] = []

    def add(self, listener: Listener) -> None:
        """Add a listener after the others."""
        self._all.append(listener)

    def on_event(self, event: Event, run: Any = None) -> object:
        """Pass an event to every listener; return ``STOP`` if any does."""
        stop = None
        for listener in self._all:
            if listener.on_event(event, run) is STOP:
                stop = STOP
        return stop

    def on_result(self, result: EndedRun) -> None:
        """Pass the result to every listener."""
        for listener in self._all:
            listener.on_result(result)

    def __enter__(self) -> Listeners:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            for listener in self._all:
                listener.on_error(error)


class Watcher(Listener):
    """Adapts a callback to a listener. If the callback raises, the run ends at once."""

    def __init__(self, function: Watch) -> None:
        self._function = function

    def on_event(self, event: Event, run: Any = None) -> object:
        """Call the function and return its result."""
        return self._function(event)


class Hook(Listener):
    """A user's function that is called with each event. Its first error stops the run, and is raised at the end."""

    def __init__(self, function: Watch) -> None:
        self._function = function
        self._error: Exception | None = None

    def on_event(self, event: Event, run: Any = None) -> object:
        """Call the function unless it has failed."""
        if self._error is None:
            try:
                self._function(event)
            except Exception as error:
                self._error = error
        return STOP if self._error else None

    def on_result(self, result: EndedRun) -> None:
        """Raise the function's error, if there was one."""
        if self._error:
            raise self._error


def reset_warning_filters() -> None:
    """Show each warning once, except those about unclosed files and processes, which Python hides by default too."""
    warnings.simplefilter("default")
    warnings.filterwarnings("ignore", "unclosed|subprocess|Implicitly cleaning", ResourceWarning)


@contextmanager
def stop_gracefully_on_signal(
    stop: Callable[[], Any], numbers: Sequence[int] = ENDING_SIGNALS
) -> Iterator[None]:
    """Within the context the first of these signals calls ``stop``, and the next one has its usual effect.

    SIGUSR1 is only a warning, so the SIGTERM that follows it does not interrupt a checkpoint. Signals other than Ctrl-C
    keep their handlers if this process ignores them (``nohup``) or handles them itself.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    reset_sigterm_after_fork()
    before = {number: signal.getsignal(number) for number in numbers}
    before = {
        number: handler for number, handler in before.items() if _can_replace_signal_handler(number, handler)
    }
    stopped = False

    def usual() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def once(number: int, _: Any) -> None:
        nonlocal stopped
        if number != signal.SIGUSR1:
            usual()
        if not stopped:
            stopped = True
            stop()

    for number in before:
        signal.signal(number, once)
    try:
        yield
    finally:
        usual()


def treat_batch_signals_as_ctrl_c() -> AbstractContextManager[None]:
    """Return a context in which the signals of batch systems act like Ctrl-C, for work that consists of many runs."""
    return stop_gracefully_on_signal(_invoke_sigint_handler, BATCH_SIGNALS)


def _invoke_sigint_handler() -> None:
    handler = signal.getsignal(signal.SIGINT)
    if not callable(handler):  # shells ignore it for commands in the background
        raise KeyboardInterrupt
    handler(signal.SIGINT, None)


@contextmanager
def preserve_signal_handlers() -> Iterator[None]:
    """Restore this process's signal handlers on exit, because Ray installs its own for SIGTERM."""
    before = {number: signal.getsignal(number) for number in ENDING_SIGNALS}
    try:
        yield
    finally:
        if threading.current_thread() is threading.main_thread():
            for number, handler in before.items():
                if callable(handler):
                    signal.signal(number, handler)


def _can_replace_signal_handler(number: int, handler: Any) -> bool:
    """Return whether a signal's handler may be replaced: that of SIGINT, the default, or Ray's, which kills at once."""
    is_from_ray = str(getattr(handler, "__module__", "")).startswith("ray.")
    return number == signal.SIGINT or handler == signal.SIG_DFL or is_from_ray
