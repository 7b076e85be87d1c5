"""Leaves only the user's own lines in the traceback of an error that is about the user's input."""

from __future__ import annotations

import os
import sys
from types import FrameType, TracebackType

FULL = "RAYSIM_FULL_TRACEBACK"
"""The environment variable that keeps all frames."""
_OURS = ("raysim", "tuning")


def drop_library_frames(error: BaseException) -> None:
    """Drop the frames of raysim and of libraries, if an error with ``is_about_input`` returns to the user."""
    caller = error.__traceback__ and error.__traceback__.tb_frame.f_back  # of the function that has caught it
    if (
        not getattr(error, "is_about_input", False)
        or os.environ.get(FULL)
        or not (caller and _is_user_frame(caller))
    ):
        return
    error.__traceback__ = _keep_user_frames(error.__traceback__)
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    while cause and not _keep_user_frames(cause.__traceback__) and (cause.__cause__ or cause.__context__):
        cause = cause.__cause__ or cause.__context__
    if cause is not None:
        cause.__traceback__ = _keep_user_frames(cause.__traceback__)
        cause.__suppress_context__ = True
        cause.__cause__ = None
        error.__cause__ = cause


def _is_user_frame(frame: FrameType) -> bool:
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    is_installed = "-packages" in frame.f_code.co_filename or package in sys.stdlib_module_names
    return not is_installed and package not in _OURS


def _keep_user_frames(entry: TracebackType | None) -> TracebackType | None:
    kept = []
    while entry:
        kept += [entry] if _is_user_frame(entry.tb_frame) else []
        entry = entry.tb_next
    for each in reversed(kept):
        entry = TracebackType(entry, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return entry
