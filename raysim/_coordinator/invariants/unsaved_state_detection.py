"""Finds state that the user's code reads in every round, and that no round ever stores.

It follows a run line by line, so the spelling of the mistake does not matter.
"""

from __future__ import annotations

import contextlib
import dis
import sys
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from types import CodeType, FrameType, FunctionType
from typing import Any

import torch
from torch import Tensor

from raysim._clients.client_state import ClientState
from raysim._clients.cohort import Cohort
from raysim._core.server_state import Server, ServerState
from raysim._core.user_code.names_in_bytecode import names_referenced_by, nested_code_objects
from raysim._exchange.channel.sender_state import Sender

INTO_ROWS = (
    "Write into the rows, as in rows.copy_(new) or rows += change. An assignment does not change them."
)
INTO_SERVER = (
    "Return the server that server.at or server.step gives you, with the new value among its keywords, as in "
    "return server.at(x_P, {0}=new)."
)
ZERO = "which stays zero"
_FILLS = (ClientState.rows.__code__, Sender.memory.__code__)
_TRAININGS = (Cohort.train.__code__, Cohort.update.__code__)
_READS = (ServerState.__getitem__.__code__,)


@dataclass
class _WatchedTensor:
    """A tensor of state, while the user's function that has got it runs."""

    name: str
    rows: Tensor
    version: int
    first: Tensor

    @property
    def has_been_written(self) -> bool:
        """Whether anything has written to it, even the same values."""
        return self.rows._version != self.version or not torch.equal(self.rows, self.first)


