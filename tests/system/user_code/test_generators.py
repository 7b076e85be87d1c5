"""Generators are seeded wherever the user's code can reach them. A function that still does not repeat is found."""

import functools
import random
import types

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils import data as td

import raysim as rs
from raysim._clients.user_training import generator_seeding
from raysim.data import Loaders, TorchDataset
from tests.system.user_code.usual import sgd

pytestmark = pytest.mark.filterwarnings("ignore:The run has no test loss")
GLOBAL = np.random.default_rng()


class Noisy(td.Dataset):
    def __init__(self, noise):
        self.noise = noise

    def __len__(self):
        return 4

    def __getitem__(self, index):
        return torch.full((2,), float(self.noise())), index % 2


class Shared:
    generator = np.random.RandomState()

    def __call__(self):
        return self.generator.rand()


class Slotted:
    __slots__ = ("inner",)

    def __init__(self, inner):
        self.inner = inner

    def __call__(self):
        return self.inner()


def closed(generator):
    return lambda: torch.rand((), generator=generator)


def last_of(steps):
    return steps[-1]()


NOISES = {
    "closure": lambda: closed(torch.Generator()),
    "default": lambda: lambda generator=random.Random(): generator.random(),  # noqa: B008 (the case)
    "bound method": lambda: np.random.default_rng().random,
    "global": lambda: lambda: GLOBAL.random(),
    "class attribute": Shared,
    "deep slots": lambda: functools.reduce(
        lambda inner, _: Slotted(inner), range(12), random.Random().random
    ),
    "partial with a long list": lambda: functools.partial(last_of, [float] * 40 + [random.Random().random]),
}


def experiment(data, train=sgd, **fields):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        model = nn.Linear(2, 2)
    return rs.Simulation(data=data, model=model, local=rs.Local(train=train), rounds=2, **fields)


@pytest.mark.slow
@pytest.mark.parametrize("kind", NOISES)
def test_generators_of_a_data_set_are_seeded(kind):
    drawn = []

    def train(model, loader):
        drawn.append(loader.dataset[0][0][0].item())
        sgd(model, loader)

    for _ in range(2):
        sim = experiment(Loaders([Noisy(NOISES[kind]())] * 2), train)
        sim.run(None)
    assert drawn[:4] == drawn[4:]
    assert len(set(drawn)) == 4


@pytest.mark.slow
def test_those_of_items_that_raysim_reads_too():
    new = lambda: Noisy(np.random.default_rng().random)
    first, second = (experiment(TorchDataset([new(), new()], new())).run(None) for _ in range(2))
    assert torch.equal(first.x_P, second.x_P)
    assert first.metrics["loss"].equals(second.metrics["loss"])


def test_those_of_the_functions_are_seeded_and_restored():
    train = lambda model, loader: sgd(model, loader, GLOBAL.random())
    evaluation = rs.Evaluation(function=lambda model: GLOBAL.random())
    sim = experiment(Loaders([Noisy(float)] * 2), train, evaluation=evaluation)
    before = GLOBAL.bit_generator.state
    first = sim.run(None)
    assert GLOBAL.bit_generator.state == before
    GLOBAL.random()
    second = sim.run(None)
    assert torch.equal(first.x_P, second.x_P)
    assert first.metrics["loss"].equals(second.metrics["loss"])
    assert first.metrics["loss"].nunique() == 3


def test_near_generators_keep_the_numbers_that_released_runs_seed_them_by():
    near, hidden = random.Random(), random.Random()
    loader = td.DataLoader(Noisy(types.SimpleNamespace(first=hidden.random, second=near)))
    found = generator_seeding.find_generators(loader)
    assert (found[0], found[1]) == (loader, near)
    assert hidden in found.values()


@pytest.mark.parametrize(
    ("noise", "train"),
    [
        (lambda: np.random.default_rng().random(), sgd),
        (random.SystemRandom().random, sgd),
        (float, lambda model, loader: sgd(model, loader, random.Random().random())),
    ],
)
def test_a_function_that_does_not_repeat_is_found(noise, train):
    with pytest.warns(UserWarning, match="does not repeat"):
        experiment(Loaders([Noisy(noise)] * 2), train).run(None)


def counters():
    listed, array, box = [], np.zeros(1), types.SimpleNamespace(count=0)
    return [
        (lambda: listed.append(1), lambda: len(listed)),
        (lambda: np.add(array, 1, out=array), lambda: array[0]),
        (lambda: setattr(box, "count", box.count + 1), lambda: box.count),
    ]


@pytest.mark.parametrize("kind", range(3))
def test_a_function_that_keeps_something_is_not_called_again(kind):
    count, counted = counters()[kind]
    experiment(Loaders([Noisy(float)] * 2), lambda model, loader: (count(), sgd(model, loader))[1]).run(None)
    assert counted() == 4


def test_a_function_that_writes_a_file_is_not_called_again(tmp_path):
    def train(model, loader):
        sgd(model, loader)
        torch.save(model.state_dict(), tmp_path / f"{len(list(tmp_path.iterdir()))}.pt")

    experiment(Loaders([Noisy(float)] * 2), train).run(None)
    assert len(list(tmp_path.iterdir())) == 4
