"""Times a client update with each feature, over that of a plain PyTorch loop of FedAvg. It needs an idle machine.

    python -m tests.benchmarks.features MNIST_FOLDER [FEATURE ...] [--network cnn] [--set execution.block=8]

200 clients have 60 images each. A quarter of them train in a round, for one epoch in batches of 20. raysim and the loop
take turns on one thread each, and the median turn counts, so start-up and evaluation are left out. The loop uses
SGD, or AdamW where the row does. It knows no other feature, so a method with two passes has twice its work.

With the code that followed 0.10.0, on two cores of an AMD EPYC; the CNN had ``--turns 5``. Lower is faster. The loop
takes about 2 ms with the MLP and 24 ms with the CNN.

    feature             MLP   CNN      feature        MLP   CNN      feature    MLP   CNN
    FedAvg             0.22  0.18      own-loss      0.57  0.25      MOON      1.12  0.55
    momentum           0.27  0.19      own-training  2.19  1.14      FedRoD    1.81  0.62
    AdamW              0.16  0.18      top-k         0.24  0.19      gossip    0.18  0.18
    SAM                0.62  0.38      FedProx       0.24  0.19      leader    0.16  0.18
    clipping           0.23  0.19      SCAFFOLD      0.34  0.20      FedBuff   0.32  0.18
    DP-SGD             1.57  1.25      FedGA         0.61  0.40      FedAsync  0.46  0.22
    torch.optim.SGD    0.23  0.19      FedLC         0.65  0.26
    torch.optim.AdamW  0.14  0.20      FedProto      1.01  0.43
"""

import argparse
import math
import statistics
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import torch
import yaml
from torch.nn import functional as F

import raysim as rs
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._report.events import RoundDone
from raysim._tools.bench.timing_helpers import reference_process, time_call
from raysim._tools.bench.workloads import LR, cnn, mlp

EXAMPLES, BATCH, WARM = 60, 20, 2
NETWORKS = {"mlp": mlp(64), "cnn": cnn}
TORCH_SGD, TORCH_ADAMW = partial(torch.optim.SGD, lr=LR), partial(torch.optim.AdamW, lr=1e-3)
LOCAL = rs.Local(rs.optimizers.SGD(LR), epochs=1, batch_size=BATCH)


def train_epoch(model, batches, make_optimizer=TORCH_SGD):
    optimizer = make_optimizer(model.parameters())
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def training_function(model, loader):
    train_epoch(model, loader)


def generalised_cross_entropy(logits, y):
    return (1 - logits.softmax(1).gather(1, y[:, None])[:, 0] ** 0.7) / 0.7


@dataclass(frozen=True)
class Feature:
    """The fields in which an experiment differs from FedAvg, and the optimiser of the loop beside it."""

    changes: dict = field(default_factory=dict)
    loop_optimizer: partial = TORCH_SGD


def with_local(**fields):
    return {"local": replace(LOCAL, **fields)}


