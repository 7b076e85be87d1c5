"""What a server receives from clients in several rounds at the same model."""

from dataclasses import dataclass, replace

import numpy as np
import torch

import raysim as rs
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core import streams
from tests.support.experiments import digits

CLIENTS, SIZE = 13, 8
ATTACKS = {
    "SignFlip": rs.attacks.SignFlip(hostile=0.3, scale=2.0),
    "LabelFlip": rs.attacks.LabelFlip(hostile=0.3),
    "Backdoor": rs.attacks.Backdoor(hostile=0.3),
    "Noise": rs.attacks.Noise(hostile=0.3, std=0.5),
    "added noise": rs.attacks.Noise(hostile=0.3, std=0.5, add=True),
    "Scale": rs.attacks.Scale(hostile=0.3, factor=3.0),
    "InnerProduct": rs.attacks.InnerProduct(hostile=0.3, scale=0.7),
    "LittleIsEnough": rs.attacks.LittleIsEnough(hostile=0.3, z=1.5),
    "as little as needed": rs.attacks.LittleIsEnough(hostile=0.3),
    "Mimic": rs.attacks.Mimic(hostile=0.3),
}
SENT = [name for name in ATTACKS if not ATTACKS[name].on_data]
WATCH = [name for name in ATTACKS if ATTACKS[name].watches]


@dataclass
class Heard:
    """One round: the cohort in increasing order, the rows of each part of a message, and the clients' handle."""

    ids: np.ndarray
    parts: list[torch.Tensor]
    clients: rs.parts.Clients

    @property
    def rows(self):
        return self.parts[0].numpy()


def some(*uplink, **changes):
    """Return an experiment with different clients, 8 of 13 per round, and one step of training each."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=CLIENTS, alpha=0.5),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8),
        "cohort": SIZE,
        "uplink": uplink,
    }
    return digits(**(fields | changes))


def received(sim, function, *more, rounds=3, **how):
    """Return what the server receives from a client function that is called with the initial model and these values."""
    coordinator = start_standalone_coordinator(sim)
    server = coordinator.server
    found = []
    for round in range(rounds):
        clients = coordinator.clients(replace(server, round=round))
        got = clients.rows(function, server.x_P, *more, **how)
        order = np.argsort(clients.ids)
        parts = [part[order] for part in (got if isinstance(got, tuple) else (got,))]
        found.append(Heard(clients.ids[order], parts, clients))
    return found


def honest_and_received(sim, function, *more, **how):
    """Return what clients send without and with attacks, round by round."""
    honest = received(sim.replaced(uplink=()), function, *more, **how)
    return list(zip(honest, received(sim, function, *more, **how), strict=True))


def hostile_of(sim):
    """Return the hostile clients: those whose rows change sign with SignFlip."""
    flip = rs.attacks.SignFlip(hostile=sim.uplink[0].hostile)
    (all_heard,) = received(sim.replaced(uplink=(flip,), cohort=None), ones, rounds=1)
    return set(all_heard.ids[all_heard.rows[:, 0] < 0].tolist())


def ones(cohort, x_P):
    return torch.ones(len(cohort), len(x_P))


def pattern(cohort, x_P):
    """Return rows that depend only on client and round."""
    return streams.normal(cohort.key("pattern"), len(x_P)) + torch.from_numpy(cohort.ids_C)[:, None]
