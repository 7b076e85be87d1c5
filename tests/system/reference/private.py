"""DP-SGD as in Algorithm 1 of Abadi et al. 2016, one example at a time, and its ε by Rényi differential privacy."""

import functools
import math

import numpy as np
import torch

from raysim._clients.dpsgd.batches_and_noise import fill_gaussian_noise, sample_poisson_batch
from raysim._core import streams

ORDERS = [1 + k / 10 for k in range(1, 100)] + list(range(11, 65))


def drawn(seed, round, client, exchange, number, size, rate, parameters):
    """The door to raysim's draws: the examples of a client's gradient of this number, and standard normal noise."""
    key = streams.key(streams.key(streams.key(seed, round, "client", client), "private", exchange), number)
    batch, _, noise = streams.bits(key, 3).tolist()
    normal = torch.empty(1, parameters)
    fill_gaussian_noise(normal, np.array([noise]), torch.ones(1, 1))
    return sample_poisson_batch(batch, size, rate).tolist(), normal[0].double()


@functools.cache
def divergence(rate, sigma, order):
    """Of N(0, σ²) mixed with a share of N(1, σ²), from N(0, σ²): the definition, as a sum over a fine grid."""
    z = np.arange(-12 * sigma, order + 12 * sigma, 0.05)
    without, with_it = (-((z - mean) ** 2) / (2 * sigma**2) for mean in (0, 1))
    mixed = np.log(1 - rate + rate * np.exp(with_it - without))
    total = np.logaddexp.reduce(without + order * mixed) + math.log(0.05 / (sigma * math.sqrt(2 * math.pi)))
    return total / (order - 1)


def epsilon(rate, sigma, steps, delta):
    """By Theorem 21 of Balle et al. 2020."""
    of_order = lambda a: math.log((a - 1) / a) - (math.log(delta) + math.log(a)) / (a - 1)
    return min(steps * divergence(rate, sigma, a) + of_order(a) for a in ORDERS) if steps else 0.0


class Private:
    """The private gradients of a simulator's clients.

    Args:
        w: the simulator.
    """

    def __init__(self, w):
        self.w, self.of = w, w.sim.local.privacy
        self.exchange, self.number, self.spent = 0, 0, {}

    def rate(self, client):
        """The probability of each example to be in a batch."""
        local = self.w.sim.local
        return min(1, local.batch_size * local.accumulate / client.size) if local.batch_size else 1

    def answer(self, client, work):
        """What a client computes in an exchange. If the server does not wait, it pays when its message arrives."""
        self.number = 0
        found = work(client)
        if self.w.rule.waits:
            self.pay(client, (self.w.round, self.exchange), self.number)
        return found

    def pay(self, client, occasion, gradients):
        """Count a client's gradients; once, also if the simulator computes them again."""
        self.spent.setdefault(client, {})[occasion] = gradients

    def late(self, client):
        """A client that is not counted pays for all of its steps."""
        each = self.w.rule.gradients_per_step * self.w.sim.local.optimizer.gradients
        self.pay(client, (self.w.round, self.exchange), each * self.w.steps(client))

    def gradient(self, x, client):
        """As ``Network.gradient``, on a new batch."""
        w, clip, rate = self.w, self.of.clip, self.rate(client)
        when = w.round + (w.again << 40), client.number, self.exchange, self.number
        lot, normal = drawn(w.sim.seed, *when, client.size, rate, len(x))
        self.number += 1
        loss, total = 0.0, self.of.noise_multiplier * clip * normal
        for i in lot:
            own, grad, _ = w.network.gradient(x, client.share.x[i : i + 1], client.share.y[i : i + 1])
            loss, total = loss + own, total + grad / max(1, grad.norm().item() / clip)
        return loss / (rate * client.size), total / (rate * client.size), x[:0]

    def metrics(self):
        """The column of the client that has lost most."""
        if not (self.of and self.spent):
            return {}
        sigma, delta = self.of.noise_multiplier, self.of.delta
        each = (epsilon(self.rate(c), sigma, sum(paid.values()), delta) for c, paid in self.spent.items())
        return {"example_epsilon": max(each)}
