"""All examples of the third release's page on parts, which form one file: leave it as it is."""

from dataclasses import dataclass

import numpy as np
import torch
from raysim.channel.encoding import Field
from raysim.channel.sender import Hostile
from raysim.channel.transforms import Attack, Compressor, Privacy
from raysim.clock.kinds import SECOND, Availability, Distribution, Waiting
from raysim.core import streams
from raysim.core.interfaces import Aggregator, Objective, Optimizer, Partition, Probe, Rule, Topology
from raysim.core.plugin import Rate, Schedule
from raysim.engine.terms import correction
from scipy.sparse import csr_array
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim.data.augmentations import Augmentation
from raysim.data.tokenizers.tokenizer import Tokenizer, plain
from raysim.loggers.logger import Logger, LoggerRun


@dataclass(frozen=True)
class Damped(Rule):
    share: float = 0.5

    def round(self, clients, server):
        delta_P = clients.mean(local_update, server.x_P)
        return server.at(server.x_P + self.share * delta_P)


def local_update(cohort, x_P):
    return cohort.update(x_P)


@dataclass(frozen=True)
class Extrapolated(Rule):
    eps: float = 0.001

    def round(self, clients, server):
        delta_P, square_1 = clients.mean(measured_update, server.x_P)
        lr = max(1.0, float(square_1 / (2 * (delta_P.square().sum() + self.eps))))
        clients.note("server_lr", lr)
        return server.at(server.x_P + lr * delta_P)


def measured_update(cohort, x_P):
    delta_CP = cohort.update(x_P)
    return delta_CP, delta_CP.square().sum(1, keepdim=True)


@dataclass(frozen=True)
class Sharp(Optimizer):
    lr: Rate
    rho: float = 0.05
    gradients = 2  # in a step, for simulated time

    def step(self, objective, x_CP, state, lr):
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        uphill_CP = self.rho * F.normalize(grad_CP)
        _, grad_CP = objective.value_and_grad(x_CP + uphill_CP)  # on the same batch
        x_CP.sub_(lr * grad_CP)
        return loss_C


class Skipping(Rule):
    def drawn_steps(self, local, key):  # of all clients in a round
        heads = streams.uniform(key, 1000) < 1 / local.steps
        return 1 + int(heads.int().argmax())

    def round(self, clients, server):
        mean_P = server.state.get("sum", torch.zeros_like(server.x_P))
        delta_P = clients.mean(corrected_update, server.x_P, mean_P, uniform=True)
        mean_P = mean_P + clients.number / clients.total / clients.lr * delta_P
        return server.at(server.x_P + delta_P, sum=mean_P)


def corrected_update(cohort, x_P, mean_P):
    sum_CP = cohort.state.rows("sum", torch.zeros_like(x_P))
    delta_CP = cohort.update(x_P, term=correction((sum_CP - mean_P) / cohort.local.steps))
    cohort.on_delivery(lambda parts: sum_CP.add_(parts[0] / cohort.lr))
    return delta_CP


def test_extrapolated():
    x, y = np.random.default_rng(0).normal(size=(2, 12, 3)).astype("float32")
    shares, W = [range(4), range(4, 12)], np.zeros((3, 3))
    for _ in range(5):
        updates = []
        for share in shares:
            V = W.copy()
            for _ in range(2):
                V -= 0.1 * (V @ x[share].T - y[share].T) @ x[share] / len(share)
            updates.append(V - W)
        mean = (4 * updates[0] + 8 * updates[1]) / 12
        square = (4 * (updates[0] ** 2).sum() + 8 * (updates[1] ** 2).sum()) / 12
        W += max(1, square / (2 * ((mean**2).sum() + 0.001))) * mean

    def net():
        net = nn.Linear(3, 3, bias=False)
        nn.init.zeros_(net.weight)
        return net

    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2)
    partition = rs.partitions.Explicit(shares)
    sim = rs.Simulation(
        data=(x, y, x, y), partition=partition, model=net, local=local, rule=Extrapolated(), rounds=5
    )
    np.testing.assert_allclose(sim.run(None).x_P.reshape(3, 3), W, atol=1e-5)


def load(examples=1000):
    x = np.random.default_rng(0).normal(size=(examples, 8)).astype("float32")
    y = x.argmax(1)
    return x[100:], y[100:], x[:100], y[:100]  # to train on, to test on


@dataclass(frozen=True)
class Striped(Partition):
    clients: int

    def split(self, data, seed):
        return [np.arange(first, len(data.y_train), self.clients) for first in range(self.clients)]


