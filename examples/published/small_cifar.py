"""Nine claims that digits refute or leave open, tested again on CIFAR-10.

They come from [grad_align](#grad_align), [mass](#mass), [compressed_adaptive](#compressed_adaptive) and
[leader](#leader).

A network with two convolutions learns 1,000 images at 16 x 16 pixels. Accuracy is the best that any setting of a
method reaches on 4,000 test images. Losses are training losses at the best setting. The candidate step sizes were
chosen on the first seed, and the line search is scaled by 0.3 or 0.6. Large batches are all images, small ones 20.
Clients of FedGA and its rivals hold one class each. All runs take about 18 minutes of one core.

Result: The unscaled search is stable in this small network, so scaling only slows it down. Small batches lead large
ones by 0.7 points while seeds differ by about 1.2, so deciding that claim would take about 25 seeds.
"""

import functools
from dataclasses import dataclass, replace

import numpy as np
from raysim.tuning.papers import Claim, Paper, curves, final, reached
from torch import nn

import raysim as rs
from raysim.parts import Data

SGD = rs.optimizers.SGD
RIVALS = {"FedAvg": rs.rules.FedAvg(), "FedProx": rs.rules.FedProx(mu=0.1), "SCAFFOLD": rs.rules.Scaffold()}


@dataclass(frozen=True)
class Small(Data):
    """100 photographs of each class at half their size; they are the test set too, unless ``tested``."""

    data: Data
    tested: bool = False

    def load(self):
        small = halved(self.data)
        x, y = (small.x_test, small.y_test) if self.tested else (small.x_train, small.y_train)
        return replace(small, x_train=small.x_train.copy(), x_test=x, y_test=y)


@functools.cache
def halved(data):
    whole, arrays = data.load(), {}
    for part, each in (("train", 100), ("test", 400)):
        x, y = getattr(whole, f"x_{part}"), getattr(whole, f"y_{part}")
        chosen = np.concatenate([np.flatnonzero(y == label)[:each] for label in range(10)])
        arrays |= {f"x_{part}": x[chosen].reshape(-1, 3, 16, 2, 16, 2).mean((3, 5)), f"y_{part}": y[chosen]}
    return replace(whole, **arrays)


def network():
    return nn.Sequential(
        nn.Conv2d(3, 16, 3), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(16, 16, 2), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.Linear(144, 64), nn.ReLU(), nn.Linear(64, 10),
    )  # fmt: skip


def experiments(size):
    def run(local, rounds, clients=1, tested=False, tests=10, **others):
        others.setdefault("partition", rs.partitions.IID(clients))
        return rs.Simulation(
            data=Small(size.images(rs.data.CIFAR10), tested),
            model=network,
            local=local,
            rounds=size.pick(2, rounds, rounds),
            evaluate_every=rounds // tests,
            execution=rs.Execution(form="fused"),
            **others,
        )

    tested = functools.partial(run, tested=True)
    return dict([*alignment(tested), *momentum(run), *line_search(run), *leaders(run)])


def alignment(run):
    for lr in (0.05, 0.1, 0.2):
        yield f"small batches, {lr:g}", run(rs.Local(SGD(lr), epochs=1, batch_size=20), 50)
    for lr in (0.2, 0.4, 0.8):
        yield f"large batches, {lr:g}", run(rs.Local(SGD(lr), steps=1), 400, clients=20)
    yield (
        "GradAlign, 0.4",
        run(rs.Local(SGD(0.4), steps=1), 400, clients=20, rule=rs.rules.GradAlign(beta=0.2)),
    )
    classes = rs.partitions.LabelShards(clients=10, labels_per_client=1)
    for name, rule in {**RIVALS, "FedGA": rs.rules.FedGA(beta=0.05)}.items():
        for lr in (0.003, 0.006, 0.012) if name == "SCAFFOLD" else (0.1, 0.2):  # it is unstable from 0.025 on
            local = rs.Local(SGD(lr), steps=10, batch_size=10)
            yield f"{name}, {lr:g}", run(local, 300, partition=classes, rule=rule)


