"""Senders and rows for tests of compressors."""

import numpy as np
import torch

from raysim._core import streams
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.sender_state import Sender

NAMES = ("a.weight", "a.bias", "b.weight", "b.bias", "gain")
SHAPES = NamedShapes([torch.Size(s) for s in ((7, 9), (7,), (4, 3, 2), (4,), ())], NAMES)
P = sum(s.numel() for s in SHAPES)


def sender(C, shapes=SHAPES, kept=None, round=0, first=0, seed=0):
    """Return clients first..first+C-1, whose memory is stored in ``kept`` by client and name."""
    kept = {} if kept is None else kept

    def memory(name, fill_P):
        rows = torch.stack([kept.get((first + c, name), fill_P) for c in range(C)])
        for c in range(C):
            kept[first + c, name] = rows[c]
        return rows

    ids = torch.arange(first, first + C)
    named = NamedShapes(shapes, NAMES)
    return Sender(ids.numpy(), streams.key(seed, round, ids), memory, named, (100, seed))


def rows(C, n=P, seed=0):
    """Return normal rows with columns of different scale."""
    rng = np.random.Generator(np.random.PCG64(seed))
    return torch.from_numpy((rng.standard_normal((C, n)) * rng.uniform(0.1, 3, n)).astype(np.float32))


def largest(x, k):
    """Keep the k numbers of a numpy row that are largest by magnitude, ties to the first; others become zero."""
    kept = np.zeros_like(x)
    chosen = np.argsort(-np.abs(x), kind="stable")[:k]
    kept[chosen] = x[chosen]
    return kept


def in_blocks(compressor, x_CP, size, shapes=SHAPES, rounds=1):
    """Return what is received if clients send in blocks of this size, over several rounds with the same rows."""
    kept, received = {}, None
    for round in range(rounds):
        received = torch.cat(
            [
                compressor.apply(
                    x_CP[a : a + size].clone(), sender(len(x_CP[a : a + size]), shapes, kept, round, a)
                )[0]
                for a in range(0, len(x_CP), size)
            ]
        )
    return received


def hoeffding(draws, confidence, width=2.0):
    """Return the largest deviation of a mean of draws from its expectation, with this confidence."""
    return width * np.sqrt(np.log(2 / (1 - confidence)) / (2 * draws))
