"""If there are many optima, pulling workers to the best worker (the leader) beats pulling them to their centre.

Teng, Gao, Chalus, Choromanska, Goldfarb, Weller, Leader Stochastic Gradient Descent for Distributed Training of Deep
Learning Models, 2019, https://arxiv.org/abs/1905.10395

First, 8 workers start far apart and recover a matrix XXᵀ from its entries. X and -X are both optimal, but their mean
is not. LGD pulls the workers to the leader and is measured at their mean. EAGD pulls them to a centre and is
measured there. Each uses its best strength of pull. Second, 16 workers of unequal speed train a network on digits,
with LSGD (a leader), asynchronous EASGD (a centre) or DOWNPOUR (a parameter server). The step sizes are those of
`examples/leader_async.yaml`.

Result: On digits LSGD does not beat EASGD, probably because all workers start at one point and rarely find different
optima. [On CIFAR-10](#small_cifar) it does.
"""

from dataclasses import dataclass

import numpy as np
import torch
from raysim.tuning.papers import Claim, Paper, curves, final, reached
from torch import nn

import raysim as rs
from raysim.losses import SquaredError
from raysim.parts import Data, Dataset, Model, streams

WORKERS, SIZE = 8, 30
PULLS = (0.03, 0.1, 0.3)
ROUNDS = "rounds to a tenth of the loss, LGD / EAGD"


@dataclass(frozen=True)
class Product(Data):
    """The entries of M = ZZᵀ by their row and column, Z with so many columns; every worker has all."""

    rank: int

    def load(self):
        z = streams.normal(streams.key(self.rank, "leader"), SIZE, self.rank).numpy() / self.rank**0.5
        pairs, entries = np.indices((SIZE, SIZE)).reshape(2, -1).T, (z @ z.T).reshape(-1, 1)
        owner = np.arange(WORKERS).repeat(len(pairs))
        x, y = np.tile(pairs, (WORKERS, 1)), np.tile(entries, (WORKERS, 1))
        return Dataset(x, y, pairs, entries, loss=SquaredError(), outputs=1, groups=owner)


class Factor(nn.Module):
    """The entries of XXᵀ; X and -X, or X with its columns turned, have the same."""

    def __init__(self, rank):
        super().__init__()
        self.x = nn.Parameter(0.01 * torch.randn(SIZE, rank))

    def forward(self, pairs):
        return (self.x[pairs[:, 0]] * self.x[pairs[:, 1]]).sum(1, keepdim=True)


@dataclass(frozen=True)
class Factorisation(Model):
    rank: int

    def build(self, data):
        return Factor(self.rank)


class Apart:
    """Workers begin at points of their own."""

    stacks = True

    def round(self, clients, server):
        if server.round == 0:
            clients.run(scatter, server.x_P)
        return super().round(clients, server)


def scatter(cohort, x_P):
    cohort.state.rows("model", x_P).add_(streams.normal(cohort.key("apart"), len(x_P)))


@dataclass(frozen=True)
class LGD(Apart, rs.rules.Leader):
    stacks = True


@dataclass(frozen=True)
class EAGD(Apart, rs.rules.EASGD):
    stacks = True


def experiments(size):
    found = {}
    for rank in (1, 5):
        for pull in PULLS:
            found[f"LGD, rank {rank}, pull {pull}"] = completion(size, rank, LGD(pull=pull, score="full"))
            found[f"EAGD, rank {rank}, pull {pull}"] = completion(size, rank, EAGD(alpha=pull))
    return found | {
        "LSGD": digits(size, rs.rules.LSGD(pull=0.03), lr=0.2, work="equal time"),
        "EASGD": digits(size, rs.rules.AsyncEASGD(alpha=0.3), lr=0.3, meetings=16),
        "DOWNPOUR": digits(size, rs.rules.AsyncDownpour(), lr=0.01, meetings=16),
    }


def completion(size, rank, rule):
    return rs.Simulation(
        data=Product(rank),
        partition=rs.partitions.ByGroup(),
        model=Factorisation(rank),
        local=rs.Local(rs.optimizers.SGD(3.0), steps=1, batch_size=30),
        rule=rule,
        rounds=size.pick(80, 120, 120),
        evaluate_every=3,
    )


def digits(size, rule, lr, meetings=1, **local):
    """Meetings of a single worker with the server are as many rounds."""
    return rs.Simulation(
        data=rs.data.CIFAR10(size.data) if size.data else rs.data.Digits(),
        partition=rs.partitions.IID(clients=16),
        model=size.pick(rs.models.MLP(hidden=(32,)), rs.models.MLP(hidden=(32,)), rs.models.CNN()),
        local=rs.Local(rs.optimizers.SGD(lr), steps=10, batch_size=16, **local),
        rule=rule,
        devices=rs.Devices(step_seconds=0.01, speed=rs.devices.LogNormal(), up=1e8, down=1e8, latency=0.01),
        rounds=size.pick(20, 50, 5000) * meetings,
        evaluate_every=meetings,
    )


def sooner(rank):
    """Rounds that LGD needs to a tenth of the first loss over those of EAGD."""

    def ratio(runs):
        least = lambda method: min(
            reached(run, {"loss": run["loss"].iloc[0] / 10})
            for label, run in runs.items()
            if label.startswith(f"{method}, rank {rank},")
        )
        return least("LGD") / least("EAGD")

    return ratio


def seconds(runs, other):
    """Simulated seconds of LSGD to 90 % accuracy over another's."""
    return reached(runs["LSGD"], {"accuracy": 0.9}, "sim_seconds") / reached(
        runs[other], {"accuracy": 0.9}, "sim_seconds"
    )


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim("LGD recovers a matrix of rank 1 sooner", ROUNDS, sooner(1), below=1),
        Claim("LGD recovers a matrix of rank 5 sooner", ROUNDS, sooner(5), below=1),
        Claim(
            "With a weak pull, only EAGD stays between the optima",
            "final loss at rank 1, LGD / EAGD",
            lambda runs: final(runs["LGD, rank 1, pull 0.03"]) / final(runs["EAGD, rank 1, pull 0.03"]),
            below=1,
        ),
        Claim(
            "LSGD trains a network sooner than EASGD",
            "simulated time to 90 %, LSGD / EASGD",
            lambda runs: seconds(runs, "EASGD"),
            below=1,
        ),
        Claim(
            "LSGD trains a network sooner than DOWNPOUR",
            "simulated time to 90 %, LSGD / DOWNPOUR",
            lambda runs: seconds(runs, "DOWNPOUR"),
            below=1,
        ),
    ),
    draws=lambda seeds: curves(seeds, [("loss", "round")], [x for x in seeds[0] if "rank 1" in x]),
    summary="Following the best worker beats following the centre in matrix completion, but not on digits.",
)
