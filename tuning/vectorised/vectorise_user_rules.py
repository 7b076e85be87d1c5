"""How a user's rule that does not declare ``stacks`` is vectorised. Such a rule is called guarded.

The check in ``compare_with_single_runs.py`` sees four rounds, so it cannot show that a norm or a branch is harmless in
round 100. Results therefore do not rest on it alone:

- A client function is called for one trial at a time, with the values of a single run. Only one that provably computes
  number by number gets the rows of several trials, with a column [C, 1] for a number and rows [C, P] for a vector.
- The rounds of all trials take turns, so the stack ends as soon as the rule changes a variable of its own.
"""

from __future__ import annotations

import dis
import functools
import math
import re
from collections.abc import Sequence
from types import CodeType, FunctionType
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.regularisers import correction, proximal
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._core.common.ownership import is_built_in
from raysim._core.user_code.names_in_bytecode import nested_code_objects
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._exchange.rule import Rule
from raysim._experiment.simulation import Simulation
from raysim.rules.averaging import Weighted, local_update
from raysim.rules.fedprox import proximal_update

from .merge_hyperparameters import NotStackable

_KNOWN = (torch, math, np, local_update, proximal_update, proximal, correction)
_BY_NUMBER = "update train gradient lr state rows clone zeros_like add_ sub_ mul_ copy_ sign abs square tanh"
_NOT_BY_NUMBER = re.compile(
    "(STORE|DELETE)_(?!FAST)|DEREF|MAKE_FUNCTION|IMPORT|"
    "JUMP|SUBSCR|SLICE|MATRIX|INPLACE|ITER|UNPACK|EXTEND|_EX|COMPARE|CONTAINS|NOT$|BOOL"
)


def _has_user_defined_attribute(rule: Rule, name: str) -> bool:
    return any(name in vars(cls) for cls in type(rule).__mro__ if not is_built_in(cls))


def _built_in_base(rule: Rule) -> type:
    return next(filter(is_built_in, type(rule).__mro__))


def needs_runtime_guard(rule: Rule) -> bool:
    """Return whether a rule is the user's, does not declare ``stacks``, and extends no rule that cannot stack."""
    if is_built_in(type(rule)) or _has_user_defined_attribute(rule, "stacks"):
        return False
    return rule.waits and (rule.stacks or _built_in_base(rule) in (Rule, Weighted))


def count_client_state_rows(rule: Rule) -> int:
    """Return ``rule.kept_rows``, but 0 instead of the default if a guarded rule's code asks for no rows."""
    is_default = _built_in_base(rule) in (Rule, Weighted) and not _has_user_defined_attribute(
        rule, "kept_rows"
    )
    if not (is_default and needs_runtime_guard(rule)):
        return rule.kept_rows
    return int(rule.own_models or _has_client_state_access(type(rule)))


@functools.lru_cache(maxsize=64)
def _has_client_state_access(cls: type) -> bool:
    codes = (code for function in Snapshot(cls).functions for code in nested_code_objects(function.__code__))
    return any({"state", "rows"} <= set(code.co_names) for code in codes)


class UserRuleGuard:
    """Ends a stack of guarded rules that do what it has not allowed for.

    Args:
        simulations: the trials.
        rows: those that their clients keep.
        P: the length of a model.
    """

    def __init__(self, simulations: Sequence[Simulation], rows: ClientRowStore, P: int) -> None:
        first = simulations[0]
        self._name = type(first.rule).__name__
        self._variables = Snapshot([sim.rule for sim in simulations], is_watched=True)
        self._may_keep = (
            count_client_state_rows(first.rule) or first.uplink or first.local.keep_state or first.keep
        )
        self._rows = rows
        self._P = P

    def check(self, is_thorough: bool = False) -> None:
        """Raise NotStackable if so, and undo the rule's changes, since its runs will begin again."""
        if self._variables.has_changed(is_thorough):
            self._variables.restore()
            raise NotStackable(
                f"{self._name} changes its attributes or global variables, which vectorised runs would share. Keep "
                "what changes in server.state or cohort.state"
            )
        if not self._may_keep and any(rows.shape[-1] >= self._P for rows in self._rows.tensors.values()):
            raise NotStackable(f"the clients of {self._name} keep rows. Declare kept_rows in its class")


def require_vectorisable_calls(calls: Sequence[Exchange]) -> None:
    """Raise NotStackable if a stack cannot answer these requests."""
    if any(each is not None for call in calls for each in (call.group_N, call.hold, call.collect, call.kind)):
        raise NotStackable("the rule takes means by group or by kind of client, or delays them")


def can_merge_requests(calls: Sequence[Exchange]) -> bool:
    """Return whether the values of several trials' requests are equal, or can become columns and rows."""
    columns = zip(*(call.shared for call in calls), strict=True)
    return all(map(_can_merge_values, columns))


def _can_merge_values(values: Sequence[Any]) -> bool:
    if all(isinstance(v, Tensor) and v.dim() <= 1 and v.is_floating_point() for v in values):
        return len({value.shape for value in values}) == 1
    return all(isinstance(v, float) for v in values) or all(
        _is_constant(v) and v == values[0] for v in values
    )


def _is_constant(value: Any) -> bool:
    return value is None or isinstance(value, (int, float, str))


def is_elementwise_function(value: Any, depth: int = 0) -> bool:
    """Return whether a function, with all that it names, cannot tell a column from a number, or rows from a vector."""
    if _is_constant(value) or any(value is known for known in _KNOWN):
        return True
    if not isinstance(value, FunctionType) or depth > 3:
        return False
    defaults = [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
    names = _globals_if_elementwise(value.__code__)
    if names is None or not all(map(_is_constant, defaults)):
        return False
    return all(is_elementwise_function(value.__globals__.get(name, ...), depth + 1) for name in names)


@functools.lru_cache(maxsize=256)
def _globals_if_elementwise(code: CodeType) -> set[str] | None:
    steps = list(dis.get_instructions(code))
    if not all(map(_is_elementwise_instruction, steps)):
        return None
    return {step.argval for step in steps if step.opname == "LOAD_GLOBAL"}


def _is_elementwise_instruction(step: dis.Instruction) -> bool:
    if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return step.argval in _BY_NUMBER.split()
    if step.opname == "BINARY_OP":  # *= changes a column in place, but not a number
        return step.argrepr in ("+", "-", "*", "/", "**")
    return not _NOT_BY_NUMBER.search(step.opname)
