"""Errors of the user's code: shortens their tracebacks, and carries them from one process to another."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterator

from raysim._core.common.ownership import is_built_in
from raysim._core.user_code.import_paths import is_user_file

_TRACE = "_raysim_traceback"


class Exited(Exception):
    """The user's code called ``sys.exit`` in another process; the arguments are those of that call."""


def short_traceback(error: BaseException) -> str:
    """Return a traceback with the user's frames and the one that raised; with all frames if none is the user's."""
    if carried := vars(error).get(_TRACE):
        return carried
    whole = link = traceback.TracebackException.from_exception(error)
    while link:
        if any(is_user_file(frame.filename) for frame in link.stack):
            link.stack[:-1] = [frame for frame in link.stack[:-1] if is_user_file(frame.filename)]
        link = link.__cause__ or link.__context__
    return "".join(whole.format()).rstrip()


@contextlib.contextmanager
def keep_tracebacks_picklable() -> Iterator[None]:
    """Let errors keep their traceback when they are pickled, and turn ``sys.exit`` into ``Exited``."""
    try:
        yield
    except SystemExit as error:
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").startswith("ray."):  # Ray ends its process in this way
            raise
        raise Exited(*error.args) from None
    except Exception as error:
        vars(error)[_TRACE] = short_traceback(error)
        raise


def remote_error_to_raise(error: BaseException) -> BaseException:
    """Return what to raise for an error of another process. Its cause shows the traceback, unless its message does."""
    if isinstance(error, Exited):
        return SystemExit(*error.args)
    trace = None if is_built_in(type(error)) else vars(error).get(_TRACE)
    error.__cause__ = RuntimeError(f"in another process:\n{trace}") if trace else None
    return error
