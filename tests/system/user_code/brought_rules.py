"""Ten rules in the style of papers' code, which give no thought to vectorised runs or to devices."""

from dataclasses import dataclass

import numpy as np
import torch

from raysim import parts
from raysim.rules import Averaging


def update(cohort, start):
    return cohort.update(start)


@dataclass(frozen=True)
class Momentum(parts.Rule):
    a: float

    def round(self, clients, server):
        velocity = self.a * server.state.get("velocity", 0.0) + clients.mean(update, server.x_P)
        return server.at(server.x_P + velocity, velocity=velocity)


@dataclass(frozen=True)
class Proximal(parts.Rule):
    a: float

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.send, server.x_P))

    def send(self, cohort, x):
        return cohort.update(x, term=parts.proximal(self.a, x))


class RelativeClipping(Proximal):
    def send(self, cohort, x):
        change = cohort.update(x)
        return change * (0.1 * self.a * x.norm() / change.norm(dim=1, keepdim=True)).clamp(max=1)


class ErrorFeedback(Proximal):
    def send(self, cohort, x):
        error = cohort.state.rows("error", torch.zeros_like(x))
        error += cohort.update(x)
        sent = torch.nn.functional.softshrink(error, 0.02 * self.a)
        error -= sent
        return sent


class ByLayer(Proximal):
    def send(self, cohort, x):
        change = cohort.update(x)
        for depth, layer in enumerate(cohort.split(change).values()):
            layer *= self.a**depth
        return change


class Nova(Proximal):
    def send(self, cohort, x):
        return self.a * cohort.update(x) / torch.tensor(cohort.steps_C)[:, None]


class LateMask(Proximal):
    def send(self, cohort, x):
        change = cohort.update(x)
        if cohort.round > 4:
            change *= torch.arange(len(x)) > self.a * len(x)
        return change


class Median(Momentum):
    def round(self, clients, server):
        median = np.median(clients.rows(update, server.x_P).numpy(), axis=0)
        return server.at(server.x_P + self.a * torch.from_numpy(median))


class Fair(Momentum):
    def round(self, clients, server):
        def send(cohort, x):
            weight = cohort.loss(x)[:, None] ** self.a
            return weight * cohort.update(x), weight

        change, weight = clients.mean(send, server.x_P)
        clients.note("weight", weight)
        return server.at(server.x_P + change / weight)


@dataclass(frozen=True)
class Decaying(Averaging):
    a: float = 0.0

    def round(self, clients, server):
        after = super().round(clients, server)
        return after.at(after.x_P * (1 - 0.1 * self.a))


RULES = (Momentum, Proximal, RelativeClipping, ErrorFeedback, ByLayer, Nova, LateMask, Median, Fair, Decaying)
