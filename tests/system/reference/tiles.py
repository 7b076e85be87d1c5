"""Top-k in tiles, bins and the cosine transform, from their definitions, on one vector."""

import math

import torch


def tiles(shapes, side):
    """For each layer its tiles, as matrices of positions in the vector."""
    first = 0
    for shape in shapes:
        places = first + torch.arange(shape.numel()).view(shape[0] if len(shape) > 1 else 1, -1)
        height, width = (max(d for d in range(1, side + 1) if n % d == 0) for n in places.shape)
        yield [tile for band in places.split(height) for tile in band.split(width, 1)]
        first += shape.numel()


def largest_in_tiles(of, vector, shapes):
    """For each layer the positions that ``TileTopK`` sends, and the bits of all positions."""
    layers, bits = [], 0
    for layer in tiles(shapes, of.tile):
        layers.append([])
        for tile in map(torch.flatten, layer):
            n = len(tile)
            k = min(of.k, n) if of.k else max(1, round(of.fraction * n))
            layers[-1] += sorted(tile[vector[tile].abs().argsort(descending=True, stable=True)[:k]].tolist())
            bits += 0 if k == n else min(n, k * math.ceil(math.log2(n)))
    return layers, bits


def binned(of, values):
    """One layer as ``Bins`` leaves it."""
    number, deviation = 2**of.bits, values.std().item() if len(values) > 1 else 0
    bins = (values - values.mean()) / (of.span * deviation / number or 1)
    bins = (bins.round() + number // 2).clamp(0, number - 1)
    return sum(torch.where(bins == own, values[bins == own].mean(), 0) for own in bins.unique())


def cosines(vector, shapes, side, back=False):
    """The vector's coefficients, or the vector of these coefficients."""
    out = torch.empty_like(vector)
    for tile in (tile for layer in tiles(shapes, side) for tile in layer):
        left, right = (_basis(n).T if back else _basis(n) for n in tile.shape)
        out[tile] = left @ vector[tile] @ right.T
        if back:
            out[tile] *= out[tile].abs() >= 2**-20 * out[tile].abs().max()
    return out


def _basis(n):
    entry = lambda j, i: math.sqrt((2 if j else 1) / n) * math.cos(math.pi * (i + 0.5) * j / n)
    return torch.tensor([[entry(j, i) for i in range(n)] for j in range(n)], dtype=torch.float64)