FEATURES = {
    "FedAvg": Feature(),
    "momentum": Feature(with_local(optimizer=rs.optimizers.SGD(LR, momentum=0.9))),
    "AdamW": Feature(with_local(optimizer=rs.optimizers.AdamW(1e-3)), TORCH_ADAMW),
    "SAM": Feature(with_local(optimizer=rs.optimizers.SAM(LR, rho=0.05))),
    "clipping": Feature(with_local(clip_norm=1.0)),
    "DP-SGD": Feature(
        with_local(epochs=None, steps=EXAMPLES // BATCH, privacy=rs.privacy.DPSGD(1.0, 1.0, delta=1e-5))
    ),
    "torch.optim.SGD": Feature({"local": rs.Local(TORCH_SGD, epochs=1, batch_size=BATCH)}),
    "torch.optim.AdamW": Feature({"local": rs.Local(TORCH_ADAMW, epochs=1, batch_size=BATCH)}, TORCH_ADAMW),
    "own-loss": Feature({"loss": generalised_cross_entropy}),
    "own-training": Feature({"local": rs.Local(train=training_function, batch_size=BATCH)}),
    "top-k": Feature({"uplink": (rs.compressors.TopK(0.01),)}),
    "FedProx": Feature({"rule": rs.rules.FedProx(0.01)}),
    "SCAFFOLD": Feature({"rule": rs.rules.Scaffold()}),
    "FedGA": Feature({"rule": rs.rules.FedGA(beta=0.05)}),
    "FedLC": Feature({"rule": rs.rules.FedLC()}),
    "FedProto": Feature({"rule": rs.rules.FedProto()}),
    "MOON": Feature({"rule": rs.rules.MOON()}),
    "FedRoD": Feature({"rule": rs.rules.FedRoD()}),
    "gossip": Feature({"rule": rs.rules.Gossip(topology=rs.topologies.Ring()), "cohort": None}),
    "leader": Feature({"rule": rs.rules.Leader(pull=0.1), "cohort": None}),
    "FedBuff": Feature({"rule": rs.rules.FedBuff(buffer=10)}),
    "FedAsync": Feature({"rule": rs.rules.FedAsync()}),
}

_loop = {}
"""The loop's model and clients. They live in another process, since raysim changes how its own allocates memory."""


def start_loop(network, x, y):
    torch.set_num_threads(1)
    clients = zip(torch.from_numpy(x).split(EXAMPLES), torch.from_numpy(y).split(EXAMPLES), strict=True)
    _loop.update(model=NETWORKS[network](), clients=list(clients))


def run_loop_round(cohort, make_optimizer):
    model, clients = _loop["model"], _loop["clients"]
    weights = [parameter.data for parameter in model.parameters()]
    server = [each.clone() for each in weights]
    mean = [torch.zeros_like(each) for each in weights]
    for client in torch.randperm(len(clients))[:cohort].tolist():
        x, y = clients[client]
        torch._foreach_copy_(weights, server)
        train_epoch(
            model, ((x[rows], y[rows]) for rows in torch.randperm(len(y)).split(BATCH)), make_optimizer
        )
        torch._foreach_add_(mean, weights, alpha=1 / cohort)
    torch._foreach_copy_(weights, mean)


def time_in_turns(simulation, time_loop_round, cohort, turns):
    """Return the backend, and for each turn the seconds of a client update in raysim and in the loop."""
    updates_in_a_round = simulation.replaced(rounds=1).run(None, progress=False).totals["client_updates"]
    rounds_in_a_turn = math.ceil(cohort / updates_in_a_round)  # an asynchronous round has few updates
    ends, loop_seconds = [], []

    def take_turn(event):  # a run does not count the time of its listeners
        if isinstance(event, RoundDone) and event.round % rounds_in_a_turn == 0:
            ends.append((event.seconds, event.client_updates))
            loop_seconds.append(time_loop_round() / cohort)

    rounds = (WARM + turns) * rounds_in_a_turn
    result = drive_run(simulation.replaced(rounds=rounds, evaluate_every=rounds), log=EventLog(take_turn))
    if len(ends) < WARM + turns:
        raise RuntimeError(f"The run has {result.status} before its last turn.")
    seconds, updates = np.diff(ends, axis=0)[WARM - 1 :].T
    return result.backend, seconds / updates, np.array(loop_seconds[WARM:])


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mnist", help="the folder that holds MNIST/raw")
    parser.add_argument("features", nargs="*", help=f"of {', '.join(FEATURES)}; default: all")
    parser.add_argument("--network", choices=NETWORKS, default="mlp")
    parser.add_argument("--clients", type=int, default=200, help="at least 4")
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--set", action="append", default=[], metavar="FIELD=VALUE", help="for all rows")
    given = parser.parse_args(arguments)
    if set(given.features) - set(FEATURES) or given.clients < 4 or given.turns < 1:
        parser.error(f"name features of {', '.join(FEATURES)}, at least 4 clients and at least 1 turn")
    overrides = {
        path: yaml.safe_load(value) for path, _, value in (each.partition("=") for each in given.set)
    }
    data = rs.data.MNIST(root=given.mnist, normalize=False).load()
    size = given.clients * EXAMPLES
    x, x_test = (np.array(a[:size], np.float32) for a in (data.x_train, data.x_test))
    y, y_test = (np.array(a[:size], np.int64) for a in (data.y_train, data.y_test))
    fedavg = {
        "data": rs.data.Arrays(x, y, x_test[:200], y_test[:200]),
        "partition": rs.partitions.IID(given.clients),
        "model": NETWORKS[given.network],
        "local": LOCAL,
        "cohort": (cohort := given.clients // 4),
        "rounds": 1,
        "evaluation": rs.Evaluation(validation=0),  # personalised rules would train on fewer examples
        "placement": rs.Placement(threads=1, device="cpu"),
    }
    print(
        "| feature | backend | a client update | in the loop | over the loop |\n| --- | --- | ---: | ---: | ---: |"
    )
    with reference_process() as process:
        for name in given.features or FEATURES:
            feature = FEATURES[name]
            process.submit(start_loop, given.network, x, y).result()
            submit = partial(process.submit, time_call, run_loop_round, cohort, feature.loop_optimizer)
            simulation = rs.Simulation(**fedavg | feature.changes).replaced(overrides)
            backend, ours, loop = time_in_turns(
                simulation, lambda s=submit: s().result(), cohort, given.turns
            )
            times = " | ".join(f"{1e6 * statistics.median(each):,.0f} µs" for each in (ours, loop))
            print(f"| {name} | {backend} | {times} | {statistics.median(ours / loop):.2f} |", flush=True)


if __name__ == "__main__":
    main()
