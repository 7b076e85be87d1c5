"""Data, augmentation, optimiser, compressor, attack, topology and probe of the user's own, given by position."""

from dataclasses import dataclass

import numpy as np
import torch
from raysim.core.code import Code, Field
from raysim.core.columns import Coefficient, add
from raysim.core.interfaces import Data, Dataset, Optimizer, Probe, Topology
from raysim.core.losses import CrossEntropy
from raysim.core.plugin import Rate
from raysim.core.transforms import Attack, Compressor
from scipy.sparse import csr_array

import raysim as rs


@dataclass(frozen=True)
class Blobs(Data):
    examples: int = 300

    def load(self):
        rng = np.random.Generator(np.random.PCG64(1))
        y = rng.integers(0, 3, self.examples)
        x = (rng.normal(size=(self.examples, 4)) + np.eye(4)[y]).astype(np.float32)
        return Dataset(x[50:], y[50:], x[:50], y[:50], CrossEntropy(), 3, y[50:] % 3, halved)


def halved(x, key_C):
    return x * 0.5


@dataclass(frozen=True)
class Heavy(Optimizer):
    lr: Rate
    momentum: float = 0.5

    def init(self, x_CP):
        return {"v": torch.zeros_like(x_CP)}

    def update(self, x_CP, grad_CP, state, lr: Coefficient):
        state["v"].mul_(self.momentum).add_(grad_CP)
        add(x_CP, state["v"], -lr)

    def accumulates(self, x_CP, state, lr):
        return state["v"], self.momentum, 1.0

    def settle(self, x_CP, state, lr):
        add(x_CP, state["v"], -lr)


class Rounded(Compressor):
    def encode(self, rows_CP, sender) -> Code:
        return {"sixteenths": Field((rows_CP * 1024).round().int().clamp(-32768, 32767) + 32768, 16)}

    def decode(self, code, sender):
        return (code["sixteenths"].values - 32768).float() / 1024


@dataclass(frozen=True)
class Silence(Attack):
    hostile: float

    def lie(self, rows_HP, key_H, known):
        return torch.zeros_like(rows_HP)


class Next(Topology):
    def mixing(self, clients, round):
        return csr_array((np.eye(clients) + np.roll(np.eye(clients), 1, axis=0)) / 2)


class Length(Probe):
    def measure(self, clients, rule, server):
        return {"length": float(server.x_P.norm())}


adversarial = rs.objectives.Adversarial(0.05, 1)
plain = rs.Local(Heavy(0.1), 3, None, 8, True, False)
attacked = rs.Local(Heavy(0.1), 3, None, 8, True, False, adversarial)
experiment = rs.Simulation(
    data=Blobs(),
    partition=rs.partitions.ByGroup(),
    model=rs.models.Linear(),
    local=plain,
    rounds=4,
    probes=(Length(),),
)
CASES = {
    "plain": {},
    "adversarial": {"local": attacked},
    "rounded": {"uplink": (Rounded(),)},
    "silent": {"uplink": (Silence(0.34),)},
    "gossip": {"rule": rs.rules.Gossip(topology=Next())},
    "kept": {"local": rs.Local(Heavy(0.1), 3, None, 8, True, True)},
}
numbers = {}
for name, changes in CASES.items():
    last = experiment.replaced(**changes).run(folder=None).metrics.iloc[-1]
    numbers |= {name: float(last["loss"]), f"{name} length": float(last["length"])}
