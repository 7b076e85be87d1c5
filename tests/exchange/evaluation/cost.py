"""Measure the cost of evaluating clients and of batch normalisation: ``python -m tests.exchange.evaluation.cost``.

Prints ratios of the shortest of several times within one run; use an idle machine.
"""

import time

import numpy as np
import torch
from torch import nn

import raysim as rs
from raysim._clients.backends import BACKENDS
from raysim._clients.cohort import Cohort
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core import streams
from raysim._core.losses import CrossEntropy
from raysim._exchange.evaluation import evaluate_personal_models


def shortest(*calls, times=15):
    """Return the shortest time of each call; calls alternate."""
    best = [float("inf")] * len(calls)
    for _ in range(times):
        for i, call in enumerate(calls):
            begin = time.perf_counter()
            call()
            best[i] = min(best[i], time.perf_counter() - begin)
    return best


def of_clients():
    """Compare evaluating each of 1,000 clients with one forward pass on all of their examples."""
    run = start_standalone_coordinator(
        rs.Simulation(
            data=rs.data.Digits(copies=40),
            partition=rs.partitions.Dirichlet(clients=1000, alpha=0.3),
            model=rs.models.MLP(hidden=(200, 200)),
            local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=5, batch_size=8),
            evaluation=rs.Evaluation(test=0.5),
        )
    )
    host, x_P, plan = (
        run.worker_group.worker,
        run.server.x_P,
        run.prepared.plan_round_for_clients(np.arange(1000), 0),
    )
    network, (x, y) = host.network, host.measured.of(CLIENTS_TEST)
    own_CP = x_P.repeat(int(np.diff(plan.bounds).max()), 1)

    def own():
        for begin, end in zip(plan.bounds[:-1], plan.bounds[1:], strict=True):
            cohort = Cohort(host, plan, int(begin), int(end), measure=True)
            evaluate_personal_models.scores(cohort, own_CP[: len(cohort)], CLIENTS_TEST, ())

    forward, server, theirs = shortest(
        lambda: network.loss_and_correctness(network.eval_outputs(x_P, x), y),
        lambda: run.evaluator.on_clients(x_P, CLIENTS_TEST),
        own,
    )
    return server / forward, theirs / forward


def of_batch_norm(form="stacked", clients=10, examples=20):
    """Compare a gradient of a small convolutional network with and without batch normalisation."""

    def network(norm):
        first, second = ([nn.BatchNorm2d(width)] if norm else [] for width in (16, 32))
        return nn.Sequential(
            *(nn.Conv2d(1, 16, 5), *first, nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Conv2d(16, 32, 5), *second, nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Flatten(), nn.Linear(512, 64), nn.ReLU(), nn.Linear(64, 10)),
        )

    draw = streams.key(0, "cost")
    x = streams.normal(draw, clients, examples, 1, 28, 28)
    y = streams.integers(draw, 10, clients, examples)
    batch = Batch(x, y, None, streams.key(draw, torch.arange(clients)))
    forms = [BACKENDS[form](NetworkFunction(network(norm), CrossEntropy())) for norm in (False, True)]
    rows = [f.network.initial().repeat(clients, 1) for f in forms]
    plain, norm = shortest(*(lambda f=f, r=r: f.gradient(r, batch) for f, r in zip(forms, rows, strict=True)))
    return norm / plain


if __name__ == "__main__":
    torch.set_num_threads(1)
    server, own = of_clients()
    print(f"server's model on each of 1,000 clients {server:.2f}, their own models {own:.2f} forward passes")
    stacked, loop = of_batch_norm(), of_batch_norm("loop")
    print(f"batch normalisation {stacked:.2f} times a network without in a stack, {loop:.2f} in a loop")
