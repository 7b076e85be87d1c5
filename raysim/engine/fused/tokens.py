"""An embedding before the linear layers, on one client's batch, compiled by Numba.

The backward pass adds to the vectors of the batch's tokens alone, example after example.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from raysim.engine.fused.compile import inlined, inner


class Table(NamedTuple):
    """An embedding, whose vectors are the first numbers of a client's row.

    Args:
        size: numbers in all vectors.
        width: numbers in a vector.
        tokens: number of tokens in an example.
    """

    size: int
    width: int
    tokens: int


class Tokens(NamedTuple):
    """An embedding with memory for a batch.

    Args:
        table: the embedding.
        begin: where the vector of each token of the batch begins, [B, tokens].
        features: inputs of the linear layers.
        features_grad: their gradients.
    """

    table: Any
    begin: Any
    features: Any
    features_grad: Any


@inlined
def tokens_for(table, B, features):
    """Memory for batches of at most B examples."""
    f4 = np.float32
    return Tokens(
        table, np.empty((B, table.tokens), np.int64), np.empty((B, features), f4), np.empty((B, features), f4)
    )


@inner
def look_up(tokens, w, x):
    """Write the vectors of the tokens x, [B, >= tokens], side by side."""
    (_, width, number), features = tokens.table, tokens.features
    for i in range(len(x)):
        for j in range(number):
            at = np.int64(x[i, j]) * width
            tokens.begin[i, j] = at
            for c in range(width):
                features[i, j * width + c] = w[at + c]


@inner
def look_up_back(tokens, source, target, beta, alpha, B):
    """Target <- beta source + alpha gradient for the embedding."""
    (size, width, number), grad = tokens.table, tokens.features_grad
    if beta != 1 or source.ctypes.data != target.ctypes.data:
        for j in range(size):
            target[j] = beta * source[j] if beta != 0 else np.float32(0)
    for i in range(B):
        for j in range(number):
            at = tokens.begin[i, j]
            for c in range(width):
                target[at + c] += alpha * grad[i, j * width + c]
