"""Custom parts with one mistake each, as people make them, and right ones to stand beside them."""

from dataclasses import dataclass

import numpy as np
import torch
from scipy.sparse import csr_array
from torch import nn

import raysim as rs
from raysim import parts
from tests.support.experiments import arrays


def normalised(bias=False):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.Sequential(nn.Linear(5, 8, bias=bias), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3))


def experiment(optimizer=None, **changes):
    fields = {
        "data": arrays(200),
        "partition": rs.partitions.IID(clients=8),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(optimizer or rs.optimizers.SGD(0.1), steps=3, batch_size=8),
        "rounds": 4,
    }
    return rs.Simulation(**fields | changes)


def sending(function, stacked=False):
    """A rule that adds the mean of ``function(cohort, x_P, last_P)``."""

    class Sending(parts.Rule):
        stacks = stacked

        def round(self, clients, server):
            delta_P = clients.mean(
                function, server.x_P, server.state.get("last", torch.zeros_like(server.x_P))
            )
            return server.at(server.x_P + delta_P, last=delta_P)

    return Sending()


def right_update(cohort, x_P, last_P):
    return cohort.update(x_P - 0.5 * last_P / (last_P.norm(dim=-1, keepdim=True) + 1e-12))


def norm_of_the_block(cohort, x_P, last_P):
    delta_CP = cohort.update(x_P)
    return 0.1 * delta_CP / delta_CP.norm()


def norm_of_all_trials(cohort, x_P, last_P):
    return cohort.update(x_P - 0.5 * last_P / (last_P.norm() + 1e-12))


def forgotten_rows(cohort, x_P, last_P):
    mean_CP = cohort.state.rows("mean", torch.zeros_like(x_P))
    mean_CP = 0.5 * mean_CP + cohort.update(x_P)
    return mean_CP  # noqa: RET504


def distance_with_statistics(cohort, x_P, last_P):
    delta_CP = cohort.train(x_P) - x_P
    return 0.1 * delta_CP / delta_CP.norm(dim=-1, keepdim=True)


def summed_loss(cohort, x_P, last_P):
    return cohort.update(x_P, loss=parts.loss(lambda net, x_B, y_B: net.loss(net(x_B), y_B).sum()))


def noise_of_torch(cohort, x_P, last_P):
    return cohort.update(x_P) + 0.01 * torch.randn(len(cohort), cohort.P)


def noise_without_seed(cohort, x_P, last_P):
    return cohort.update(x_P) * np.random.default_rng().uniform()


class MomentumInSelf(parts.Rule):
    def round(self, clients, server):
        self.velocity = 0.9 * getattr(self, "velocity", 0) + clients.mean(parts.local_update, server.x_P)
        return server.at(server.x_P + self.velocity)


class SortedRows(parts.Rule):
    def round(self, clients, server):
        weight_N = torch.tensor(clients.weights[np.argsort(clients.ids)]).float()
        return server.at(
            server.x_P + weight_N / weight_N.sum() @ clients.rows(parts.local_update, server.x_P)
        )


@dataclass(frozen=True)
class Descent(parts.Optimizer):
    lr: parts.Rate = 0.1

    def update(self, x_CP, grad_CP, state, lr):
        x_CP -= lr * grad_CP / grad_CP.norm(dim=-1, keepdim=True)


class OneNorm(Descent):
    def update(self, x_CP, grad_CP, state, lr):
        x_CP -= lr * grad_CP / grad_CP.norm()


class Rebinding(Descent):
    def update(self, x_CP, grad_CP, state, lr):
        x_CP = x_CP - lr * grad_CP


class OneScale(parts.Compressor):
    def apply(self, rows_CP, sender):
        return rows_CP.sign() * rows_CP.abs().mean(), rows_CP.shape[1] + 32.0


TURNS = []


class TakingTurns(parts.Selection):
    def choose(self, pool):
        TURNS.append(len(TURNS))
        return np.arange(TURNS[-1], TURNS[-1] + 2) % pool.total


class Counted(parts.Probe):
    def measure(self, clients, rule, server):
        return {"length": float(clients.mean(parts.Cohort.gradient, server.x_P).norm())}


class Lopsided(parts.Topology):
    def mixing(self, clients, round):
        links = np.eye(clients) + np.eye(clients, k=1) + np.eye(clients, k=-1)
        return csr_array(links / 3)


RIGHT = sending(right_update, stacked=True)
MISTAKES = {
    "norm of the block": (
        {"rule": sending(norm_of_the_block), "optimizer": Descent()},
        "blocks",
        "Sending in rule",
    ),
    "norm in an optimiser": ({"rule": RIGHT, "optimizer": OneNorm()}, "blocks", "OneNorm in local.optimizer"),
    "scale of the block": ({"rule": RIGHT, "uplink": [OneScale()]}, "blocks", "OneScale in uplink[0]"),
    "noise of torch": ({"rule": sending(noise_of_torch)}, "blocks", "Sending in rule"),
    "norm of all trials": ({"rule": sending(norm_of_all_trials, True)}, "vectorising", "Sending in rule"),
    "state in self": ({"rule": MomentumInSelf()}, "resuming", "MomentumInSelf in rule"),
    "state in a module": ({"selection": TakingTurns(), "cohort": 2}, "resuming", "TakingTurns in selection"),
    "summed loss": ({"rule": sending(summed_loss)}, "averaging", "Sending in rule"),
    "no seed": ({"rule": sending(noise_without_seed)}, "repeating", "Sending in rule"),
    "rows taken for sorted": ({"rule": SortedRows()}, "renumbering", "SortedRows in rule"),
    "assigned rows": ({"rule": sending(forgotten_rows)}, "writing", "Sending in rule"),
    "assigned weights": ({"optimizer": Rebinding()}, "writing", "Rebinding in local.optimizer"),
    "statistics in a norm": (
        {"rule": sending(distance_with_statistics), "model": normalised()},
        "statistics",
        "Sending in rule",
    ),
    "counted probe": ({"rule": RIGHT, "probes": [Counted()]}, "measuring", "Counted in probes[0]"),
    "lopsided graph": ({"rule": rs.rules.Gossip(Lopsided())}, "mixing", "Lopsided in rule.topology"),
}
