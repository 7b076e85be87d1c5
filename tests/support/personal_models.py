"""Clients with models of their own, naively, one after the other; and small experiments on them."""

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._coordinator.run_driver import start_standalone_coordinator
from tests.support.experiments import arrays, ran


def few(rule, **changes):
    """Five clients, full batches, 6 rounds of 3 steps: nothing random."""
    fields = {
        "data": arrays(),
        "partition": rs.partitions.IID(clients=5),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=3),
        "rule": rule,
        "cohort": None,
        "rounds": 6,
        "execution": rs.Execution(block=2),
    }
    return rs.Simulation(**(fields | changes))


def played(sim):
    """A run's last server model and metrics, and every client's own model [N, P], None where there are none."""
    coordinator, outcome = ran(sim)
    every = np.arange(coordinator.prepared.shards.number)
    models_NP = coordinator.worker_group.fetch("model", every) if sim.rule.own_models else None
    return outcome.server.x_P, models_NP, outcome.rows


class Stepwise:
    """An experiment round by round, with models that clients start from."""

    def __init__(self, sim, start_NP=None):
        self.coordinator = start_standalone_coordinator(sim)
        self.server = self.coordinator.server
        if start_NP is not None:
            every = np.arange(len(start_NP))
            self.worker.rows.take(every, {"model": (np.ones(len(every), bool), start_NP)})

    @property
    def worker(self):
        return self.coordinator.worker_group.worker

    @property
    def models_NP(self):
        return self.coordinator.worker_group.fetch("model", np.array(sorted(self.worker.rows.slot)))

    def clients(self):
        """The coming round's cohort."""
        return self.coordinator.clients(self.server)

    def step(self):
        """One round; its cohort."""
        clients = self.clients()
        self.server = self.coordinator.step(self.server, clients)
        return clients


class Worker:
    """One client."""

    def __init__(self, sim, share, optimizer):
        data = sim.data.load()
        self.model = sim.initial_model()
        self.optimizer = optimizer(self.model.parameters())
        self.x, self.y = torch.from_numpy(data.x_train[share]), torch.from_numpy(data.y_train[share])

    def loss(self):
        return F.cross_entropy(self.model(self.x), self.y)

    def train(self, steps, term=lambda x_P: 0.0, after_step=lambda x_P: x_P):
        """Full-batch steps on loss + term(x), each followed by x <- after_step(x); mean loss without the term."""
        losses = []
        for _ in range(steps):
            self.optimizer.zero_grad()
            loss = self.loss()
            losses.append(loss.item())
            (loss + term(nn.utils.parameters_to_vector(self.model.parameters()))).backward()
            self.optimizer.step()
            self.flat = after_step(self.flat)
        return sum(losses) / steps

    @property
    def flat(self):
        return nn.utils.parameters_to_vector(self.model.parameters()).detach().clone()

    @flat.setter
    def flat(self, x_P):
        nn.utils.vector_to_parameters(x_P.clone(), self.model.parameters())


def workers_of(sim, optimizer):
    """Every client of an experiment, all at the initial model."""
    shares = sim.partition.split(sim.data.load(), sim.seed)
    return [Worker(sim, share, optimizer) for share in shares]
