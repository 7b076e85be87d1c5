"""Lets the program's prints and log records appear above a live display, which would otherwise erase them."""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rich.console import Console


class _StreamAboveDisplay:
    """Stands for a terminal's stream, and passes whole lines to the console of the display."""

    def __init__(self, stream: Any, console: Console) -> None:
        self.stream = stream
        self._console: Console | None = console
        self._begun = ""
        self._lock = threading.RLock()

    def write(self, text: str) -> int:
        """Show the lines that this text completes."""
        from rich.segment import Segment, Segments

        with self._lock:
            if self._console is None:  # whoever has kept this object gets the stream itself
                return self.stream.write(text)
            lines, end, self._begun = (self._begun + text).rpartition("\n")
            self._begun = self._begun.rpartition("\r")[2]  # the bars of other libraries redraw their line
            if end:
                self._console.print(Segments([Segment(lines + end)]), soft_wrap=True, end="")
        return len(text)

    def release(self) -> None:
        """Write what is left, and stop using the console."""
        with self._lock:
            self._console = None
            self.stream.write(self._begun)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


@contextlib.contextmanager
def redirect_output_above_display(console: Console) -> Iterator[None]:
    """Within the context, what goes to the terminal goes above the console's display. Other streams stay."""
    streams = {name: getattr(sys, name) for name in ("stdout", "stderr")}
    held = [*streams.values(), *(handler.stream for handler in _logging_stream_handlers())]
    proxies = {id(stream): _StreamAboveDisplay(stream, console) for stream in held if _is_terminal(stream)}
    for name, stream in streams.items():
        setattr(sys, name, proxies.get(id(stream), stream))
    for handler in _logging_stream_handlers():
        handler.setStream(proxies.get(id(handler.stream), handler.stream))
    try:
        yield
    finally:
        for proxy in proxies.values():
            proxy.release()
            for name in (name for name in streams if getattr(sys, name) is proxy):
                setattr(sys, name, proxy.stream)
            for handler in (handler for handler in _logging_stream_handlers() if handler.stream is proxy):
                handler.setStream(proxy.stream)


def _is_terminal(stream: Any) -> bool:
    try:
        return bool(stream.isatty())
    except (AttributeError, ValueError):  # it is missing or closed
        return False


def _logging_stream_handlers() -> list[logging.StreamHandler[Any]]:
    """Return the handlers that hold a stream. Some look up ``sys.stderr`` for each record instead."""
    loggers = [logging.root, *list(logging.root.manager.loggerDict.values())]
    handlers = (handler for logger in loggers for handler in getattr(logger, "handlers", ()))
    return [each for each in handlers if isinstance(each, logging.StreamHandler) and "stream" in vars(each)]
