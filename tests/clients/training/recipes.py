"""Recipes of local training."""

from torch import optim
from torch.optim import lr_scheduler

import raysim as rs
from tests.clients.recipe_by_hand import Muon, TorchMuon

O, S, R, Layers = rs.optimizers, rs.schedules, rs.rules, rs.optimizers.Layers
STEPS = {"steps": 4, "batch_size": 4, "shuffle": False}
EPOCHS = {"epochs": 2, "batch_size": 4, "shuffle": False}
NO_DECAY = Layers(max_axes=1, weight_decay=0)
warm_cosine = lambda lr: S.WarmUp(steps=3, then=S.Cosine(lr, steps=9))


def torch_warm_cosine(optimizer):
    stages = [
        lr_scheduler.LinearLR(optimizer, 1 / 4, total_iters=3),
        lr_scheduler.CosineAnnealingLR(optimizer, 9),
    ]
    return lr_scheduler.SequentialLR(optimizer, stages, [3])


def chosen(model, test):
    return [p for name, p in model.named_parameters() if test(name.startswith("3."), p.dim() > 1)]


def adamw_groups(model):
    groups = [
        {
            "params": chosen(model, lambda *kind, wanted=(head, matrix): kind == wanted),
            "lr": 0.03 if head else 0.01,
            "weight_decay": 0.5 * matrix,
        }
        for head in (False, True)
        for matrix in (False, True)
    ]
    return [optim.AdamW(groups, eps=1e-4)]


def two_optimizers(model):
    body, head = chosen(model, lambda head, _: not head), chosen(model, lambda head, _: head)
    return [optim.SGD(body, 0.05, weight_decay=0.1), optim.Adam(head, 0.01, eps=1e-4)]


def muon_and_adamw(model):
    hidden = lambda head, matrix: matrix and not head
    others = chosen(model, lambda *kind: not hidden(*kind))
    return [TorchMuon(chosen(model, hidden), 0.02), optim.AdamW(others, 0.01, eps=1e-4)]


sgd = lambda **fields: lambda model: [optim.SGD(model.parameters(), 0.05, **fields)]
RECIPE = rs.Local(
    O.AdamW(warm_cosine(0.01), eps=1e-4, weight_decay=0.5),
    **STEPS,
    keep_state=True,
    clip_norm=0.8,
    accumulate=2,
    layers=[NO_DECAY, Layers("3.*", lr_factor=3)],
)
MUON = rs.Local(O.AdamW(0.01, eps=1e-4), **EPOCHS, layers=Layers("[01].*", min_axes=2, optimizer=Muon(0.02)))
CASES = {
    "clipped": (rs.Local(O.SGD(0.05, weight_decay=0.1), **EPOCHS, clip_norm=0.8), sgd(weight_decay=0.1)),
    "clipped, one step": (rs.Local(O.SGD(0.05), **STEPS | {"steps": 1}, clip_norm=0.3), sgd()),
    "accumulated": (rs.Local(O.SGD(0.05, 0.9), **EPOCHS, accumulate=3), sgd(momentum=0.9)),
    "scheduled": (rs.Local(O.SGD(warm_cosine(0.05)), **STEPS), sgd(), torch_warm_cosine),
    "scheduled, momentum": (
        rs.Local(O.SGD(warm_cosine(0.05), 0.9), **STEPS),
        sgd(momentum=0.9),
        torch_warm_cosine,
    ),
    "two optimisers": (
        rs.Local(
            O.SGD(0.05, weight_decay=0.1),
            **EPOCHS,
            layers=Layers("3.*", optimizer=O.Adam(0.01, eps=1e-4), weight_decay=0),
        ),
        two_optimizers,
    ),
    "everything": (RECIPE, adamw_groups, torch_warm_cosine),
    "Muon": (MUON, muon_and_adamw),
}