class StateWriteTracer:
    """What some functions of the user's do with the state of clients, optimisers and the server.

    Args:
        functions: the user's.
    """

    def __init__(self, functions: Iterable[FunctionType]) -> None:
        self._codes = {code for function in functions for code in nested_code_objects(function.__code__)}
        self._files = {code.co_filename for code in (*self._codes, *_FILLS, *_TRAININGS, *_READS)}
        self._lines: dict[CodeType, set[int]] = {}
        self._frames: list[FrameType] = []
        self._held: list[_WatchedTensor] = []
        self._variables: dict[tuple[int, str], _WatchedTensor] = {}  # by the id of a frame, and a name in it
        self._written: set[str] = set()
        self._suspects: dict[str, str] = {}  # why each should have been written
        self._asked: set[str] = set()  # of the server's state
        self._stored: set[str] = set()
        self._defaults: dict[str, Any] = {}  # the first that the code has given for each entry of that state
        self._idle: dict[str, bool] = {}  # whether every round has stored that very tensor of zeros
        self._has_optimizer = False

    @contextlib.contextmanager
    def following(self) -> Iterator[None]:
        """Follow the functions within the context."""
        debugger = sys.gettrace()
        sys.settrace(self._trace_call)
        try:
            yield
        finally:
            sys.settrace(debugger)

    def record_server_state(self, server: Server) -> None:
        """Note the server after a round."""
        self._stored |= set(server.state)
        for name, value in server.state.rule.items():
            is_idle = isinstance(value, Tensor) and value is self._defaults.get(name) and not value.any()
            self._idle[name] = self._idle.get(name, True) and is_idle and not value._version
        self._stored |= {"optimizer"} if server.state.optimizer else set()

    def unreached_line(self) -> str:
        """Return the place of a line that may store something, and that the run has not reached; else ""."""
        for code, lines in self._lines.items():
            if missed := _lines_with_side_effects(code) - lines:
                return f"line {min(missed)} of {code.co_name}"
        return ""

    def find_unsaved_state(self, moved: Collection[str]) -> tuple[str, str] | None:
        """Return a clause about state that is never stored, and the cure.

        A method may store it only in later rounds, so this proves nothing while there is an ``unreached_line``.

        Args:
            moved: state that has changed during the run, perhaps by raysim's own code.
        """
        for name, why in self._suspects.items():
            if name not in self._written and name not in moved:
                return f"nothing is ever written to {name}, {why}", INTO_ROWS
        for name in sorted(self._asked - self._stored):
            return f"server.state is asked for {name!r}, which no round stores", INTO_SERVER.format(name)
        for name in (name for name, is_idle in self._idle.items() if is_idle):
            return f"every round stores the old value of {name!r} in server.state", INTO_SERVER.format(name)
        if self._has_optimizer and "optimizer" not in self._stored:
            return "the state of the optimiser in server.step is lost after each round", INTO_SERVER.format(
                "name"
            )
        return None

    def _trace_call(self, frame: FrameType, event: str, value: Any) -> Any:
        code = frame.f_code
        if code.co_filename not in self._files:  # faster to look up than code
            return None
        if code in self._codes and not code.co_filename.startswith("<string"):  # not a dataclass's methods
            self._enter_user_frame(frame)
            return self._trace_user_function
        caller = frame.f_back
        while caller and "_collections_abc" in caller.f_code.co_filename:  # Mapping.get
            caller = caller.f_back
        if caller is None or caller.f_code not in self._codes:
            return None
        if code in _READS:
            self._asked.add(name := frame.f_locals["name"])
            self._defaults.setdefault(name, frame.f_back and frame.f_back.f_locals.get("default"))
        if code in _TRAININGS:
            self._flag_as_maybe_unsaved(frame.f_locals["start"], "from which the clients train")
        return self._trace_return if code in _FILLS or code is Server.step.__code__ else None

    def _enter_user_frame(self, frame: FrameType) -> None:
        self._frames.append(frame)
        self._lines.setdefault(frame.f_code, set())
        state = frame.f_locals.get(_optimizer_state_arg_name(frame))
        for name, rows in state.items() if isinstance(state, dict) else ():
            if name in names_referenced_by(frame.f_code).strings:
                self._watch_tensor(f"the optimiser's state {name!r}", rows)

    def _trace_return(self, frame: FrameType, event: str, value: Any) -> Any:
        if event == "return" and isinstance(value, Server):
            self._has_optimizer |= bool(value.state.optimizer)
        elif event == "return" and isinstance(value, Tensor):
            self._on_client_state_read(frame, value)
        return self._trace_return

    def _on_client_state_read(self, frame: FrameType, rows: Tensor) -> None:
        given = frame.f_locals
        name = f"the clients' state {given['name']!r}"
        fill = given.get("fill_P")
        is_again = any(each.rows is rows for each in self._held)
        if is_again and fill is not None and fill.shape == rows.shape and not torch.equal(fill, rows):
            self._flag_as_maybe_unsaved(rows, "and the second argument of rows is only its first value")
        if not is_again:
            self._watch_tensor(name, rows)

    def _watch_tensor(self, name: str, rows: Any) -> None:
        if isinstance(rows, Tensor) and rows.numel():
            self._held.append(_WatchedTensor(name, rows, rows._version, rows.clone()))
            if not rows.any():
                self._suspects.setdefault(name, ZERO)
            elif self._suspects.get(name) == ZERO:
                self._written.add(name)

    def _flag_as_maybe_unsaved(self, rows: Any, why: str) -> None:
        for each in self._held:
            if each.rows is rows:
                self._suspects.setdefault(each.name, why)

    def _trace_user_function(self, frame: FrameType, event: str, value: Any) -> Any:
        self._lines[frame.f_code].add(frame.f_lineno)
        if self._held:
            self._detect_rebound_variables(frame)
        if event == "return":
            self._exit_user_frame(frame)
        return self._trace_user_function

    def _detect_rebound_variables(self, frame: FrameType) -> None:
        """A variable that held state and gets new rows of that shape was meant to update it."""
        for name, value in frame.f_locals.items():
            was = self._variables.pop((id(frame), name), None)
            now = next((each for each in self._held if each.rows is value), None)
            if now:
                self._variables[id(frame), name] = now
            elif was and _is_same_shape_but_unequal(value, was.rows):
                self._suspects[was.name] = f"since {frame.f_code.co_name} only assigns to '{name}'"

    def _exit_user_frame(self, frame: FrameType) -> None:
        self._variables = {key: held for key, held in self._variables.items() if key[0] != id(frame)}
        self._frames.remove(frame)
        state = frame.f_locals.get(_optimizer_state_arg_name(frame))
        for name, rows in state.items() if isinstance(state, dict) else ():
            if all(rows is not each.rows for each in self._held):  # an optimiser may replace its entries
                self._written.add(f"the optimiser's state {name!r}")
        self._written |= {each.name for each in self._held if each.has_been_written}
        if not self._frames:
            self._held.clear()


def _is_same_shape_but_unequal(value: Any, rows: Tensor) -> bool:
    return isinstance(value, Tensor) and value.shape == rows.shape and not torch.equal(value.to(rows), rows)


def _optimizer_state_arg_name(frame: FrameType) -> str:
    """Return the argument ``state`` if the frame is of an optimiser's ``update`` or ``step``; else ""."""
    code = frame.f_code
    is_step = code.co_name in ("update", "step") and code.co_argcount == 5
    return code.co_varnames[3] if is_step else ""


def _lines_with_side_effects(code: CodeType) -> set[int]:
    """Return the lines that call or store something, apart from those that lead straight to ``raise``."""
    starts = dict(dis.findlinestarts(code))
    line = code.co_firstlineno
    found: set[int] = set()
    straight: set[int] = set()  # since the last branch
    for step in dis.get_instructions(code):
        line = starts.get(step.offset) or line
        if step.opname.startswith(("CALL", "STORE_SUBSCR", "STORE_SLICE", "BINARY_OP", "INPLACE")):
            straight.add(line)
        if step.opname == "RAISE_VARARGS":
            straight.clear()
        if "JUMP" in step.opname or step.opname.startswith("RETURN"):
            found |= straight
            straight.clear()
    return found
