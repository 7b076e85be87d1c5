"""Parts of every kind as the shortest program writes them: classes without ``@dataclass`` and without fields."""

import numpy as np
import torch
from scipy.sparse import csr_array
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._exchange.clock.base_classes import SECOND
from raysim.data.tokenizers.tokenizer import Tokenizer, plain
from raysim.loggers.logger import Logger, LoggerRun
from raysim.parts import (
    Aggregator,
    Attack,
    Availability,
    Compressor,
    Data,
    Dataset,
    Distribution,
    Field,
    Loss,
    Metric,
    Model,
    Objective,
    Optimizer,
    Partition,
    Privacy,
    Probe,
    Rule,
    Schedule,
    Topology,
    Waiting,
)


class Mean(Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(update, server.x_P))


class Half(Rule):
    share = 0.5

    def round(self, clients, server):
        return server.at(server.x_P + self.share * clients.mean(update, server.x_P))


class Annotated(Half):
    share: float = 0.5


class Given(Half):
    def __init__(self, share=0.5):
        self.share = share


def update(cohort, x_P):
    return cohort.update(x_P)


class Descent(Optimizer):
    lr = 0.1

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP)


class Halving(Schedule):
    def value(self, round):
        return 0.1 * 0.5**round


class Whole(Compressor):
    def encode(self, rows_CP, sender):
        return {"rows": Field(rows_CP)}

    def decode(self, code, sender):
        return code["rows"].values


class Silence(Attack):
    hostile = 0.2

    def lie(self, rows_HP, key_H, known):
        return torch.zeros_like(rows_HP)


class Bounded(Privacy):
    def apply(self, rows_CP, sender):
        return rows_CP.clamp_(-0.01, 0.01), None


class Next(Topology):
    def mixing(self, clients, round):
        own = np.eye(clients)
        return csr_array((own + np.roll(own, 1, axis=0)) / 2)


class WithoutExtremes(Aggregator):
    def combine(self, rows_CP, key, before_P):
        return rows_CP.sort(0).values[1:-1].mean(0)


class Largest(Data):
    def load(self):
        x = np.random.Generator(np.random.PCG64(0)).normal(size=(600, 8)).astype("float32")
        y = x.argmax(1)
        return Dataset(x[100:], y[100:], x[:100], y[:100], Surprise(), 8)


class Surprise(Loss):
    def per_example(self, out, y):
        return F.cross_entropy(out, y, reduction="none")


class Striped(Partition):
    def split(self, data, seed):
        return [np.arange(first, len(data.y_train), 10) for first in range(10)]


class Layer(Model):
    def build(self, data):
        return nn.Sequential(nn.Flatten(), nn.Linear(64, data.outputs))


class Length(Probe):
    def measure(self, clients, rule, server):
        return {"length": float(server.x_P.norm())}


class Worse(Objective):
    def inputs(self, gradient, x_CB, key_C):
        return x_CB + 0.1 * gradient(x_CB).sign()


class SomeSlow(Distribution):
    def draw(self, key_C, ids_C):
        return np.where(ids_C % 5 == 0, 0.1, 1.0)


class OfficeHours(Availability):
    day, work = 24 * 3600 * SECOND, 8 * 3600 * SECOND

    def next(self, at_C, key_C, ids_C):
        since_C = at_C % self.day
        return np.where(since_C < self.work, at_C, at_C - since_C + self.day)

    def until(self, at_C, key_C, ids_C):
        return at_C - at_C % self.day + self.work


class FasterHalf(Waiting):
    def counted(self, end_C, lost_C, ids_C, begin):
        end = np.median(end_C).astype(np.int64)
        return (end_C <= end) & ~lost_C, int(end)


class Silent(Logger):
    def open(self, run):
        return SilentRun()


class SilentRun(LoggerRun):
    id = "none"

    def log(self, rows):
        pass

    def close(self, status, round, figures):
        pass


class Letters(Tokenizer):
    def fit(self, texts):
        encode = lambda text: np.array([ord(letter) % 32 for letter in text], np.int64)
        return plain(size=32, padding=0, mask=False, end=0, encode=encode)


class Best(Metric):
    def measure(self, out, y):
        return float(out.argmax(1).eq(y).double().mean())


def local(**changes):
    return rs.Local(**{"optimizer": rs.optimizers.SGD(lr=0.1), "steps": 2, "batch_size": 8, **changes})


EXPERIMENTS = {
    "rule": {"rule": Mean()},
    "rule with an attribute": {"rule": Half()},
    "rule with an annotated attribute": {"rule": Annotated()},
    "rule with an __init__": {"rule": Given()},
    "optimizer": {"local": local(optimizer=Descent())},
    "server optimizer": {"rule": rs.rules.Averaging(server=Descent())},
    "schedule": {"local": local(optimizer=rs.optimizers.SGD(lr=Halving()))},
    "compressor": {"uplink": [Whole()]},
    "attack": {"uplink": [Silence()]},
    "privacy": {"uplink": [Bounded()]},
    "topology": {
        "rule": rs.rules.Gossip(topology=Next()),
        "local": local(shuffle=True),
    },  # as the changelog says
    "aggregator": {"rule": rs.rules.Robust(aggregator=WithoutExtremes())},
    "data and loss": {"data": Largest()},
    "partition": {"partition": Striped()},
    "model": {"model": Layer()},
    "probe": {"probes": [Length()]},
    "objective": {"local": local(objective=Worse())},
    "devices": {
        "devices": rs.Devices(step_seconds=0.1, speed=SomeSlow(), availability=OfficeHours()),
        "waiting": FasterHalf(),
    },
    "logger": {"loggers": [Silent()]},
    "metric": {"evaluation": rs.Evaluation(metrics=(Best(),))},
}
"""What each of them changes in ``experiment``."""

LOSSES = {
    "rule": 1.8073736521932813,
    "rule with an attribute": 2.024771365523338,
    "optimizer": 1.8073736454049747,
    "server optimizer": 2.231010675099161,
    "schedule": 1.904608119196362,
    "compressor": 1.8073736521932813,
    "attack": 1.8874905967050128,
    "privacy": 2.06171867483192,
    "topology": 1.8099518520964517,
    "aggregator": 1.823471891714467,
    "data and loss": 2.0907410073280333,
    "probe": 1.8073736521932813,
    "objective": 1.7931197191278139,
}
"""Test loss after two rounds in the first release that had these kinds (d55aaed)."""


def experiment(**changes):
    fields = {
        "data": rs.data.Digits(),
        "partition": rs.partitions.IID(clients=10),
        "model": rs.models.Linear(),
        "local": local(),
        "rounds": 2,
    }
    return rs.Simulation(**{**fields, **changes})
