"""Five methods from papers, written as a user would, each beside its own plain loop. It needs an idle machine.

    python -m tests.benchmarks.own_methods MNIST_FOLDER [--network mlp]

40 clients have 30 to 147 images each, and all train in each round, for one epoch in batches of 32, on one thread.
raysim and the loop take turns, and the median round counts. The weights are compared after the first round.
"""

import argparse
import copy
import statistics
from dataclasses import dataclass
from functools import partial

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim._tools.bench.timing_helpers import reference_process, time_call
from tests.benchmarks.features import time_in_turns

BATCH = 32
SGD = partial(torch.optim.SGD, lr=0.01, momentum=0.9, weight_decay=1e-5)
ADAM = partial(torch.optim.Adam, lr=1e-3, eps=1e-6)


def network(name):
    torch.manual_seed(0)
    if name == "mlp":
        body = [nn.Flatten(), nn.Linear(784, 200), nn.ReLU(), nn.Linear(200, 84)]
    else:  # LeNet-5
        body = [
            nn.Conv2d(1, 6, 5),
            nn.ReLU(),
            nn.MaxPool2d(2),
            nn.Conv2d(6, 16, 5),
            nn.ReLU(),
            nn.MaxPool2d(2),
        ]
        body += [nn.Flatten(), nn.Linear(256, 120), nn.ReLU(), nn.Linear(120, 84)]
    return nn.Sequential(*body, nn.ReLU(), nn.Linear(84, 10))


def fedgkd(net, x, y, teacher, counts):
    """Yao et al., 2021, arXiv:2107.00051, with one past global model."""
    out = net(x)
    distance = F.kl_div(out.log_softmax(1), teacher(x).softmax(1), reduction="batchmean")
    return F.cross_entropy(out, y) + 0.1 * distance


def feddecorr(net, x, y, teacher, counts):
    """Shi et al., 2023, arXiv:2210.00226."""
    z, out = net.features_and_outputs(x)
    z = (z - z.mean(0)) / (z.var(0, correction=0) + 1e-4).sqrt()
    return F.cross_entropy(out, y) + 0.1 * (z.T @ z / len(x)).square().mean()


def fedrs(net, x, y, teacher, counts):
    """Li and Zhan, 2021, doi:10.1145/3447548.3467254."""
    return F.cross_entropy(net(x) * torch.where(counts > 0, 1.0, 0.5), y)


def fedsr(net, x, y, teacher, counts):
    """Nguyen, Torr and Lim, NeurIPS 2022, with the penalty on the features' norm alone."""
    z, out = net.features_and_outputs(x)
    return F.cross_entropy(out, y) + 0.01 * z.norm(dim=1).mean()


def symmetric(net, x, y, teacher, counts):
    """Wang et al., 2019, arXiv:1908.06112."""
    out = net(x)
    return 0.1 * F.cross_entropy(out, y) + 4 * (1 - out.softmax(1).gather(1, y[:, None])).mean()


METHODS = {
    "FedGKD": (fedgkd, SGD),
    "FedDecorr": (feddecorr, SGD),
    "FedRS": (fedrs, SGD),
    "FedSR": (fedsr, SGD),
    "symmetric cross-entropy": (symmetric, ADAM),
}


@dataclass(frozen=True)
class Method(parts.Rule):
    name: str

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(update, server.x_P, self.name))


def update(cohort, x_P, name):
    values = parts.Frozen(x_P), parts.Each(cohort.label_counts())
    return cohort.update(x_P, loss=parts.loss(METHODS[name][0], *values))


class WithFeatures(nn.Sequential):
    def features_and_outputs(self, x):
        *body, head = self
        for layer in body:
            x = layer(x)
        return x, head(x)


_loop = {}
"""The loop's models and clients. They live in another process, since raysim changes how its own allocates memory."""


def start_loop(name, x, y, sizes):
    torch.set_num_threads(1)
    clients = list(zip(torch.from_numpy(x).split(sizes), torch.from_numpy(y).split(sizes), strict=True))
    model = WithFeatures(*network(name))
    _loop.update(model=model, server=copy.deepcopy(model).requires_grad_(False), clients=clients)


def run_loop_round(method):
    (loss, make_optimizer), (model, server, clients) = METHODS[method], _loop.values()
    weights, shared = [p.data for p in model.parameters()], list(server.parameters())
    mean, examples = [torch.zeros_like(p) for p in weights], sum(len(y) for _, y in clients)
    for x, y in clients:
        torch._foreach_copy_(weights, shared)
        optimizer, counts = make_optimizer(model.parameters()), y.bincount(minlength=10)
        for x_B, y_B in zip(x.split(BATCH), y.split(BATCH), strict=True):
            optimizer.zero_grad()
            loss(model, x_B, y_B, server, counts).backward()
            optimizer.step()
        torch._foreach_add_(mean, weights, alpha=len(y) / examples)
    torch._foreach_copy_(shared, mean)
    return torch.cat([p.flatten() for p in mean]).numpy()


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mnist", help="the folder that holds MNIST/raw")
    parser.add_argument("--network", choices=["lenet", "mlp"], default="lenet")
    parser.add_argument("--clients", type=int, default=40)
    parser.add_argument("--turns", type=int, default=7)
    given = parser.parse_args(arguments)
    sizes = [30 + 3 * k for k in range(given.clients)]
    data = rs.data.MNIST(root=given.mnist, normalize=False).load()
    x, y = np.array(data.x_train[: sum(sizes)], np.float32), np.array(data.y_train[: sum(sizes)], np.int64)
    shares = [share.tolist() for share in torch.arange(len(y)).split(sizes)]
    print("| method | a client update | in its loop | over its loop | largest gap in a weight |")
    print("| --- | ---: | ---: | ---: | ---: |")
    with reference_process() as process:
        for name, (_, optimizer) in METHODS.items():
            simulation = rs.Simulation(
                data=rs.data.Arrays(x, y, np.array(data.x_test[:200]), np.array(data.y_test[:200])),
                partition=rs.partitions.Explicit(shares),
                model=network(given.network),
                local=rs.Local(optimizer, epochs=1, batch_size=BATCH, shuffle=False),
                rule=Method(name),
                rounds=1,
                placement=rs.Placement(threads=1, device="cpu"),
            )
            process.submit(start_loop, given.network, x, y, sizes).result()
            expected = process.submit(run_loop_round, name).result()
            gap = np.abs(simulation.run(None, progress=False).x_P.numpy() - expected).max()
            submit = partial(process.submit, time_call, run_loop_round, name)
            _, ours, loop = time_in_turns(simulation, lambda s=submit: s().result(), len(sizes), given.turns)
            times = " | ".join(f"{1e6 * statistics.median(each):,.0f} µs" for each in (ours, loop))
            print(f"| {name} | {times} | {statistics.median(ours / loop):.2f} | {gap:.0e} |", flush=True)


if __name__ == "__main__":
    main()
