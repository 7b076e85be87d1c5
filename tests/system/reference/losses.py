"""Losses from their formulas."""

import torch

import raysim as rs

L = rs.losses


def loss_of(sim, labels):
    """(outputs, targets) -> the loss of each example, as an experiment has it.

    Args:
        sim: the experiment.
        labels: those of all training examples, before any attack on them.
    """
    if labels.is_floating_point():
        return _of_numbers(sim.loss)
    return _of_classes(sim.loss, labels)


def shifted(loss, plain, shift, share):
    """The loss ``plain`` of shifted scores. Smoothing gives each other label its ``share``, in place of 1 / K."""
    if not isinstance(loss, L.LabelSmoothing):
        return lambda out, y: plain(out + shift, y)
    s, K = loss.smoothing, len(share)
    target = lambda y: torch.where(torch.eye(K, dtype=torch.bool)[y], 1 - s + s / K, s * share)
    return lambda out, y: -(target(y) * (out + shift).log_softmax(1)).sum(1)


def _of_numbers(loss):
    if isinstance(loss, L.Huber):
        far = lambda e: loss.delta * (e - loss.delta / 2)
        return lambda out, y: torch.where((e := (out - y).abs()) <= loss.delta, e**2 / 2, far(e)).sum(1)
    return lambda out, y: (out - y).square().sum(1) / 2


def _of_classes(loss, labels):
    log_p = lambda out: out - out.exp().sum(1, keepdim=True).log()
    right = lambda out, y: log_p(out)[torch.arange(len(y)), y]
    if isinstance(loss, L.ClassWeights):
        inner, count = _of_classes(loss.loss, labels), labels.bincount().double()
        weight = len(labels) / (len(count) * count)  # every class occurs
        return lambda out, y: weight[y] * inner(out, y)
    if isinstance(loss, L.LabelSmoothing):
        s = loss.smoothing
        return lambda out, y: -(1 - s) * right(out, y) - s * log_p(out).mean(1)
    if isinstance(loss, L.Focal):
        return lambda out, y: -((1 - right(out, y).exp()) ** loss.gamma) * right(out, y)
    return lambda out, y: -right(out, y)
