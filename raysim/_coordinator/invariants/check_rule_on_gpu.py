"""Tests a user's rule, optimiser and other components on the GPU, so that a run can choose the GPU automatically."""

from __future__ import annotations

import contextlib
import dis
import re
import sys
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

from torch import Tensor

from raysim._coordinator.invariants.definitions import describe_error
from raysim._coordinator.invariants.small_experiment import (
    METHOD,
    SmallExperiment,
    snapshot_user_variables,
    suppress_side_effects,
)
from raysim._core.plugin import Schedule
from raysim._core.user_code.names_in_bytecode import nested_code_objects
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._exchange.rule import Rule
from raysim._experiment.config import own_parts
from raysim._experiment.simulation import Simulation

_OF_CPU = re.compile(r"torch|np|numpy|scipy|cpu|streams|\w+_C")
"""Names by which code usually gets values that are on the CPU."""


def why_rule_may_fail_on_gpu(sim: Simulation) -> str:
    """Return why the user's components in an experiment's rounds may not work on this process's GPU, or ""."""
    parts = [part for part in own_parts(sim) if part.where.startswith(METHOD) and part.where != "loss"]
    parts = [part for part in parts if not isinstance(part.instance, Schedule)]
    name = " and ".join(dict.fromkeys(getattr(part.thing, "__name__", part.where) for part in parts))
    variables = snapshot_user_variables([sim])
    if variables.lasting:
        return f"{name} cannot be tried on it without leaving traces, because of its '{variables.lasting}'"
    of_parts = Snapshot([part.instance or part.thing for part in parts])
    codes = [code for function in of_parts.functions for code in nested_code_objects(function.__code__)]
    # The methods of ``Rule`` run at the server, which is on the CPU either way.
    reached: dict[CodeType, set[int]] = {code: set() for code in codes if not hasattr(Rule, code.co_name)}
    try:
        with suppress_side_effects(variables), _trace_executed_lines(reached):
            SmallExperiment.of(sim, variables, device="cuda")
    except Exception as error:
        return f"in a short trial of {name} on it, {describe_error(error)}"
    holds_tensors = any(isinstance(value, Tensor) for value in of_parts.values)
    for code, lines in reached.items():
        for line, word in _referenced_names_by_line(code):
            if line not in lines and (holds_tensors or _OF_CPU.fullmatch(word)):
                return f"a short trial of {name} did not reach line {line} in {code.co_name}, which may need the CPU"
    return ""


@contextlib.contextmanager
def _trace_executed_lines(reached: dict[CodeType, set[int]]) -> Iterator[None]:
    def trace(frame: FrameType, event: str, value: Any) -> Any:
        if frame.f_code.co_filename not in files or frame.f_code not in reached:
            return None
        reached[frame.f_code].add(frame.f_lineno)
        return trace

    files = {code.co_filename for code in reached}  # faster to look up than code
    debugger = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(debugger)


def _referenced_names_by_line(code: CodeType) -> Iterator[tuple[int, str]]:
    """Yield the attributes and global variables that some code names."""
    starts = dict(dis.findlinestarts(code))
    line = code.co_firstlineno
    for step in dis.get_instructions(code):
        line = starts.get(step.offset) or line
        if step.opcode in dis.hasname:
            yield line, step.argval
