"""Experiments whose clients share their data."""

import itertools
import warnings
from dataclasses import dataclass

import torch
from torch import nn

import raysim as rs

Shared, SGD = rs.partitions.Shared, rs.optimizers.SGD
SIZE = 50
X = torch.randn(SIZE + 10, 6, generator=torch.Generator().manual_seed(0))
X[:, 0] = torch.arange(SIZE + 10) / 64  # tells which example it is
Y = torch.arange(SIZE + 10) % 3
DATA = rs.data.Arrays(X[:SIZE], Y[:SIZE], X[SIZE:], Y[SIZE:])
READ = {}


def numbers(x):
    return (x[..., 0] * 64).round().long().tolist()


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 16), nn.ReLU(), nn.Linear(16, 3))


def experiment(partition, rounds=4, data=DATA, **local):
    local = rs.Local(**({} if "train" in local else {"optimizer": SGD(lr=0.2)}) | local)
    return rs.Simulation(data=data, partition=partition, model=network, local=local, rounds=rounds)


@dataclass(frozen=True)
class Reading(rs.parts.Rule):
    """Notes each client's batches and its share, and trains nothing."""

    def round(self, clients, server):
        clients.run(note_examples)
        return server.at(server.x_P)


def note_examples(cohort):
    batches = cohort.batches(0, len(cohort))
    cohort.count()
    for c, client in enumerate(cohort.ids_C.tolist()):
        seen = READ[cohort.round, client] = {"share": numbers(cohort.data().x_CB[c]), "batches": []}
        for step in range(batches.steps_C[c]):
            batch = batches.at(step)
            real = slice(None) if batch.weight_CB is None else batch.weight_CB[c] > 0
            seen["batches"].append(numbers(batch.x_CB[c][real]))


def read(sim):
    """By round and client: "batches" and "share" as numbers of examples."""
    READ.clear()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of a rule that does not train
        sim.replaced(rule=Reading()).run(None)
    return dict(READ)


# ---- what holds for IID ----------------------------------------------------------------------------------------------


def note_loader(model, loader, client):
    batches = itertools.islice(itertools.chain.from_iterable(itertools.repeat(loader)), client.steps)
    READ[client.round, client.id] = {"batches": [numbers(x) for x, _ in batches]}


def read_by_function(sim):
    READ.clear()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of a function that does not train
        sim.run(None)
    return dict(READ)
