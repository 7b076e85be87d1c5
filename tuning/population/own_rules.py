"""Recognises rules of the user's that are safe to vectorise, from their byte code.

Vectorised runs give a client function a column [C, 1] for a number, and rows [C, P] for a vector. Arithmetic on each
number cannot tell the difference, but a norm, an index or a branch can. And the rounds of all runs take turns, so a
rule must keep nothing in itself or in its module. Whatever is not listed here counts as unsafe.
"""

from __future__ import annotations

import dis
import functools
import math
import re
from collections.abc import Callable
from types import FunctionType
from typing import Any

import numpy as np
import torch

from raysim import spec
from raysim.channel.clients import Clients
from raysim.core.plugin import fields_of
from raysim.core.server import Server
from raysim.engine.terms import correction, proximal
from raysim.rule import Rule
from raysim.rules.averaging import local_update
from raysim.rules.fedprox import proximal_update

_KNOWN = (torch, math, np, local_update, proximal_update, proximal, correction)
_MAY_DEFINE = {
    "round",
    "check",
    "tuned_fields",
    "neutral_values",
    "rows_sent",
    "kept_rows",
    "exchanges",
    "_abc_impl",
}
_AT_CLIENTS = "update train gradient lr state rows clone zeros_like add_ sub_ mul_ copy_ sign abs square tanh"
_AT_SERVER = "mean sum note number total participation round x_P state at step"
_KEEPING = re.compile(r"_.*|.*_|append|extend|insert|update|setdefault|pop|clear|save|load")
_BUILT_IN = ("abs", "float", "int", "len", "max", "min", "range")
_STATEFUL = re.compile("(STORE|DELETE)_(?!FAST)|DEREF|MAKE_FUNCTION|IMPORT")
_NOT_BY_NUMBER = re.compile(
    "JUMP|SUBSCR|SLICE|MATRIX|INPLACE|ITER|UNPACK|EXTEND|_EX|COMPARE|CONTAINS|NOT$|BOOL"
)


def is_safe_to_vectorise(rule: Rule) -> bool:
    """Return whether a user's rule, which says nothing about it, gives the results of single runs."""
    return _is_safe_class(type(rule)) and not any(spec.own_parts(rule))


@functools.lru_cache(maxsize=64)
def _is_safe_class(cls: type) -> bool:
    if cls.__bases__ != (Rule,) or cls.__module__.startswith("raysim."):
        return False
    names = {name for name in vars(cls) if not name.startswith("__")}
    further = names - _MAY_DEFINE - {field.name for field in fields_of(cls)}
    has_constants = all(_is_constant(vars(cls)[name]) and not hasattr(Rule, name) for name in further)
    has_own_start = "__post_init__" in vars(cls) or ("__init__" in vars(cls) and not fields_of(cls))
    return has_constants and not has_own_start and _is_safe(vars(cls).get("round"), _suits_server)


def _is_constant(value: Any) -> bool:
    return value is None or isinstance(value, (int, float, str))


def _is_safe(function: Any, suits: Callable[[dis.Instruction], bool], depth: int = 0) -> bool:
    """Return whether all instructions of some code can be vectorised. It may name further client functions."""
    if not isinstance(function, FunctionType) or depth > 4:
        return False
    defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    steps = list(dis.get_instructions(function))
    if not all(map(_is_constant, defaults)) or any(_STATEFUL.search(s.opname) or not suits(s) for s in steps):
        return False
    for name in {step.argval for step in steps if step.opname == "LOAD_GLOBAL"}:
        if name not in function.__globals__:
            is_safe = suits is _suits_server and name in _BUILT_IN
        else:
            value = function.__globals__[name]
            is_known = _is_constant(value) or any(value is known for known in _KNOWN)
            is_safe = is_known or _is_safe(value, _suits_clients, depth + 1)
        if not is_safe:
            return False
    return True


def _suits_server(step: dis.Instruction) -> bool:
    if step.opname not in ("LOAD_ATTR", "LOAD_METHOD") or step.argval in _AT_SERVER.split():
        return True
    is_of_raysim = hasattr(Clients, step.argval) or hasattr(Server, step.argval)
    return not (is_of_raysim or _KEEPING.fullmatch(step.argval))


def _suits_clients(step: dis.Instruction) -> bool:
    if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return step.argval in _AT_CLIENTS.split()
    if step.opname == "BINARY_OP":  # *= would change a column for the next block too
        return step.argrepr in ("+", "-", "*", "/", "**")
    return not _NOT_BY_NUMBER.search(step.opname)
