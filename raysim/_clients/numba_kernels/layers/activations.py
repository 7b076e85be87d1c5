"""Elementwise activation functions and their backward pass.

Each returns its value and its slope at x, given the stage's constants a and b. They compute in float32 without calls of
libraries, so that the compiler can use vectors and all CPUs give bit-identical results. Their errors are below 1e-6.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from types import FunctionType
from typing import Any

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import Activation
from raysim._clients.numba_kernels.compile import LazyCompiledFunction, inlined
from raysim._clients.numba_kernels.exp_and_log import exp32, expm1
from raysim._clients.numba_kernels.forward_backward import example_buffer_view, kernel, record
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder

SLOPES = record("slopes", "a b")
ZERO, HALF, ONE, TWO, THREE = map(np.float32, [0, 0.5, 1, 2, 3])
KERNELS: dict[str, LazyCompiledFunction] = {}
"""The forward kernels by the names of the activations."""


def add_activation_stage(builder: ProgramBuilder, stage: Activation) -> None:
    """Add an activation."""
    slopes = Buffer(builder.size, each=True)
    builder.add(SLOPES, KERNELS[stage.name], activation_backward, slopes=slopes, a=stage.a, b=stage.b)


def _activation_forward(stage, now, i):
    x, slopes, a, b = (
        example_buffer_view(now, stage.x, i, stage.size),
        example_buffer_view(now, stage.slopes, i, stage.size),
        stage.a,
        stage.b,
    )
    for j in range(len(x)):
        x[j], slopes[j] = _function(x[j], a, b)


_function: Any = None  # each activation has a copy of ``_activation_forward`` in which this is its function


def activation(function: Callable[..., Any]) -> Any:
    """Decorator that gives a function its kernel. A closure would not do, since Numba cannot cache it."""
    own = FunctionType(_activation_forward.__code__, globals() | {"_function": inlined(function)})
    own.__qualname__ = function.__name__
    KERNELS[function.__name__] = kernel(SLOPES)(own)
    return inlined(function)


@kernel(SLOPES)
def activation_backward(stage, now, i):
    """Multiply the gradient by the slopes that the forward pass has kept."""
    dx, slopes = (
        example_buffer_view(now, stage.dx, i, stage.size),
        example_buffer_view(now, stage.slopes, i, stage.size),
    )
    for j in range(len(dx)):
        dx[j] *= slopes[j]


@activation
def relu(x, a, b):
    """Return max(x, 0)."""
    return ZERO if x < ZERO else x, ONE if x > ZERO else ZERO


@activation
def leaky_relu(x, a, b):
    """Return x above zero, and a x below."""
    slope = ONE if x > ZERO else a
    return slope * x, slope


@activation
def clamp(x, a, b):
    """Return the nearest number from a to b."""
    y = a if x < a else x
    return b if y > b else y, ONE if (x > a) & (x < b) else ZERO


@activation
def affine(x, a, b):
    """Return a x + b."""
    return a * x + b, a


@activation
def tanh(x, a, b):
    """Return (e^2x - 1) / (e^2x + 1)."""
    e = expm1(TWO * x)
    y = e / (e + TWO)
    return y, ONE - y * y


@activation
def sigmoid(x, a, b):
    """Return 1 / (1 + e^-x)."""
    y = ONE / (ONE + exp32(-x))
    return y, y * (ONE - y)


@activation
def silu(x, a, b):
    """Return x sigmoid(x)."""
    s = ONE / (ONE + exp32(-x))
    return x * s, s + x * s * (ONE - s)


SIXTH = np.float32(1 / 6)


@activation
def hard_sigmoid(x, a, b):
    """Return the nearest number to x / 6 + 1 / 2 from 0 to 1."""
    y = ZERO if x < -THREE else (x + THREE) * SIXTH
    return ONE if x > THREE else y, SIXTH if abs(x) < THREE else ZERO


@activation
def hard_swish(x, a, b):
    """Return x hard_sigmoid(x) (Howard et al. 2019, arXiv:1905.02244)."""
    s, slope = hard_sigmoid(x, a, b)
    return x * s, s + x * slope


@activation
def elu(x, a, b):
    """Return b x above zero, and a b (e^x - 1) below."""
    below = a * expm1(x)
    return b * (x if x > ZERO else below), b * (ONE if x > ZERO else below + a)


DENSITY = np.float32(1 / math.sqrt(2 * math.pi))
P, B1, B2, B3, B4, B5 = map(
    np.float32, [0.2316419, 0.31938153, -0.356563782, 1.781477937, -1.821255978, 1.330274429]
)
SCALE, CUBIC = map(np.float32, [2 * math.sqrt(2 / math.pi), 0.044715])


@activation
def gelu(x, a, b):
    """Return x Φ(x), with the normal distribution Φ by formula 26.2.17 of Abramowitz and Stegun."""
    density, t = DENSITY * exp32(-HALF * x * x), ONE / (ONE + P * abs(x))
    tail = density * t * (B1 + t * (B2 + t * (B3 + t * (B4 + t * B5))))
    below = tail if x < ZERO else ONE - tail
    return x * below, below + x * density


@activation
def gelu_tanh(x, a, b):
    """Return x (1 + tanh(sqrt(2 / π) (x + 0.044715 x³))) / 2 (Hendrycks and Gimpel 2016, arXiv:1606.08415)."""
    square = CUBIC * x * x
    s = ONE / (ONE + exp32(-SCALE * x * (ONE + square)))
    return x * s, s + x * s * (ONE - s) * SCALE * (ONE + THREE * square)