@dataclass(frozen=True)
class Letters(Tokenizer):
    def fit(self, texts):
        encode = lambda text: np.array([ord(letter) % 32 for letter in text], np.int64)
        return plain(size=32, padding=0, mask=False, end=0, encode=encode)


class Net(nn.Module):
    def __init__(self, width=32):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(8, width), nn.Tanh(), nn.Linear(width, 8))

    def forward(self, x):
        return self.layers(x)


def confident(out, y):
    return F.cross_entropy(2 * out, y, reduction="none")


def decorrelated(out, y):
    z = (out - out.mean(0)) / (out.var(0, unbiased=False) + 1e-6).sqrt()
    return F.cross_entropy(out, y) + 0.1 * (z.T @ z / len(z)).square().mean()


def top2(out, y):
    return (out.topk(2).indices == y[:, None]).any(1).float().mean()


class Brighter(Augmentation):
    def changed(self, x, key_C, levels):
        factor = 1 + 0.2 * streams.uniform(key_C, x.shape[1], 1, 1, 1)  # one for each image
        return levels.done(factor * levels.undone(x))


@dataclass(frozen=True)
class Worse(Objective):
    size: float = 0.1
    gradients = 1  # that it takes for a batch

    def inputs(self, gradient, x_CB, key_C):
        return x_CB + self.size * gradient(x_CB).sign()


@dataclass(frozen=True)
class SignDescent(Optimizer):
    lr: Rate

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP.sign())


@dataclass(frozen=True)
class Halving(Schedule):
    first: float
    every: int = 10

    def value(self, round):
        return self.first * 0.5 ** (round // self.every)


@dataclass(frozen=True)
class Next(Topology):
    def mixing(self, clients, round):
        own = np.eye(clients)
        return csr_array((own + np.roll(own, 1, axis=0)) / 2)


@dataclass(frozen=True)
class WithoutExtremes(Aggregator):
    def combine(self, rows_CP, key, before_P):
        return rows_CP.sort(0).values[1:-1].mean(0)


@dataclass(frozen=True)
class Silence(Attack):
    hostile: Hostile

    def lie(self, rows_HP, key_H, known):
        return torch.zeros_like(rows_HP)


@dataclass(frozen=True)
class Bounded(Privacy):
    limit: float

    def apply(self, rows_CP, sender):
        return rows_CP.clamp_(-self.limit, self.limit), None  # as many bits as before


@dataclass(frozen=True)
class Half(Compressor):
    def encode(self, rows_CP, sender):
        return {"halves": Field(rows_CP.half().view(torch.int16).int() & 0xFFFF, bits=16)}

    def decode(self, code, sender):
        return code["halves"].values.to(torch.int16).view(torch.float16).float()


@dataclass(frozen=True)
class SomeSlow(Distribution):
    every: int = 5

    def draw(self, key_C, ids_C):
        return np.where(ids_C % self.every == 0, 0.1, 1.0)


@dataclass(frozen=True)
class OfficeHours(Availability):
    day, work = 24 * 3600 * SECOND, 8 * 3600 * SECOND

    def next(self, at_C, key_C, ids_C):
        since_C = at_C % self.day
        return np.where(since_C < self.work, at_C, at_C - since_C + self.day)

    def until(self, at_C, key_C, ids_C):
        return at_C - at_C % self.day + self.work


@dataclass(frozen=True)
class FasterHalf(Waiting):
    def counted(self, end_C, lost_C, ids_C, begin):
        end = np.median(end_C).astype(np.int64)
        return (end_C <= end) & ~lost_C, int(end)


@dataclass(frozen=True)
class Length(Probe):
    def measure(self, clients, rule, server):
        return {"length": float(server.x_P.norm())}


@dataclass(frozen=True)
class LossFile(Logger):
    path: str = "losses.txt"

    def open(self, run):
        return LossLines(self.path, run.name)


class LossLines(LoggerRun):
    def __init__(self, path, name):
        self.path, self.id = path, name

    def log(self, rows):
        with open(self.path, "a") as file:
            file.writelines(f"{self.id} {row['round']} {row['loss']}\n" for row in rows)

    def close(self, status, round, figures):
        pass


def tell(event):
    if isinstance(event, rs.events.Evaluated):
        print(event.round, event.numbers["loss"])


if __name__ == "__main__":
    rs.run("experiment.yaml", on_event=tell)
