"""Tunes a script's CNN and rule on CIFAR-10 with raysim, and with a plain PyTorch loop in Ray Tune.

    python -m tests.tools.bench.own_cnn_in_tune FILE [ROUNDS] [IMAGES]

FILE is an .npz with y_train, y_test, and either x_train and x_test (bytes, channels last), or for each set its JPEG
files end to end (jpeg_train) and where each ends (end_train). Both sides try four rates with two seeds on all cores,
and draw their own clients and batches. The times include the start of processes and of Ray, but not reading the file.
"""

import io
import sys
import tempfile
import time
from dataclasses import dataclass

import numpy as np
import ray
import torch
from PIL import Image
from ray import tune
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import raysim as rs
from raysim._actors.cluster import start_local_ray

RATES = [0.02, 0.05, 0.1, 0.2]
SEEDS = 2
CLIENTS = 100
COHORT = 10
STEPS = 5
BATCH = 20
MOMENTUM = 0.7


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first = nn.Conv2d(3, 8, 5)
        self.second = nn.Conv2d(8, 16, 5)
        self.hidden = nn.Linear(400, 64)
        self.out = nn.Linear(64, 10)

    def forward(self, x):
        x = nn.functional.max_pool2d(torch.relu(self.first(x)), 2)
        x = nn.functional.max_pool2d(torch.relu(self.second(x)), 2)
        return self.out(torch.relu(self.hidden(x.flatten(1))))


def update(cohort, start):
    return cohort.update(start)


@dataclass(frozen=True)
class MyMomentum(rs.parts.Rule):
    def round(self, clients, server):
        velocity = MOMENTUM * server.state.get("velocity", 0.0) + clients.mean(update, server.x_P)
        return server.at(server.x_P + velocity, velocity=velocity)


def read_set(file, part, most):
    if f"x_{part}" in file:
        images = file[f"x_{part}"][:most]
    else:
        pieces = np.split(file[f"jpeg_{part}"], file[f"end_{part}"][:-1])[:most]
        images = np.stack([np.asarray(Image.open(io.BytesIO(piece))) for piece in pieces])
    x = np.ascontiguousarray(images.transpose(0, 3, 1, 2), np.float32)
    return (x - 120) / 64, file[f"y_{part}"][:most].astype(np.int64)


def tune_with_raysim(arrays, rounds, folder):
    sim = rs.Simulation(
        data=rs.data.Arrays(*arrays),
        partition=rs.partitions.IID(CLIENTS),
        model=Net,
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=STEPS, batch_size=BATCH),
        rule=MyMomentum(),
        cohort=COHORT,
        rounds=rounds,
        evaluate_every=rounds,
    )
    found = rs.tuning.sweep(sim, {"local.optimizer.lr": RATES}, seeds=SEEDS, metric="accuracy", folder=folder)
    return found.table()["accuracy"].max()


def train_plainly(config, arrays, rounds):
    x, y, x_test, y_test = map(torch.from_numpy, arrays)
    torch.manual_seed(config["seed"])
    shares = torch.randperm(len(y)).chunk(CLIENTS)
    net = Net()
    optimizer = torch.optim.SGD(net.parameters(), config["lr"])
    server = parameters_to_vector(net.parameters()).detach()
    velocity = torch.zeros_like(server)
    for _ in range(rounds):
        velocity *= MOMENTUM
        for client in torch.randperm(CLIENTS)[:COHORT]:
            vector_to_parameters(server.clone(), net.parameters())
            share = shares[client]
            for batch in share[torch.randperm(len(share))].split(BATCH)[:STEPS]:
                optimizer.zero_grad()
                nn.functional.cross_entropy(net(x[batch]), y[batch]).backward()
                optimizer.step()
            velocity += (parameters_to_vector(net.parameters()).detach() - server) / COHORT
        server += velocity
    vector_to_parameters(server, net.parameters())
    with torch.no_grad():
        predicted = torch.cat([net(batch).argmax(1) for batch in x_test.split(250)])
    return {"accuracy": (predicted == y_test).float().mean().item()}


def tune_with_ray(arrays, rounds, folder):
    """Trials have a core each, reuse their processes, and share the arrays in Ray's object store."""
    start_local_ray.start()
    try:
        tuner = tune.Tuner(
            tune.with_parameters(train_plainly, arrays=arrays, rounds=rounds),
            param_space={"lr": tune.grid_search(RATES), "seed": tune.grid_search(list(range(SEEDS)))},
            tune_config=tune.TuneConfig(reuse_actors=True),
            run_config=tune.RunConfig(storage_path=folder, verbose=0),
        )
        return tuner.fit().get_dataframe().groupby("config/lr")["accuracy"].mean().max()
    finally:
        ray.shutdown()


def main(path, rounds=30, images=50_000):
    with np.load(path) as file:
        arrays = (*read_set(file, "train", images), *read_set(file, "test", images // 5))
    for label, search in (("raysim", tune_with_raysim), ("PyTorch in Ray Tune", tune_with_ray)):
        with tempfile.TemporaryDirectory() as folder:
            began = time.perf_counter()
            accuracy = search(arrays, rounds, f"{folder}/runs")
            print(f"{label}: {time.perf_counter() - began:.0f} s, best accuracy {accuracy:.3f}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
