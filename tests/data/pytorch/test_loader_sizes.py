"""A client weighs as much as it has examples, or raysim asks for the sizes."""

import itertools
import random
import types

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils import data as td

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST
from raysim._experiment.storage import manifest
from raysim.data import Loaders
from raysim.data.pytorch import loader_index_ranges, loader_sizes
from tests.data.loader_experiments import ROWS, SETS, SIZES, WHOLE, X, experiment, of_client, opened, train

pytestmark = pytest.mark.filterwarnings("ignore:The run has no test loss")


class Drawing(td.Sampler):
    """Yields what a function makes of its rows, which it shuffles in place."""

    def __init__(self, client, function):
        self.rows, self.function = list(ROWS[client]), function

    def __iter__(self):
        random.shuffle(self.rows)
        return iter(self.function(self.rows))


class Graph(types.SimpleNamespace):
    def __len__(self):
        return 3


class OnDevice:
    def __init__(self, loader):
        self.loader = loader

    def __len__(self):
        return len(self.loader)


class Indexed(types.SimpleNamespace):
    def __len__(self):
        return 2

    def __getitem__(self, index):
        return WHOLE[index]


def x_of(client):
    return X[list(ROWS[client])]


def sampled(function, field="sampler"):
    return lambda c: td.DataLoader(WHOLE, **{field: Drawing(c, function)})


CERTAIN = {
    "sampler": sampled(list),
    "with replacement": sampled(lambda rows: random.choices(rows, k=4)),
    "endless": sampled(itertools.cycle),
    "batches without the last": sampled(lambda rows: [rows[:2], rows[2:4]], "batch_sampler"),
    "list of batches of indices": lambda c: td.DataLoader(
        WHOLE, batch_sampler=torch.tensor(ROWS[c]).split(4)
    ),
    "batches as a sampler": lambda c: td.DataLoader(WHOLE, None, sampler=td.BatchSampler(ROWS[c], 4, False)),
    "tensor of indices": lambda c: td.DataLoader(WHOLE, sampler=torch.tensor(ROWS[c])),
    "weights as a mask": lambda c: td.DataLoader(
        WHOLE, sampler=td.WeightedRandomSampler([float(i in ROWS[c]) for i in range(30)], 8)
    ),
    "weights": lambda c: td.DataLoader(SETS[c], sampler=td.WeightedRandomSampler([1.0] * SIZES[c], 8)),
    "few draws": lambda c: td.DataLoader(SETS[c], sampler=td.RandomSampler(SETS[c], True, 2)),
    "distributed": lambda c: td.DataLoader(
        td.ConcatDataset([SETS[c]] * 2), sampler=td.DistributedSampler(range(2 * SIZES[c]), 2, 0)
    ),
    "wrapped": lambda c: OnDevice(of_client(c)),
    "graph": lambda c: Graph(num_nodes=SIZES[c]),
    "graph with a method": lambda c: Graph(num_nodes=lambda: SIZES[c]),
    "batches of graphs": lambda c: [Graph(num_graphs=4), Graph(num_graphs=SIZES[c] - 4)],
    "edges first": lambda c: {"name": "a", "edges": torch.zeros(2, 7), "x": x_of(c), "y": x_of(c)[:, 0]},
    "training and test pair": lambda c: (x_of(c), x_of(c), X, X),
    "columns in a list": lambda c: [x_of(c), x_of(c)[:, 0]],
    "batches": lambda c: list(td.DataLoader(SETS[c], 4)),
    "one batch": lambda c: [{"x": x_of(c)}],
    "examples": lambda c: list(SETS[c]),
    "table": lambda c: pd.DataFrame(x_of(c).numpy()),
    "two loaders": lambda c: (of_client(c), td.DataLoader(WHOLE)),
}
GUESSED = {
    "pairs as indices": sampled(lambda rows: [(row, 224) for row in rows]),
    "masked graph": lambda c: Graph(num_nodes=30, train_mask=c),
    "nodes of something else": lambda c: Indexed(num_nodes=7),
    "one graph in a loader": lambda c: td.DataLoader([Graph(num_nodes=SIZES[c])]),
    "unequal entries": lambda c: (torch.zeros(2, 7), x_of(c)),
    "ragged list": lambda c: [X[:2], x_of(c), X[:3]],
    "own class": lambda c: Graph(),
    "own class with an index": lambda c: Indexed(),
    "file name": lambda c: f"{c}.csv",
}


@pytest.mark.parametrize("kind", CERTAIN)
def test_certain_sizes(kind):
    assert tuple(experiment(Loaders(CERTAIN[kind], clients=3)).load()[1].sizes_N) == SIZES


@pytest.mark.parametrize("kind", GUESSED)
def test_a_guess_asks_for_sizes(kind):
    with pytest.warns(UserWarning, match=r"Loaders.train\(0\).*Loaders.sizes"):
        experiment(Loaders(GUESSED[kind], clients=3)).load()
    experiment(Loaders(GUESSED[kind], clients=3, sizes=SIZES)).load()


def test_items_that_raysim_batches_are_examples():
    experiment(Loaders([Indexed()] * 2), local=rs.Local(train=train, batch_size=2)).load()


def test_counting_leaves_a_sampler_as_it_is():
    loaders = [sampled(list)(c) for c in range(3)]
    experiment(Loaders(loaders)).load()
    assert [loader.sampler.rows for loader in loaders] == list(map(list, ROWS))


def test_a_share_of_a_list_of_batches_is_held_out():
    evaluation = rs.Evaluation(function=train, test=0.25)
    sim = experiment(Loaders(CERTAIN["batches"], clients=3), evaluation=evaluation)
    trained, tested = (torch.cat([x for x, _ in opened(sim, part, 2)]) for part in ("train", CLIENTS_TEST))
    assert (len(trained), len(tested)) == (12, 4)
    assert sorted(torch.cat([trained, tested]).tolist()) == sorted(x_of(2).tolist())


def test_a_run_with_the_earlier_weights_resumes_with_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(rs.Result, "save_figures", lambda _: [])
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # the run has today's digests, unlike one of that release
    sim = experiment(Loaders(CERTAIN["list of batches of indices"], clients=3))
    with monkeypatch.context() as earlier:
        earlier.setattr(manifest, "FORMAT", 5)
        earlier.setattr(
            loader_index_ranges,
            "size_of",
            lambda each: loader_sizes.LoaderSize(loader_sizes.stated_length(each)),
        )
        sim.replaced(rounds=1).run(tmp_path)
    with pytest.warns(UserWarning, match="misread them"):
        result = rs.resume(tmp_path, sim)
    assert np.diff(result.metrics["client_updates"]).tolist() == [3, 3]
    assert not Loaders(of_client, clients=3).was_miscounted()
