"""An embedding. The backward pass adds to the vectors of the batch's tokens alone, example after example."""

from __future__ import annotations

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import Embedding
from raysim._clients.numba_kernels.array_views import numbers_at
from raysim._clients.numba_kernels.forward_backward import (
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import ProgramBuilder

EMBEDDING = record("number width weight padding")


def add_embedding_stage(builder: ProgramBuilder, stage: Embedding) -> None:
    """Add an embedding, whose inputs are tokens as float32."""
    add_reorder_stage(builder, np.arange(builder.size))
    out = builder.values(np.arange(builder.size * stage.width))
    builder.add(EMBEDDING, look_up, embedding_backward, out, whole=True, **vars(stage))


@kernel(EMBEDDING)
def look_up(stage, now, _):
    """Write the vectors of the tokens side by side."""
    width, w = stage.width, numbers_at(parameter_address(now, stage.weight), stage.number * stage.width)
    for i in range(now.examples):
        x, y = (
            example_buffer_view(now, stage.x, i, stage.size),
            example_buffer_view(now, stage.y, i, stage.size * width),
        )
        for j in range(len(x)):
            vector, to = w[np.int64(x[j]) * width :], y[j * width :]
            for c in range(width):
                to[c] = vector[c]


@kernel(EMBEDDING)
def embedding_backward(stage, now, _):
    """Target <- beta source + alpha gradient."""
    width, size, beta, alpha = stage.width, stage.number * stage.width, now.beta, now.alpha
    source, target = (
        numbers_at(now.source + 4 * stage.weight, size),
        numbers_at(now.target + 4 * stage.weight, size),
    )
    if beta != 1 or now.source != now.target:
        for j in range(size):
            target[j] = beta * source[j] if beta != 0 else np.float32(0)
    for i in range(now.examples):
        x, dy = (
            example_buffer_view(now, stage.x, i, stage.size),
            example_buffer_view(now, stage.dy, i, stage.size * width),
        )
        for j in range(len(x)):
            token = np.int64(x[j])
            vector, gradient = target[token * width :], dy[j * width :]
            for c in range(width if token != stage.padding else 0):
                vector[c] += alpha * gradient[c]
