"""Shows in a job's own process what the user's code prints. On Ray, the lines pass through its key-value store.

Ray's ``log_to_driver`` would add Ray's own messages, merge similar lines, and lose the last ones.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import logging.handlers
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from raysim._actors.cluster import ray_internals
from raysim._core.user_code.import_paths import is_user_file

LOOK = 0.2  # seconds between looks at new lines
PATIENCE = 10.0  # seconds for the last lines; Ray does not return while it looks for a head that is gone


@contextlib.contextmanager
def shown(job: str) -> Iterator[bool]:
    """Show a job's lines within the context. Yield False if the user has let Ray show all output."""
    if any(thread.name == "ray_print_logs" for thread in threading.enumerate()):
        yield False
        return
    has_ended = threading.Event()

    def follow() -> None:
        while not has_ended.wait(LOOK):
            _print_forwarded_lines(job)
        _print_forwarded_lines(job)

    thread = threading.Thread(target=follow, name="raysim-prints", daemon=True)
    thread.start()
    try:
        yield True
    finally:
        has_ended.set()
        thread.join(PATIENCE)


def _print_forwarded_lines(job: str) -> None:
    with contextlib.suppress(Exception):  # the cluster is gone, or the terminal
        store = ray_internals.key_value_store()
        for key in sorted(store.internal_kv_keys(job.encode(), b"raysim")):
            text = store.internal_kv_get(key, b"raysim").decode()
            store.internal_kv_del(key, False, b"raysim")
            print(text, end="", file=sys.stdout if key.endswith(b"stdout") else sys.stderr, flush=True)


def forward_prints_to_job(job: str) -> None:
    """Send what the user's code prints in this process to a job; "" for none."""
    _ForwardingStream.job = job
    for name in ("stdout", "stderr"):
        if not isinstance(getattr(sys, name), _ForwardingStream):
            setattr(sys, name, _ForwardingStream(name))


class _ForwardingStream:
    """Takes the place of the stream of ``sys`` with this name, which still gets everything."""

    job = ""

    def __init__(self, name: str) -> None:
        self._name = name
        self._stream = getattr(sys, name)
        self._process = os.getpid()  # a forked child cannot use Ray's connections
        self._line = ""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        """Write a text, and send it at the end of its line."""
        files = (frame.f_code.co_filename for frame, _ in traceback.walk_stack(inspect.currentframe()))
        if self.job and any(map(is_user_file, files)):
            self._line += text
        if "\n" in text:
            self.flush()
        return self._stream.write(text)

    def flush(self) -> None:
        """Send what is left."""
        line, self._line = self._line, ""
        if line and os.getpid() == self._process:
            key = f"{self.job} {time.time_ns()} {self._process} {self._name}".encode()
            with contextlib.suppress(Exception):  # the cluster is gone
                ray_internals.key_value_store().internal_kv_put(
                    key, line.encode(errors="replace"), True, b"raysim"
                )
        self._stream.flush()


# ---- workers of this machine -----------------------------------------------------------------------------------------

Send = Callable[[Callable[[], object]], object]


def log_levels() -> dict[str, int]:
    """Return the levels that are set in Python's loggers."""
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return {each.name: each.level for each in loggers if isinstance(each, logging.Logger) and each.level}


@contextlib.contextmanager
def relay_output(send: Send, levels: dict[str, int]) -> Iterator[None]:
    """Pass prints and log records to the job's process, where a notebook or the program may have redirected them."""
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    logging.root.handlers = [_RelayedRecords(send)]
    with contextlib.ExitStack() as stack:
        for name in ("stdout", "stderr"):
            stream = _RelayedStream(name, send)
            stack.callback(setattr, sys, name, getattr(sys, name))
            stack.callback(stream.flush)
            setattr(sys, name, stream)
        yield


class _RelayedStream(_ForwardingStream):
    def __init__(self, name: str, send: Send) -> None:
        super().__init__(name)
        self._send = send

    def write(self, text: str) -> int:
        """Send a text at the end of its line."""
        if os.getpid() != self._process:
            return self._stream.write(text)
        self._line += text
        if "\n" in text:
            self.flush()
        return len(text)

    def flush(self) -> None:
        """Send what is left."""
        if self._line and os.getpid() == self._process:
            self._send(functools.partial(_write_to_sys_stream, self._name, self._line))
        self._line = ""


def _write_to_sys_stream(stream: str, text: str) -> None:
    print(text, end="", file=getattr(sys, stream))


class _RelayedRecords(logging.handlers.QueueHandler):
    def __init__(self, send: Send) -> None:
        logging.Handler.__init__(self)
        self._send = send

    def enqueue(self, record: logging.LogRecord) -> None:
        """Send a record to its logger, or to the root if handlers from an import have had it here."""
        logger = logging.getLogger(record.name)
        target = logging.root if logger.handlers else logger
        self._send(functools.partial(target.handle, record))
