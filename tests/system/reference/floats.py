"""Small floats in blocks, by searching the list of all their values."""

import torch

MAGNITUDES = {"e2m1": (0, 0.5, 1, 1.5, 2, 3, 4, 6), "e3m0": (0, 0.25, 0.5, 1, 2, 4, 8, 16)}


def in_blocks(of, layer):
    """(a layer in floats of four bits, its bits). Ties go down, which raysim's need not."""
    sizes = layer.new_tensor(MAGNITUDES[of.format])
    sent = []
    for block in layer.split(of.block or len(layer)):
        values = sizes * block.abs().max() / sizes[-1]
        nearest = (block.abs()[:, None] - values).abs().argmin(1)
        sent.append(block.sign() * values[nearest])
    return torch.cat(sent), 4 * len(layer) + 32 * len(sent)
