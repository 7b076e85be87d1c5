"""Parts of every kind, as the second release's page on them has them."""

from dataclasses import dataclass

import numpy as np
import torch
from raysim.channel.encoding import Field
from raysim.channel.sender import Hostile
from raysim.channel.transforms import Attack, Compressor, Privacy
from raysim.clock.kinds import SECOND, Availability, Distribution, Waiting
from raysim.core.interfaces import Aggregator, Objective, Optimizer, Partition, Probe, Rule, Topology
from raysim.core.plugin import Rate, Schedule
from scipy.sparse import csr_array
from torch import nn
from torch.nn import functional as F

from raysim.data.tokenizers.tokenizer import Tokenizer, plain
from raysim.loggers.logger import Logger, LoggerRun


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


def top2(out, y):
    return (out.topk(2).indices == y[:, None]).any(1).float().mean()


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
class Damped(Rule):
    share: float = 0.5

    def round(self, clients, server):
        delta_P = clients.mean(local_update, server.x_P)
        return server.at(server.x_P + self.share * delta_P)


def local_update(cohort, x_P):
    return cohort.update(x_P)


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
