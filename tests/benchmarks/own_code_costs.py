"""Times one tuned study of FedAvgM with built-in parts, with a script's network and arrays, and with its rule too.

    python -m tests.benchmarks.own_code_costs ROOT [ROUNDS]

ROOT holds MNIST/raw. All three do the same arithmetic. It needs psutil and an idle machine.

With 0.10.0 on two cores of an AMD EPYC, they took 30 s, 34 s and 32 s, once each.
"""

import sys
import tempfile
import time
from dataclasses import dataclass

import psutil
import torch
from torch import nn

import raysim as rs


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden = nn.Linear(784, 64)
        self.out = nn.Linear(64, 10)

    def forward(self, x):
        return self.out(torch.relu(self.hidden(x.flatten(1))))


def update(cohort, start):
    return cohort.update(start)


@dataclass(frozen=True)
class MyMomentum(rs.parts.Rule):
    momentum: float = 0.9

    def round(self, clients, server):
        velocity = self.momentum * server.state.get("velocity", 0.0) + clients.mean(update, server.x_P)
        return server.at(server.x_P + velocity, velocity=velocity)


def time_study(label, sim):
    variants = {f"batch {size}": sim.replaced({"local.batch_size": size}) for size in (20, 30)}
    psutil.cpu_percent()
    began = time.perf_counter()
    with tempfile.TemporaryDirectory() as folder:
        study = rs.Study("s", variants, seeds=3, tune={"trials": 8, "over": ["local.optimizer.lr"]})
        accuracy = study.run(f"{folder}/s").table()["accuracy"].max()
    seconds = time.perf_counter() - began
    print(
        f"{label}: {seconds:.0f} s, cores {psutil.cpu_percent():.0f} % busy, accuracy {accuracy:.3f}",
        flush=True,
    )
    return seconds


def main(root, rounds=60):
    built_in = rs.Simulation(
        data=rs.data.MNIST(root=root, download=False),
        partition=rs.partitions.Dirichlet(clients=1000, alpha=0.3),
        model=rs.models.MLP(hidden=(64,)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=20),
        rule=rs.rules.FedAvgM(),
        cohort=100,
        rounds=int(rounds),
        evaluate_every=20,
    )
    data = built_in.replaced(partition=rs.partitions.IID(1), cohort=None).load()[0]
    own = built_in.replaced(
        model=Net, data=rs.data.Arrays(data.x_train, data.y_train, data.x_test, data.y_test)
    )
    for sim in (built_in, own):  # compiles
        sim.replaced(rounds=2).run(None)
    first = time_study("built-in parts", built_in)
    second = time_study("own network and arrays", own)
    third = time_study("own rule too", own.replaced(rule=MyMomentum()))
    print(f"own code takes {second / first:.2f} and {third / first:.2f} times as long")


if __name__ == "__main__":
    main(*sys.argv[1:])
