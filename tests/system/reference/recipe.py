"""Clipping, schedules and settings by layer, from their descriptions in the manual."""

import dataclasses
import math
from fnmatch import fnmatchcase
from fractions import Fraction

import torch

import raysim as rs
from tests.system.reference.steps import Steps

S = rs.schedules


def clipped(grad, most):
    """A gradient, as ``clip_grad_norm_`` leaves it."""
    return grad if most is None else grad * min(1, most / (grad.norm().item() + 1e-6))


def value(lr, t):
    """A number, or a schedule at a round or step."""
    if isinstance(lr, S.Step):
        return lr.lr * lr.factor ** (t // lr.every)
    if isinstance(lr, S.WarmUp):
        return value(lr.then, 0) * (t + 1) / (lr.steps + 1) if t < lr.steps else value(lr.then, t - lr.steps)
    if isinstance(lr, S.Cosine):
        return lr.final + (lr.lr - lr.final) * math.cos(math.pi / 2 * min(t, lr.steps) / lr.steps) ** 2
    if isinstance(lr, S.StableDecay):
        fallen = min(1, max(0, t - lr.steps * (1 - lr.decay)) / (lr.steps * lr.decay))
        return lr.lr - fallen * (lr.lr - lr.final)
    return lr


def step_size(w, lr, k=0, steps=1):
    """The size of step k of a client's steps in this round; by default the mean of all."""
    if not getattr(lr, "steps", None):
        return value(lr, w.round)
    local = w.sim.local
    K = Fraction(
        local.steps or Fraction(sum(local.epochs * w.epoch_steps(c) for c in w.clients), len(w.clients))
    )
    buffers = isinstance(w.rule, rs.rules.FedBuff) or getattr(w.rule, "round_is", None) == "buffer"
    finish = 1 if w.rule.waits else Fraction(w.rule.buffer if buffers else 1, w.size)
    begin, end = (w.round * K * finish + K * j / steps for j in (k, k + 1))
    overlaps = {t: min(end, t + 1) - max(begin, t) for t in range(math.floor(begin), math.ceil(end))}
    return sum(value(lr, t) * float(part / (end - begin)) for t, part in overlaps.items())


class LayerSteps:
    """The local optimiser: one for each parameter, with the settings of the entries that match it.

    Args:
        w: the simulator.
    """

    def __init__(self, w):
        self.each = []
        for name, parameter in w.network.module.named_parameters():
            optimizer, factor, changes = w.sim.local.optimizer, 1, {}
            for entry in w.sim.local.layers:
                most = math.inf if entry.max_axes is None else entry.max_axes
                if (
                    any(fnmatchcase(name, p) for p in entry.names)
                    and entry.min_axes <= parameter.dim() <= most
                ):
                    optimizer, factor = entry.optimizer or optimizer, entry.lr_factor or factor
                    given = {"lr": entry.lr, "weight_decay": entry.weight_decay}
                    changes |= {field: v for field, v in given.items() if v is not None}
            matrix = (
                any(fnmatchcase(name, p) for p in getattr(optimizer, "matrices", ())) and parameter.dim() > 1
            )
            steps = Steps(dataclasses.replace(optimizer, **changes), parameter.shape if matrix else None)
            self.each.append((steps, factor, parameter.numel()))

    def step(self, w, x, grad, k, steps):
        """x after step k of so many."""
        sizes = [size for _, _, size in self.each]
        parts = zip(self.each, x.split(sizes), grad.split(sizes), strict=True)
        return torch.cat([s.step(p, g, f * step_size(w, s.of.lr, k, steps)) for (s, f, _), p, g in parts])
