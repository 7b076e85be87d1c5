"""Federated averaging with the usual recipe, as one writes it in plain PyTorch, and networks to try it on."""

import copy
from dataclasses import dataclass

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts

SIZES = (22, 16, 11, 3)
RNG = np.random.default_rng(0)
X = RNG.standard_normal((sum(SIZES), 1, 6, 6)).astype(np.float32)
Y = RNG.integers(0, 3, sum(SIZES))
SHARES = np.split(np.arange(sum(SIZES)), np.cumsum(SIZES)[:-1])


NETWORKS = {
    "perceptron": lambda: nn.Sequential(nn.Flatten(), nn.Linear(36, 8), nn.Tanh(), nn.Linear(8, 3)),
    "wide": lambda: nn.Sequential(nn.Flatten(), nn.Linear(36, 2000), nn.Tanh(), nn.Linear(2000, 3)),
    "normalised": lambda: nn.Sequential(
        nn.Conv2d(1, 2, 3, bias=False), nn.BatchNorm2d(2), nn.Flatten(), nn.Linear(32, 3)
    ),
}
"""The head of each is the layer "3"."""


def network(name):
    torch.manual_seed(0)
    return NETWORKS[name]()


def experiment(module, local, form="auto", **changes):
    fields = {
        "data": rs.data.Arrays(X, Y, X, Y),
        "partition": rs.partitions.Explicit([share.tolist() for share in SHARES]),
        "model": rs.models.Custom(module),
        "local": local,
        "rounds": 3,
        "execution": rs.Execution(form, block=3),
    }
    return rs.Simulation(**(fields | changes))


def steps_of(share, local, round):
    """The batches of each step of a client, in stored order."""
    batches = [share[a : a + local.batch_size] for a in range(0, len(share), local.batch_size)]
    epoch = [batches[a : a + local.accumulate] for a in range(0, len(batches), local.accumulate)]
    steps = local.steps or len(epoch) * local.epochs
    return [epoch[(round * steps + k) % len(epoch)] for k in range(steps)]


def backward(model, batches, server, mu, clip_norm):
    model.zero_grad()
    for batch in batches:
        loss = F.cross_entropy(model(torch.from_numpy(X[batch])), torch.from_numpy(Y[batch]))
        (loss * len(batch) / sum(map(len, batches))).backward()
    if mu:
        pairs = zip(model.parameters(), server.parameters(), strict=True)
        sum(mu / 2 * (p - z.detach()).square().sum() for p, z in pairs).backward()
    if clip_norm:
        nn.utils.clip_grad_norm_(model.parameters(), clip_norm)


def by_hand(module, local, optimizers, scheduler=None, mu=0.0, rounds=3):
    """The state of the server's model after some rounds.

    Args:
        module: the first model.
        local: has the batches, the steps and ``clip_norm``.
        optimizers: model -> a client's torch optimisers.
        scheduler: optimiser -> its scheduler, which lasts through all rounds.
        mu: strength of FedProx's term.
        rounds: their number.
    """
    server, models = copy.deepcopy(module), [copy.deepcopy(module) for _ in SHARES]
    own = [optimizers(model) for model in models]
    schedulers = [[scheduler(o) for o in of_client if scheduler] for of_client in own]
    for round in range(rounds):
        for model, share, of_client, its_schedulers in zip(models, SHARES, own, schedulers, strict=True):
            model.load_state_dict(server.state_dict())
            for optimizer in () if local.keep_state else of_client:
                optimizer.state.clear()
            for batches in steps_of(share, local, round):
                backward(model, batches, server, mu, local.clip_norm)
                for stepping in (*of_client, *its_schedulers):
                    stepping.step()
        for name, value in server.state_dict().items():
            if value.is_floating_point():
                value.copy_(
                    sum(n / len(X) * m.state_dict()[name] for n, m in zip(SIZES, models, strict=True))
                )
    return {name: value for name, value in server.state_dict().items() if value.is_floating_point()}


def assert_same(result, wanted):
    found = result.model().state_dict()
    torch.testing.assert_close({name: found[name] for name in wanted}, wanted, rtol=0, atol=1e-5)


def orthogonal(m):
    """Newton-Schulz steps towards the nearest orthogonal matrices, [..., rows, columns]."""
    m = m / (torch.linalg.matrix_norm(m, keepdim=True) + 1e-7)
    for _ in range(5):
        cubed = m @ (m.mT @ m) if m.shape[-2] > m.shape[-1] else m @ m.mT @ m  # by the smaller square
        m = 1.5 * m - 0.5 * cubed
    return m


@dataclass(frozen=True)
class Muon(parts.Optimizer):
    """Momentum, made orthogonal layer by layer; a user's own optimiser that needs shapes."""

    layerwise = True

    lr: parts.Rate
    momentum: float = 0.9

    def init(self, x_CP):
        return {"velocity": torch.zeros_like(x_CP)}

    def update(self, x_CP, grad_CP, state, lr):
        velocities = self.layers_of(state["velocity"].mul_(self.momentum).add_(grad_CP))
        for name, direction in self.layers_of(grad_CP).items():
            matrices = velocities[name].reshape(len(x_CP), direction.shape[1], -1)
            direction.copy_(orthogonal(matrices).view_as(direction))
        x_CP.sub_(lr * grad_CP)


class TorchMuon(torch.optim.Optimizer):
    """The same on a module."""

    def __init__(self, parameters, lr):
        super().__init__(parameters, {"lr": lr})

    @torch.no_grad()
    def step(self):
        (group,) = self.param_groups
        for p in group["params"]:
            velocity = self.state[p].setdefault("velocity", torch.zeros_like(p)).mul_(0.9).add_(p.grad)
            p.sub_(group["lr"] * orthogonal(velocity.reshape(len(p), -1)).view_as(p))
