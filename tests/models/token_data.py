"""Small data for language models."""

import numpy as np

import raysim as rs

TOKENS, LENGTH, WIDTH, LAYERS, HEADS = 11, 7, 12, 2, 3


def text(examples=40):
    """Sequences that count upwards modulo the number of tokens."""
    start = np.arange(examples)[:, None] * 3
    window = (start + np.arange(LENGTH + 1)) % TOKENS
    return rs.data.Arrays(window[:, :-1], window[:, 1:], window[:8, :-1], window[:8, 1:], classes=TOKENS)
