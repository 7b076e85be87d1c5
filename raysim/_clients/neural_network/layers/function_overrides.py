"""Replace some of torch's functions while a network computes."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Mapping
from typing import Any

from torch.nn import functional as F
from torch.overrides import TorchFunctionMode

from raysim._core.machine.torch_internals import count_modes, mode_at

Functions = Mapping[Any, Callable[..., Any]]
"""A mapping from torch's functions to their replacements."""


class ReplacedFunctions(TorchFunctionMode):
    """A context in which other functions replace some of torch's.

    It also replaces those that a function of ``torch.nn.functional`` calls, such as attention in
    ``F.multi_head_attention_forward``.

    Args:
        functions: the functions and their replacements.
    """

    def __init__(self, functions: Functions) -> None:
        super().__init__()
        self.functions = functions

    def replacement(self, function: Any) -> Callable[..., Any] | None:
        """Return the replacement for one of torch's functions; None if it has none."""
        return self.functions.get(function)

    def __torch_function__(self, func: Any, types_: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Call the replacement, if there is one."""
        kwargs = kwargs or {}
        replacement = self.replacement(func)
        if replacement is not None:
            return replacement(*args, **kwargs)
        if (
            isinstance(func, types.FunctionType)
            and func.__globals__ is vars(F)
            and not _is_replaced_outside(func)
        ):
            with self:
                return _copy_without_override_check(func)(*args, **kwargs)
        return func(*args, **kwargs)


def _is_replaced_outside(function: Any) -> bool:
    """Return whether an enclosing context replaces a function, which it must then get as a whole."""
    modes = map(mode_at, range(count_modes()))
    return any(isinstance(mode, ReplacedFunctions) and function in mode.functions for mode in modes)


@functools.cache
def _copy_without_override_check(function: types.FunctionType) -> types.FunctionType:
    """Copy a function of ``torch.nn.functional`` so that only the functions it calls check for overrides."""
    names = ("has_torch_function", "has_torch_function_unary", "has_torch_function_variadic")
    variables = {**function.__globals__, **dict.fromkeys(names, lambda *_: False)}
    copy = types.FunctionType(
        function.__code__, variables, function.__name__, function.__defaults__, function.__closure__
    )
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy
