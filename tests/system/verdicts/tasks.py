"""The methods and the conditions under which the judge trains them, as experiments of raysim."""

import gzip
from dataclasses import dataclass
from pathlib import Path

import numpy as np

import raysim as rs

METHODS = {
    "FedAvg": rs.rules.FedAvg(),
    "FedProx": rs.rules.FedProx(mu=0.1),
    "SCAFFOLD": rs.rules.Scaffold(),
    "FedAdam": rs.rules.FedAdam(lr=0.01),
    "FedAvgM": rs.rules.FedAvgM(),
}
HIDDEN = 32
MIN_EXAMPLES = 20


@dataclass(frozen=True)
class Condition:
    """An experiment without its method. ``alpha`` is that of a Dirichlet partition, or 0 for an IID one."""

    data: object
    clients: int
    cohort: int
    rounds: int
    steps: int
    alpha: float = 0
    has_hidden: bool = True

    def experiment(self, method, lr, seed):
        partition = rs.partitions.IID(self.clients)
        if self.alpha:
            partition = rs.partitions.Dirichlet(self.clients, self.alpha, min_examples=MIN_EXAMPLES)
        return rs.Simulation(
            data=self.data,
            partition=partition,
            model=rs.models.MLP(hidden=(HIDDEN,)) if self.has_hidden else rs.models.Linear(),
            local=rs.Local(rs.optimizers.SGD(lr=lr), steps=self.steps, batch_size=16),
            rule=METHODS[method],
            cohort=self.cohort,
            rounds=self.rounds,
            evaluate_every=self.rounds,
            seed=seed,
        )


DIGITS = Condition(rs.data.Digits(), clients=5, cohort=5, rounds=8, steps=5, alpha=0.3, has_hidden=False)
TEACHER = Condition(rs.data.Teacher(examples=800, test=300), clients=4, cohort=4, rounds=10, steps=10)


def mnist_conditions(file):
    """Six conditions on the file of ``write_small_mnist``."""
    return [
        Condition(rs.data.Npz(str(file)), clients=100, cohort=cohort, rounds=20, steps=5, alpha=alpha)
        for alpha in (0.1, 0.5, 0)
        for cohort in (5, 10)
    ]


def mixture_conditions(file):
    """Six conditions on the file of ``write_mixture``. This task had no part in the design of the search."""
    return [
        Condition(rs.data.Npz(str(file)), clients=40, cohort=8, rounds=15, steps=steps, alpha=alpha)
        for alpha in (0.2, 2)
        for steps in (2, 5, 12)
    ]


def write_mixture(file):
    """Write 12,000 training and 2,000 test examples of 8 classes, each of 3 Gaussian clusters in 24 dimensions."""
    rng = np.random.default_rng(0)
    centres = rng.normal(0, 0.7, (24, 24))
    clusters = rng.integers(24, size=14_000)
    x = rng.normal(centres[clusters], 0.8).astype("f4")
    y = clusters % 8
    np.savez(file, x_train=x[:12_000], y_train=y[:12_000], x_test=x[12_000:], y_test=y[12_000:])


def write_small_mnist(folder, file):
    """Write 30,000 training and 4,000 test images of 8 by 8 pixels, from MNIST's four files below a folder."""
    x_train, y_train = _read_mnist(folder, "train", 30_000)
    x_test, y_test = _read_mnist(folder, "t10k", 4_000)
    mean = x_train.mean()
    sd = x_train.std()
    np.savez(file, x_train=(x_train - mean) / sd, y_train=y_train, x_test=(x_test - mean) / sd, y_test=y_test)


def _read_mnist(folder, part, count):
    images = _read_bytes(folder, f"{part}-images")[16:].reshape(-1, 28, 28)
    pooled = images[:count, 2:26, 2:26].reshape(count, 8, 3, 8, 3).mean((2, 4), "f4")
    labels = _read_bytes(folder, f"{part}-labels")[8:]
    return pooled.reshape(count, 64), labels[:count].astype(int)


def _read_bytes(folder, name):
    for file in Path(folder).rglob(f"{name}*"):
        content = file.read_bytes()
        return np.frombuffer(gzip.decompress(content) if file.suffix == ".gz" else content, "u1")
    raise FileNotFoundError(f"There is no file {name}* below {folder}.")
