"""Output whose reader may close it (``raysim run ... | head -1``) without stopping the run."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, TextIO

from raysim._report.notebook_output import in_notebook

if TYPE_CHECKING:
    from rich.console import Console

SIGN = "drawn by raysim"
"""Marker stored in every figure, so that a later command may overwrite it."""


class BrokenPipeSafeStream:
    """A stream that drops what is written after its reader has closed it.

    Args:
        stream: the stream to wrap, such as ``sys.stdout``.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self.lost = False

    def write(self, text: str) -> int:
        """Write, if the stream is still open."""
        if not self.lost:
            try:
                return self._stream.write(text)
            except UnicodeEncodeError:
                raise
            except (OSError, ValueError):  # a closed pipe, terminal or file
                self._redirect_to_devnull()
        return len(text)

    def flush(self) -> None:
        """Flush, if the stream is still open."""
        if not self.lost:
            try:
                self._stream.flush()
            except (OSError, ValueError):
                self._redirect_to_devnull()

    def _redirect_to_devnull(self) -> None:
        """Send what is left in the stream's buffer to /dev/null; otherwise Python would fail to flush it at exit."""
        self.lost = True
        with suppress(OSError, ValueError):
            nowhere = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nowhere, self._stream.fileno())
            os.close(nowhere)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def wrap_pipe_safe(stream: TextIO | None) -> Any:
    """Wrap a stream so that its reader may close it. None (a stream that was never open) stays None."""
    return (
        stream if stream is None or isinstance(stream, BrokenPipeSafeStream) else BrokenPipeSafeStream(stream)
    )


def console() -> Console:
    """Return rich's console for the current standard output; in a notebook it writes plain text, as ``print`` does."""
    from rich.console import Console

    terminal = False if in_notebook() else None  # although a kernel's output claims to be one
    return Console(
        highlight=False, file=wrap_pipe_safe(sys.stdout), force_jupyter=False, force_terminal=terminal
    )


@contextmanager
def ignore_broken_pipes() -> Iterator[None]:
    """Within the context, the program goes on if the reader of stdout or stderr closes it."""
    before = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(wrap_pipe_safe, before)
    try:
        yield
    finally:
        for stream in (sys.stdout, sys.stderr):
            if stream is not None:
                stream.flush()
        sys.stdout, sys.stderr = before
