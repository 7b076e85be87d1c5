"""The context of a job's task, in the job's process or on a worker: stop signals, results and errors."""

from __future__ import annotations

import contextlib
import gc
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from raysim._clients.worker import ClientError
from raysim._coordinator.listeners.events import stop_gracefully_on_signal
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.user_code.user_error_tracebacks import remote_error_to_raise, short_traceback
from raysim._core.warning_categories import WarningRecord, reissue_warnings

if TYPE_CHECKING:
    from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle

T = TypeVar("T")
LONG = 2.0  # seconds of a call beside which a collection of garbage, a tenth of a second, costs little

STOPPING = threading.Event()
"""Set when this process's call is to end after the round in progress, with a checkpoint."""

driver: DriverNodeHandle | None = None
"""In a worker, the node that has the job's data and folder."""

pipe: Any = None
"""In a worker of the job's own machine, its connection to the job."""
_SENDING = threading.RLock()


def send_to_job_process(message: CallResult | Callable[[], object]) -> None:
    """Send an answer through ``pipe``, or a function for the job's process to call."""
    with _SENDING:
        pipe.send(message)


class JobStopped(KeyboardInterrupt):
    """Ends a search because of a signal, or an error elsewhere in its job. The job then raises that cause."""


@dataclass(frozen=True)
class CallResult:
    """A call's result, or its error with the traceback; and its warnings."""

    result: Any = None
    error: BaseException | None = None
    warnings: tuple[WarningRecord, ...] = ()

    def unpack(self) -> Any:
        """Give the warnings again, and return the result or raise the error."""
        reissue_warnings(self.warnings)
        if self.error is not None:
            raise remote_error_to_raise(self.error)
        return self.result


@contextlib.contextmanager
def defer_signals() -> Iterator[None]:
    """Let Ctrl-C set ``STOPPING``, and raise only at the end, so that a run in its last round is still stored."""
    try:
        with stop_gracefully_on_signal(STOPPING.set):
            yield
        if STOPPING.is_set():
            raise KeyboardInterrupt
    finally:
        STOPPING.clear()


def call_then_collect_garbage(function: Callable[[], T]) -> T:
    """Make a call. A run's objects refer to each other, so its data and rows would else outlast many further runs."""
    begin = time.monotonic()
    result = function()
    if time.monotonic() - begin > LONG:
        gc.collect()
    return result


def format_error(error: Exception) -> str:
    """Return an error's traceback, or only its message if that is written for users."""
    if isinstance(error, (ConfigError, DataError)):
        return str(error)
    return f"ClientError: {error}" if isinstance(error, ClientError) else short_traceback(error)
