"""Launches and waits in a round on the simulated device.

    python -m tests.support.fake_cuda python -m tests.system.gpu.launches

With the name of a row, it lists that row's operations.

A round of FedAvg with ten steps on a small MLP takes 266 launches and two waits, with 64 clients as with 1,000.
"""

import sys

import torch
from torch import nn

import raysim as rs
from tests.support.fake_cuda.state import GPU

SGD = rs.optimizers.SGD(lr=0.1)


def count_round(simulation):
    """Return the counts of the third round, in which nothing is audited or evaluated."""
    counts = []

    def watch(event):
        if isinstance(event, rs.events.RoundDone):
            counts.append(GPU.counts)
            GPU.count_again()

    on_gpu = simulation.replaced(rounds=4, evaluate_every=4, placement=rs.Placement(device="cuda"))
    on_gpu.run(None, on_event=watch)
    return counts[-2]


def many_clients():
    return rs.Simulation(
        data=rs.data.Digits(copies=20),
        partition=rs.partitions.IID(1000),
        model=rs.models.MLP(hidden=(64,)),
        local=rs.Local(SGD, steps=10, batch_size=16),
        rounds=3,
    )


def with_layers(*layers):
    torch.manual_seed(0)
    return rs.Simulation(
        data=rs.data.Digits(copies=5),
        partition=rs.partitions.IID(64),
        model=nn.Sequential(nn.Flatten(), nn.Linear(64, 256), nn.ReLU(), *layers, nn.Linear(256, 10)),
        local=rs.Local(SGD, steps=10, batch_size=32),
        rounds=3,
    )


def unequal(rule, clients=100, copies=5, model=None):
    return rs.Simulation(
        data=rs.data.Digits(copies=copies),
        partition=rs.partitions.Dirichlet(clients=clients, alpha=0.3),
        model=model or rs.models.MLP(hidden=(64,)),
        local=rs.Local(SGD, epochs=1, batch_size=32),
        rule=rule,
        rounds=3,
    )


def narrow(rule):
    return unequal(rule, 64, 2, rs.models.Widths(rs.models.MLP(hidden=(64,)), rates=(1.0, 0.5, 0.25)))


ROWS = {
    "1,000 clients": (many_clients, None),
    "64 clients": (with_layers, None),
    "64 clients, dropout": (lambda: with_layers(nn.Dropout(0.2)), "64 clients"),
    "FedAvg": (lambda: unequal(rs.rules.Averaging()), None),
    "FedLC": (lambda: unequal(rs.rules.FedLC()), "FedAvg"),
    "FedProto": (lambda: unequal(rs.rules.FedProto()), "FedAvg"),
    "MOON": (lambda: unequal(rs.rules.MOON()), "FedAvg"),
    "FedAvg, smaller clients": (lambda: unequal(rs.rules.Averaging(), 64, 2), None),
    "HeteroFL": (lambda: narrow(rs.rules.HeteroFL()), "FedAvg, smaller clients"),
}
"""Each row's experiment, and the row that it is compared with."""


def print_table():
    print("| a round | launches | waits | copies to the GPU | launches over those of |")
    print("| --- | ---: | ---: | ---: | --- |")
    launches = {}
    for name, (build, other) in ROWS.items():
        counts = count_round(build())
        launches[name] = counts.launches
        ratio = f"{other}: {counts.launches / launches[other]:.1f}" if other else ""
        print(f"| {name} | {counts.launches:,} | {counts.waits} | {counts.sent} | {ratio} |", flush=True)


if __name__ == "__main__":
    for row in sys.argv[1:]:
        print(row, count_round(ROWS[row][0]()))
    if not sys.argv[1:]:
        print_table()
