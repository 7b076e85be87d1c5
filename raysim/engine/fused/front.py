"""The layers before the linear ones: convolutions or an embedding. Numba dispatches by type."""

from __future__ import annotations

from typing import Any

from numba import types
from numba.extending import overload

from raysim.engine.fused.compile import INNER, OPTIONS
from raysim.engine.fused.images import images_for, look as look_at, look_back as look_at_back
from raysim.engine.fused.tokens import Table, Tokens, look_up, look_up_back, tokens_for


def _is(front: Any, kind: type) -> bool:
    return getattr(front, "instance_class", None) is kind


def memory_for(front: Any, B: int, features: int) -> Any:
    """Memory for batches of at most B examples, given an ``images.describe`` or a ``Table``; None for None."""


def look(front: Any, w: Any, x: Any) -> Any:
    """Write the inputs of the linear layers to ``front.features``, for the inputs x of the network, [B, >= I]."""


def look_back(front: Any, source: Any, target: Any, beta: Any, alpha: Any, B: Any) -> Any:
    """Target <- beta source + alpha gradient for the parameters before the linear layers, after a backward pass."""


@overload(memory_for, jit_options=OPTIONS)
def _memory_for(front, B, features):
    if isinstance(front, types.NoneType):
        return lambda front, B, features: None
    if _is(front, Table):
        return lambda front, B, features: tokens_for(front, B, features)
    return lambda front, B, features: images_for(front, B, features)


@overload(look, jit_options=INNER, strict=False)
def _look(front, w, x):
    return (look_up if _is(front, Tokens) else look_at).py_func


@overload(look_back, jit_options=INNER, strict=False)
def _look_back(front, source, target, beta, alpha, B):
    return (look_up_back if _is(front, Tokens) else look_at_back).py_func
