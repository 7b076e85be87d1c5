"""Keeps repeated rounds from replacing the user's files, such as the best model so far or a client's saved state.

Libraries write from compiled code, which Python cannot intercept. So the user's own lines are known by their names, and
a repetition ends just before it would run one of them.
"""

from __future__ import annotations

import contextlib
import dis
import re
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType, FunctionType
from typing import Any

from raysim._core.user_code.names_in_bytecode import nested_code_objects

_REPLACING = frozenset(
    """save savez savez_compressed savetxt save_file save_pretrained savefig dump to_csv to_parquet write_text
    write_bytes unlink rmtree subprocess system kill raise_signal _exit""".split()  # noqa: SIM905
)
"""Names by which code usually replaces a file, or acts on processes. Repeated lines in a log do no harm."""

Lines = dict[CodeType, dict[int, str]]
"""The name by which each such line acts, by its number."""


class WouldReplaceFile(BaseException):
    """The name by which the next line acts. It is no ``Exception``, which the user's code might catch."""


def find_replacing_lines(functions: Iterable[FunctionType]) -> Lines:
    """Return the lines of some functions that may replace a file."""
    found: Lines = {}
    for code in (code for function in functions for code in nested_code_objects(function.__code__)):
        starts = dict(dis.findlinestarts(code))
        line = code.co_firstlineno
        for step in dis.get_instructions(code):
            line = starts.get(step.offset) or line
            word = step.argval if isinstance(step.argval, str) else ""
            if step.opcode in dis.hasname and step.opname.startswith("LOAD") and word in _REPLACING:
                found.setdefault(code, {})[line] = word
            elif step.opcode in dis.hasconst and "open" in code.co_names and re.fullmatch(r"w[bt+]*", word):
                found.setdefault(code, {})[line] = "open"
    return found


@contextlib.contextmanager
def stop_before(lines: Lines) -> Iterator[None]:
    """Raise ``WouldReplaceFile`` where this thread reaches one of these lines."""

    def trace_line(frame: FrameType, event: str, _: Any) -> Any:
        if event == "line" and (name := lines[frame.f_code].get(frame.f_lineno)):
            raise WouldReplaceFile(name)
        return trace_line

    files = {code.co_filename for code in lines}  # faster to look up than code

    def trace_call(frame: FrameType, *_: Any) -> Any:
        return trace_line if frame.f_code.co_filename in files and frame.f_code in lines else None

    debugger = sys.gettrace()
    if lines:
        sys.settrace(trace_call)
    try:
        yield
    finally:
        sys.settrace(debugger)
