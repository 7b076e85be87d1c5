"""The forward and backward pass through a network's stages, compiled by Numba.

Each kind of stage has a record of its sizes and two kernels, which are compiled when a network first needs them and
called by their addresses. A kernel takes the record, the ``PASS`` and the number of an example. Stages that follow each
other take one example after the other, so that its numbers stay in the cache; a stage that is ``whole`` takes the batch
in a single call.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
from llvmlite import ir
from numba import from_dtype, int64, types
from numba.extending import intrinsic

from raysim._clients.neural_network.tracing.layer_descriptions import FROZEN
from raysim._clients.numba_kernels.array_views import address, numbers_at
from raysim._clients.numba_kernels.compile import LazyCompiledFunction, inlined, inner


def fields(integers: str, floats: str = "") -> np.dtype:
    """Return the type of a record with these names."""
    kinds = ((integers, np.int64), (floats, np.float32))
    return np.dtype([(name, kind) for names, kind in kinds for name in names.split()], align=True)


PASS = fields(
    "memory shared row examples w source target keys after constants coming ahead resumes", "beta alpha"
)
"""What all stages of a pass have in common. It computes target <- beta source + alpha gradient at the parameters w.

memory            address of ``shared`` numbers that examples use in turn, followed by a ``row`` of numbers for each
examples          their number
w, source, target addresses of rows, which may be the same
keys              address of a key for each dropout
after             address for the running statistics after the batch
constants         address of the frozen parameters
coming            address of the addresses of the next batch's inputs, ``ahead`` of them, to load into the cache
resumes           1 if the memory holds a forward pass already, and the loss's gradient in place of its outputs
"""
RECORD, FORWARD, BACKWARD, WHOLE = range(4)
"""Columns of a table of stages: addresses of the record and the kernels (0 if no gradient is needed), and 1 or 0."""


def record(integers: str = "", floats: str = "") -> np.dtype:
    """Return the type of a stage's record, with further fields.

    All have the places of an example's inputs x and outputs y, which may be the same, and of their gradients dx and dy;
    the ``size`` of x; ``passes``, which is 1 if an earlier stage needs dx; and whether it trains weight and bias.
    """
    return fields(f"x y dx dy size passes trains_weight trains_bias {integers}", floats)


def kernel(stage: np.dtype) -> Callable[[Callable[..., None]], LazyCompiledFunction]:
    """Return a decorator of a kernel for this type of record."""
    return lambda function: LazyCompiledFunction(
        function, types.void(from_dtype(stage), from_dtype(PASS), int64)
    )


@inner
def example_address(now, place, i):
    """Return the address of a place in memory, for example i."""
    return now.memory + 4 * (place + (i * now.row if place >= now.shared else 0))


@inlined
def example_buffer_view(now, place, i, size):
    """Return a view of example i's numbers at a place in memory."""
    return numbers_at(example_address(now, place, i), size)


@inner
def parameter_address(now, column):
    """Return the address of a parameter, in the client's row or among the constants."""
    return now.w + 4 * column if column >= 0 else now.constants + 4 * (FROZEN - column)


@inner
def add_gradient(now, column, gradient):
    """Target <- beta source + alpha gradient for one number. As in BLAS, beta = 0 ignores the source, even NaN."""
    old = now.beta * numbers_at(now.source + 4 * column, 1)[0] if now.beta != 0 else np.float32(0)
    numbers_at(now.target + 4 * column, 1)[0] = now.alpha * gradient + old


@intrinsic
def _call(context: Any, function: Any, stage: Any, now: Any, i: Any) -> Any:
    def emit(context: Any, b: Any, signature: Any, arguments: Any) -> Any:
        function, stage, now, i = arguments
        kind = ir.FunctionType(ir.VoidType(), [now.type, now.type, i.type])
        b.call(b.inttoptr(function, kind.as_pointer()), [b.inttoptr(stage, now.type), now, i])
        return context.get_dummy_value()

    return types.void(int64, int64, now, int64), emit


call: Any = _call  # Numba supplies its first argument


@inner
def run(stages, now, column, first, end, step):
    """Call one kernel of the stages from ``first`` to before ``end``, which is after or before it."""
    while first != end:
        whole, last = stages[first, WHOLE], first + step
        while not whole and last != end and not stages[last, WHOLE]:
            last += step
        for i in range(1 if whole else now.examples):
            for s in range(first, last, step):
                if stages[s, column]:
                    call(stages[s, column], stages[s, RECORD], now, i)
        first = last


@inner
def forward(stages, now, w, examples):
    """Compute the outputs for the inputs of some examples, at the parameters w."""
    now.w, now.examples = address(w), examples
    run(stages, now, FORWARD, 0, len(stages), 1)


@inner
def backward(stages, now, source, target, beta, alpha):
    """Target <- beta source + alpha gradient, once the loss's gradient has replaced the outputs."""
    now.source, now.target, now.beta, now.alpha = address(source), address(target), beta, alpha
    run(stages, now, BACKWARD, len(stages) - 1, -1, -1)
