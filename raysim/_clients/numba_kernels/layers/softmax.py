"""The softmax of an example's numbers, and its logarithm."""

from __future__ import annotations

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import Softmax
from raysim._clients.numba_kernels.exp_and_log import exp, log
from raysim._clients.numba_kernels.forward_backward import example_buffer_view, kernel, record
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder

SOFTMAX = record("p log")


def add_softmax_stage(builder: ProgramBuilder, stage: Softmax) -> None:
    """Add a softmax."""
    builder.add(SOFTMAX, softmax, softmax_backward, p=Buffer(builder.size, each=True), log=stage.log)


@kernel(SOFTMAX)
def softmax(stage, now, i):
    """Keep the probabilities p, and replace x by p or by ln p."""
    x, p = example_buffer_view(now, stage.x, i, stage.size), example_buffer_view(now, stage.p, i, stage.size)
    largest, mass = np.float64(x[0]), 0.0
    for j in range(1, len(x)):
        largest = max(largest, np.float64(x[j]))
    for j in range(len(x)):
        part = exp(x[j] - largest)
        p[j] = part
        mass += part
    shift = largest + log(mass)
    for j in range(len(x)):
        p[j] /= mass
        x[j] = np.float32(x[j] - shift) if stage.log else p[j]


@kernel(SOFTMAX)
def softmax_backward(stage, now, i):
    """Replace the gradient g by p (g - <g, p>), or for the logarithm by g - p Σ g."""
    g, p, total = (
        example_buffer_view(now, stage.dx, i, stage.size),
        example_buffer_view(now, stage.p, i, stage.size),
        0.0,
    )
    for j in range(len(g)):
        total += g[j] if stage.log else g[j] * p[j]
    for j in range(len(g)):
        g[j] = g[j] - p[j] * total if stage.log else p[j] * (g[j] - total)
