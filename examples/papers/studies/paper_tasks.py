"""Data and networks that the studies in this folder name."""

import functools
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

import numpy as np
import torch
from torch import nn

import raysim as rs
from raysim.losses import SquaredError
from raysim.parts import Data, Dataset, Model, streams

SIZE = 30  # rows and columns of the matrix to recover
CLASSES = 47  # of EMNIST


@dataclass(frozen=True)
class Images(Data):
    """The first ``train`` examples of a data set, or all. Each ``shrink`` x ``shrink`` pixels become their mean."""

    data: Data
    train: int | None = None
    shrink: int = 1

    def load(self) -> Dataset:
        part = _cut(self.data, self.train, self.shrink)
        return replace(part, x_train=part.x_train.copy())


@dataclass(frozen=True)
class TrainingLoss(Images):
    """The same, tested on the first ``measured`` training examples: ``loss`` is the global model's training loss."""

    tests_training_data: ClassVar[bool] = True

    measured: int | None = None

    def load(self) -> Dataset:
        part = _cut(self.data, self.train, self.shrink)
        x, y = part.x_train, part.y_train
        return replace(part, x_train=x.copy(), x_test=x[: self.measured], y_test=y[: self.measured])


@functools.lru_cache(maxsize=1)
def _cut(data: Data, train: int | None, shrink: int) -> Dataset:
    whole = data.load()
    smaller = lambda x: x if shrink == 1 else nn.functional.avg_pool2d(torch.tensor(x), shrink).numpy()
    x_train, x_test = smaller(whole.x_train[:train]), smaller(whole.x_test)
    return replace(whole, x_train=x_train, y_train=whole.y_train[:train], x_test=x_test)


@dataclass(frozen=True)
class Numbers(Data):
    """The numbers 00 to 46 as 47 classes, like EMNIST's: ``each`` images of each, from random pairs of digits."""

    data: Data
    each: int
    shrink: int = 1

    def load(self) -> Dataset:
        digits = _cut(self.data, None, self.shrink)
        x_train, y_train = _pairs(digits.x_train, digits.y_train, self.each)
        x_test, y_test = _pairs(digits.x_test, digits.y_test, 100)
        return Dataset(x_train, y_train, x_test, y_test, loss=digits.loss, outputs=CLASSES)


def _pairs(x: np.ndarray, y: np.ndarray, each: int) -> tuple[np.ndarray, np.ndarray]:
    def draw(number, place):
        own = np.flatnonzero(y == divmod(number, 10)[place])
        return x[own[streams.integers(streams.key("pairs", number, place), len(own), each).numpy()]]

    images = [np.concatenate([draw(number, 0), draw(number, 1)], -1) for number in range(CLASSES)]
    return np.concatenate(images), np.arange(CLASSES).repeat(each)


@dataclass(frozen=True)
class EMNIST(Data):
    """EMNIST's balanced split, with 47 classes. It is kept in the folder of ``data``, and downloaded if need be."""

    data: Data

    def load(self) -> Dataset:
        from torchvision import datasets

        root = getattr(self.data, "root", None) or Path(self.data.path).parent
        parts = [datasets.EMNIST(root, "balanced", train=train, download=True) for train in (True, False)]
        arrays = [array.numpy() for part in parts for array in (part.data[:, None], part.targets)]
        return rs.data.Arrays(*arrays).load()


@dataclass(frozen=True)
class CNN7(Model):
    """The small network of Leader SGD's authors, for images of 32 x 32 pixels."""

    def build(self, data: Dataset) -> nn.Module:
        convolution = lambda inputs, outputs, size: (nn.Conv2d(inputs, outputs, size), nn.ReLU())
        return nn.Sequential(
            *convolution(3, 64, 5),
            nn.MaxPool2d(2),
            *convolution(64, 128, 5),
            nn.MaxPool2d(2),
            *convolution(128, 64, 3),
            nn.Flatten(),
            nn.Linear(64 * 3 * 3, 256),
            nn.Dropout(0.5),
            nn.Linear(256, data.outputs),
        )


@dataclass(frozen=True)
class OneLargeVariance(Data):
    """Least squares on Gaussian inputs. One coordinate has variance 1, and the ``others`` together ``rest``."""

    tests_training_data: ClassVar[bool] = True  # without noise, both sets have the same loss

    others: int = 253
    rest: float = 13.0
    examples: int = 100_000

    @property
    def variances(self) -> tuple[float, ...]:
        return (1.0, *[self.rest / self.others] * self.others)

    def load(self) -> Dataset:
        drawn = _draw(rs.data.GaussianRegression(self.variances, examples=self.examples))
        return replace(drawn, x_train=drawn.x_train.copy())


@functools.lru_cache(maxsize=1)
def _draw(data: Data) -> Dataset:
    return data.load()


@dataclass(frozen=True)
class Product(Data):
    """The entries of M = ZZᵀ by their row and column, where Z has ``rank`` columns. Every worker has all."""

    tests_training_data: ClassVar[bool] = True

    rank: int = 1
    workers: int = 8

    def load(self) -> Dataset:
        z = streams.normal(streams.key(self.rank, "leader"), SIZE, self.rank).numpy() / self.rank**0.5
        pairs, entries = np.indices((SIZE, SIZE)).reshape(2, -1).T, (z @ z.T).reshape(-1, 1)
        owner = np.arange(self.workers).repeat(len(pairs))
        x, y = np.tile(pairs, (self.workers, 1)), np.tile(entries, (self.workers, 1))
        return Dataset(x, y, pairs, entries, loss=SquaredError(), outputs=1, groups=owner)


class Factor(nn.Module):
    """The entries of XXᵀ. X and -X have the same, and so has X with its columns turned."""

    def __init__(self, rank: int) -> None:
        super().__init__()
        self.x = nn.Parameter(0.01 * torch.randn(SIZE, rank))

    def forward(self, pairs: torch.Tensor) -> torch.Tensor:
        return (self.x[pairs[:, 0]] * self.x[pairs[:, 1]]).sum(1, keepdim=True)


@dataclass(frozen=True)
class Factorisation(Model):
    """XXᵀ, where X has ``rank`` columns."""

    rank: int = 1

    def build(self, data: Dataset) -> nn.Module:
        return Factor(self.rank)


class Apart:
    """Workers begin at random points of their own."""

    def round(self, clients, server):
        if server.round == 0:
            clients.run(scatter, server.x_P)
        return super().round(clients, server)


def scatter(cohort, x_P: torch.Tensor) -> None:
    cohort.state.rows("model", x_P).add_(streams.normal(cohort.key("apart"), len(x_P)))


@dataclass(frozen=True)
class LGD(Apart, rs.rules.Leader):
    """Leader gradient descent from random points."""

    stacks = True


@dataclass(frozen=True)
class EAGD(Apart, rs.rules.EASGD):
    """Elastic averaging from random points."""

    stacks = True
