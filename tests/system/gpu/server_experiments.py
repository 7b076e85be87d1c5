"""Experiments in which the server trains."""

from dataclasses import dataclass

import torch
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from tests.support.experiments import digits

RULES = {
    "FedDF": lambda steps: rs.rules.FedDF(steps=steps, batch_size=8, validation=20, eps=1e-3),
    "FedGen": lambda steps: rs.rules.FedGen(steps=steps, batch_size=8, hidden=8, noise=2),
}


def experiment(rule, **changes):
    public = {"public": 0.1} if rule.needs_public else {}
    devices = rs.Devices(step_seconds=0.1, server_speed=2)
    return digits(**({"rule": rule, "rounds": 2, "cohort": 3, "devices": devices} | public | changes))


@dataclass(frozen=True)
class Polished(parts.Rule):
    """Takes a step on public examples. With ``greedy`` it asks for more memory than a GPU has."""

    needs_public = True
    several_models = True
    greedy: bool = False

    def round(self, clients, server):
        mean_P = server.x_P + clients.mean(parts.Cohort.update, server.x_P)
        return server.at(clients.on_gpu(self.polished, mean_P))

    def polished(self, side, x_P):
        net = side.server_model(x_P).train()
        x_N, y_N = side.public
        F.cross_entropy(net(x_N), y_N.to(side.device)).backward()
        if self.greedy and side.device.type == "cuda":
            torch.empty(1 << 24, device="cuda")
        torch.optim.SGD(net.parameters(), 0.1).step()
        return net.row()
