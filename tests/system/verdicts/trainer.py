"""Trains the methods of ``tasks.py`` in milliseconds, with ``trainer.cpp``. It needs g++.

Its random numbers are its own, so it agrees with raysim over many seeds, and not run by run.
"""

import ctypes
import dataclasses
import functools
import math
import platform
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.system.verdicts.tasks import HIDDEN, METHODS, MIN_EXAMPLES

LANES = 16
SEEDS = 64
_FLAGS = "-O3 -march=native -fno-math-errno -fno-trapping-math -Wno-psabi -shared -fPIC"
if platform.machine() == "x86_64":
    _FLAGS += " -mprefer-vector-width=512"
_FIELDS = {
    "local.optimizer.lr": "lr",
    "rule.mu": "mu",
    "rule.server_lr": "server_lr",
    "rule.server.lr": "server_lr",
    "rule.server.momentum": "momentum",
}


class Settings(NamedTuple):
    lr: float
    mu: float = 0.0
    server_lr: float = 1.0
    momentum: float = 0.0

    @classmethod
    def of_point(cls, point):
        return cls(**{_FIELDS[path]: value for path, value in point.items()})


class Metrics(NamedTuple):
    loss: float
    error: float


class Examples(NamedTuple):
    """The training examples, followed by the test examples. ``x`` is padded to a multiple of 8 inputs."""

    x: np.ndarray
    y: np.ndarray
    training: int
    inputs: int
    outputs: int


class Draw(NamedTuple):
    """What a seed decides before training; see ``train`` in ``trainer.cpp``."""

    examples: np.ndarray
    starts: np.ndarray
    evaluated: np.ndarray
    initial: np.ndarray


@functools.cache
def train(condition, method, settings, seed, validates=False):
    """Return the final metrics on the test examples, or on a held-out tenth; they are infinite after divergence."""
    data = load_examples(condition.data)
    draw = _draw(condition.data, condition.has_hidden, condition.clients, condition.alpha, seed, validates)
    model = [data.x.shape[1], data.outputs, condition.has_hidden]
    schedule = [condition.clients, condition.cohort, condition.rounds, condition.steps]
    setup = np.array([*model, *schedule, list(METHODS).index(method), len(draw.evaluated), seed], "i4")
    result = np.zeros(2)
    arrays = [setup, np.array(settings, "f4"), data.x, data.y, *draw, result]
    _library().train(*(ctypes.c_void_p(array.ctypes.data) for array in arrays))
    if not math.isfinite(result[0]):
        return Metrics(math.inf, math.inf)
    return Metrics(*result.tolist())


def initial_metrics(condition, seed):
    """Return the validation metrics before the first round."""
    return train(dataclasses.replace(condition, rounds=0), "FedAvg", Settings(1), seed, validates=True)


def results_on_seeds(condition, method, settings, metric, seeds=SEEDS):
    """Return a test metric on the first seeds, which no tuning uses."""
    return np.array([getattr(train(condition, method, settings, seed), metric) for seed in range(seeds)])


@functools.cache
def load_examples(data):
    loaded = data.load()
    x = np.concatenate([loaded.x_train, loaded.x_test])
    x = x.reshape(len(x), -1)
    y = np.concatenate([loaded.y_train, loaded.y_test]).ravel()
    return Examples(
        x=np.pad(x, [(0, 0), (0, -x.shape[1] % 8)]).astype("f4"),
        y=y.astype("f4"),
        training=len(loaded.y_train),
        inputs=x.shape[1],
        outputs=1 if y.dtype.kind == "f" else int(y.max()) + 1,
    )


@functools.cache
def _library():
    with tempfile.TemporaryDirectory() as folder:
        built = f"{folder}/trainer.so"
        subprocess.run(["g++", *_FLAGS.split(), Path(__file__).with_suffix(".cpp"), "-o", built], check=True)
        return ctypes.CDLL(built)


@functools.cache
def _draw(source, has_hidden, clients, alpha, seed, validates):
    data = load_examples(source)
    rng = np.random.default_rng(seed)
    initial = _initial_model(data, has_hidden, rng)
    parts = _partition(data, clients, alpha, rng)
    evaluated = np.arange(data.training, len(data.x))
    if validates:
        evaluated = np.concatenate([part[-round(len(part) / 10) :] for part in parts])
        parts = [part[: -round(len(part) / 10)] for part in parts]
    return Draw(
        examples=np.concatenate(parts).astype("i4"),
        starts=np.cumsum([0, *map(len, parts)]).astype("i4"),
        evaluated=evaluated.astype("i4"),
        initial=initial.astype("f4"),
    )


def _initial_model(data, has_hidden, rng):
    def draw_layer(rows, columns, fan_in):
        return rng.uniform(-1, 1, (rows + 1) * columns) / fan_in**0.5

    if not has_hidden:
        return draw_layer(data.x.shape[1], LANES, data.inputs)
    return np.r_[draw_layer(data.x.shape[1], HIDDEN, data.inputs), draw_layer(HIDDEN, LANES, HIDDEN)]


def _partition(data, clients, alpha, rng):
    order = rng.permutation(data.training)
    owners = np.arange(data.training) % clients
    for label in range(data.outputs if alpha else 0):
        at = np.flatnonzero(data.y[order] == label)
        borders = rng.dirichlet([alpha] * clients).cumsum()
        owners[at] = np.searchsorted(borders, (rng.permutation(len(at)) + 0.5) / len(at))
    while (sizes := np.bincount(owners, minlength=clients)).min() < MIN_EXAMPLES:
        owners[np.flatnonzero(owners == sizes.argmax())[: MIN_EXAMPLES - sizes.min()]] = sizes.argmin()
    return np.split(order[np.argsort(owners, kind="stable")], sizes.cumsum()[:-1])
