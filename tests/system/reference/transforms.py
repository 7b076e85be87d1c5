"""What happens to vectors on their way: attacks, clipping and compressors, from their definitions."""

import math
from fnmatch import fnmatchcase

import torch

import raysim as rs
from raysim._core import streams
from tests.system.reference.floats import in_blocks
from tests.system.reference.tiles import binned, cosines, largest_in_tiles

C, A = rs.compressors, rs.attacks


class Shapes(list):
    """Of the model's layers, with their ``names``."""


def compressed(of, vector, shapes, memory):
    """(what arrives of a vector, its bits).

    Args:
        of: the compressor.
        vector: what is sent.
        shapes: of the model's layers.
        memory: what the sender keeps, to be renewed.
    """
    number = len(vector)
    if isinstance(of, C.Feedback):
        whole = vector + of.decay * memory.get("left", 0)
        inner = of.compressor
        if isinstance(inner, C.Sign):  # a single bit each, for the memory takes back what becomes of zeros
            sent, bits = torch.where(whole < 0, -1, 1) * _scales(whole, shapes), number + 32 * len(shapes)
        else:
            sent, bits = compressed(inner, whole, shapes, memory)
        memory["left"] = whole - sent
        return sent, bits
    if isinstance(of, C.TopK):
        k = max(1, round(of.fraction * number))
        sent = torch.zeros_like(vector)
        chosen = vector.abs().argsort(descending=True, stable=True)[:k]
        sent[chosen] = vector[chosen]
        return sent, min(k * (32 + math.ceil(math.log2(number))), 32 * number)
    if isinstance(of, C.TileTopK):
        layers, bits = largest_in_tiles(of, vector, shapes)
        chosen, sent = [at for layer in layers for at in layer], torch.zeros_like(vector)
        values = vector[chosen], 32 * len(chosen)
        if of.values:
            values = compressed(of.values, values[0], [torch.Size([len(at)]) for at in layers], memory)
        sent[chosen] = values[0]
        return sent, bits + values[1]
    if isinstance(of, C.Bins):
        sent = torch.cat([binned(of, layer) for layer in _layers(vector, shapes)])
        return sent, of.bits * number + 32 * 2**of.bits * len(shapes)
    if isinstance(of, C.ByLayer):
        return _by_layer(of, vector, shapes)
    if isinstance(of, C.DCT):
        sent, bits = compressed(of.compressor, cosines(vector, shapes, of.tile), shapes, memory)
        return cosines(sent, shapes, of.tile, back=True), bits
    if isinstance(of, C.Sign):
        return _signs(of, vector, shapes)
    raise NotImplementedError(of)


def shares_factors(of):
    """Whether a transform is the published PowerSGD, with error feedback."""
    return isinstance(of, C.Feedback) and isinstance(of.compressor, C.PowerSGD) and of.compressor.shared


def _is_factored(shape):
    return len(shape) == 2 and shape.numel() > sum(shape)


def of_rank_one(mean, shapes, memory, seed):
    """PowerSGD's result for the clients' mean. test_published_forms.py has the loop over single workers."""
    whole, sent = mean + memory.get("left", 0), []
    widths = [shape[1] for shape in shapes if _is_factored(shape)]
    first = iter(streams.normal(streams.key(seed, "powersgd"), sum(widths)).double().split(widths))
    for i, (layer, shape) in enumerate(zip(_layers(whole, shapes), shapes, strict=True)):
        if _is_factored(shape):
            p = torch.nn.functional.normalize(
                layer.view(shape) @ memory.get(i, next(first)), dim=0, eps=1e-300
            )
            memory[i] = layer.view(shape).T @ p
        sent.append(torch.outer(p, memory[i]).flatten() if _is_factored(shape) else layer)
    memory["left"] = whole - torch.cat(sent)
    return torch.cat(sent)


def _signs(of, vector, shapes):
    number = len(vector)
    zeros, bits = int((vector == 0).sum()), number
    if of.scale == "none":
        sent = torch.sign(vector)
    else:
        sent = torch.sign(vector) * _scales(vector, shapes)
        bits += 32 * len(shapes)
    return sent, 0 if zeros == number else bits + (number - zeros if zeros else 0)


def _by_layer(of, vector, shapes):
    """Each layer in floats of four bits, or as it is."""
    found = []
    for name, layer in zip(shapes.names, _layers(vector, shapes), strict=True):
        own = of.matching if any(fnmatchcase(name, pattern) for pattern in of.names) else of.others
        found.append(in_blocks(own, layer) if own else (layer, 32 * len(layer)))
    return torch.cat([sent for sent, _ in found]), sum(bits for _, bits in found)


def quantises(of):
    """Whether a transform sends every number in fewer bits."""
    return (
        quantises(of.compressor)
        if isinstance(of, (C.Feedback, C.DCT))
        else isinstance(of, (C.Sign, C.Bins, C.ByLayer))
    )


def _layers(vector, shapes):
    return vector.split([shape.numel() for shape in shapes])


def _scales(vector, shapes):
    """Each number's mean magnitude in its layer."""
    return torch.cat([part.abs().mean().expand(len(part)) for part in _layers(vector, shapes)])


def sent(transform, rows, shapes, memories):
    """What one transform makes of what all clients send.

    Args:
        transform: of the uplink, or a rule's own function (vector, memory) -> (what arrives, bits).
        rows: by client.
        shapes: of the model's layers.
        memories: by client, what it keeps for this message.

    Returns:
        The rows, and the bits of each; None where they stay as they were.
    """
    if isinstance(transform, rs.privacy.Clip):
        return {c: row * min(1, transform.norm / row.norm()) for c, row in rows.items()}, None
    if isinstance(transform, (A.LabelFlip, A.Backdoor)):
        return rows, None
    if isinstance(transform, rs.parts.Attack):
        honest = {c: row for c, row in rows.items() if c.number not in transform.hostile}
        return {c: row if c in honest else _lie(transform, row, honest) for c, row in rows.items()}, None
    if shares_factors(transform):  # see ``of_rank_one``
        return rows, dict.fromkeys(rows, 32 * sum(sum(s) if _is_factored(s) else s.numel() for s in shapes))
    send = (
        transform if callable(transform) else lambda row, memory: compressed(transform, row, shapes, memory)
    )
    found = {c: send(row, memories[c]) for c, row in rows.items()}
    return {c: row for c, (row, _) in found.items()}, {c: bits for c, (_, bits) in found.items()}


def _lie(attack, row, honest):
    """What a hostile client sends in place of its row."""
    if isinstance(attack, A.SignFlip):
        return -attack.scale * row
    if isinstance(attack, A.Scale):
        return attack.factor * row
    if not honest:
        return torch.zeros_like(row)
    if isinstance(attack, A.InnerProduct):
        return -attack.scale * sum(honest.values()) / len(honest)
    if isinstance(attack, A.Mimic):
        return honest[min(honest, key=lambda c: c.number)]
    raise NotImplementedError(attack)