def momentum(run):
    for lr in (0.018, 0.025, 0.035, 0.05, 0.07, 0.1):
        for name, kappa in (("Nesterov", 1), ("MaSS", 2)):  # with 1 the compensation term is zero
            optimizer = rs.optimizers.MaSS(lr, alpha=0.05, kappa=kappa)
            yield f"{name}, {lr:g}", run(rs.Local(optimizer, epochs=1, batch_size=64, keep_state=True), 30)


def line_search(run):
    steps = {
        "unscaled, 1": rs.optimizers.Armijo(lr=0.1),
        "scaled, 0.3": rs.optimizers.Armijo(lr=0.1, scale=0.3),
        "scaled, 0.6": rs.optimizers.Armijo(lr=0.1, scale=0.6),
    }
    uplink = (rs.compressors.Feedback(rs.compressors.TopK(0.01)),)
    for name, optimizer in (steps | {f"constant, {lr:g}": SGD(lr) for lr in (0.1, 0.2, 0.4)}).items():
        yield name, run(rs.Local(optimizer, steps=1, batch_size=32, keep_state=True), 1000, uplink=uplink)


def leaders(run):
    devices = rs.Devices(step_seconds=0.01, speed=rs.devices.LogNormal(), up=1e8, down=1e8, latency=0.01)
    common = {"clients": 4, "tests": 50, "devices": devices, "stop": (rs.Stop(target={"accuracy": 0.5}),)}
    for lr in (0.2, 0.3, 0.45):
        local = rs.Local(SGD(lr), steps=4, batch_size=32)
        for pull in (0.1, 0.3):
            leader, elastic = rs.rules.LSGD(pull=pull), rs.rules.AsyncEASGD(alpha=pull)
            yield (
                f"LSGD, {lr:g}, {pull:g}",
                run(replace(local, work="equal time"), 300, rule=leader, **common),
            )
            yield f"EASGD, {lr:g}, {pull:g}", run(local, 4 * 300, rule=elastic, **common)


def of(runs, method):
    return [run for label, run in runs.items() if label.startswith(f"{method},")]


def ahead(text, one, other):
    accuracy = lambda runs, method: max(run["accuracy"].max() for run in of(runs, method))
    difference = lambda runs: accuracy(runs, one) - accuracy(runs, other)
    return Claim(text, f"accuracy, {one} − {other}", difference, above=0)


def less(text, one, other, number="loss", cost=final):
    least = lambda runs, method: min(map(cost, of(runs, method)))
    return Claim(
        text, f"{number}, {one} / {other}", lambda runs: least(runs, one) / least(runs, other), below=1
    )


paper = Paper(
    __doc__,
    experiments,
    claims=(
        ahead("Small batches learn better than large ones", "small batches", "large batches"),
        ahead("GradAlign improves large batches", "GradAlign", "large batches"),
        *(ahead(f"FedGA beats {rival}", "FedGA", rival) for rival in RIVALS),
        less("MaSS trains faster than Nesterov's momentum", "MaSS", "Nesterov"),
        less("With 1 % sent, scaling improves the line search", "scaled", "unscaled"),
        less("The scaled search beats the best constant step size", "scaled", "constant"),
        less(
            "LSGD trains sooner than EASGD",
            "LSGD",
            "EASGD",
            "simulated time to 50 % training accuracy",
            lambda run: reached(run, {"accuracy": 0.5}, "sim_seconds"),
        ),
    ),
    draws=lambda seeds: curves(
        seeds, [("accuracy", "round")], ["FedAvg, 0.1", "FedProx, 0.1", "SCAFFOLD, 0.006", "FedGA, 0.1"]
    ),
    summary="On 1,000 images of CIFAR-10, GradAlign, FedGA and LSGD beat their rivals. The scaled line search "
    "does not.",
)
