"""Holding examples out leaves the user's functions what they need: a data set's attributes, and a loader to test on."""

import pandas as pd
import pytest
import torch
from torch import nn
from torch.utils import data as td

import raysim as rs
from raysim._clients.user_training.dataset_subsets import subset_of
from raysim.data import Loaders, TorchDataset
from tests.data.loader_experiments import opened
from tests.system.user_code.usual import sgd


class Labelled(td.Dataset):
    def __init__(self, first, size=20):
        self.targets = torch.arange(first, first + size) % 3
        self.names = list(range(first, first + size))
        self.table = pd.DataFrame({"name": self.names})
        self.tensors = (torch.tensor(self.names), self.targets)
        self.columns = {"name": self.names}
        self.classes = [f"class {i}" for i in range(size)]
        self.scale = 1.0

    def __len__(self):
        return len(self.names)

    def __getitem__(self, index):
        return torch.tensor([self.scale * self.names[index], 1.0]), self.targets[index]

    def get_labels(self):
        return self.targets

    def name_at(self, index):
        return self.names[index]


def measure(model, loader):
    return sum(x[:, 0].sum().item() for x, _ in loader) / len(loader.dataset)


def experiment(data, **fields):
    local = rs.Local(train=sgd, batch_size=8)
    return rs.Simulation(data=data, model=nn.Linear(2, 3), local=local, rounds=1, **fields)


SETS = [Labelled(0), Labelled(20)]
HELD = rs.Evaluation(function=measure, test=0.2)
SHARES = {
    "test set": lambda: experiment(SETS),
    "partition": lambda: experiment(TorchDataset(SETS[0], SETS[1]), partition=rs.partitions.IID(2)),
    "loaders": lambda: experiment(Loaders([td.DataLoader(each, 8) for each in SETS]), evaluation=HELD),
}


@pytest.mark.parametrize("way", SHARES)
def test_attributes_are_those_of_the_clients_examples(way):
    data = opened(SHARES[way](), "train", 1).dataset
    names, labels = [int(x[0]) for x, _ in data], [int(y) for _, y in data]
    assert len(names) < 20
    assert data.names == data.columns["name"] == list(data.table["name"]) == data.tensors[0].tolist() == names
    assert data.targets.tolist() == data.get_labels().tolist() == labels
    assert (data.classes, data.scale) == (SETS[0].classes, 1)
    with pytest.raises(AttributeError, match="takes an index"):
        data.name_at(0)


def test_a_client_with_examples_of_several_data_sets():
    sim = experiment(TorchDataset(SETS, SETS[0]), partition=rs.partitions.IID(2))
    data = opened(sim, "train", 1).dataset
    assert data.names == [int(x[0]) for x, _ in data]
    assert data.targets.tolist() == [int(y) for _, y in data]
    assert data.classes == SETS[0].classes


def test_a_subset_of_a_subset_names_the_whole():
    data = subset_of(td.Subset(SETS[1], [9, 7, 5]), [2, 0])
    assert [data.dataset.names[i] for i in data.indices] == data.names == [25, 29]


def test_setting_an_attribute_reaches_the_items():
    data = subset_of(Labelled(0), [3])
    data.scale = 2.0
    assert data[0][0][0] == 6
    data.names = torch.tensor(data.names)
    assert data.names.tolist() == [3]


def test_new_labels_reach_the_items_or_are_refused():
    def relabel(model, loader):
        loader.dataset.targets = torch.full((len(loader.dataset),), 2)
        assert all((y == 2).all() for _, y in loader)
        sgd(model, loader)

    model = nn.Linear(2, 3)
    nn.init.zeros_(model.weight)  # random weights may be so sure of class 2 that nothing is left to learn
    local = rs.Local(train=relabel, batch_size=8)
    run = lambda data: experiment(data).replaced(model=model, local=local).run(None)
    with pytest.raises(rs.ConfigError, match="one for each client and a test set of your own"):
        run([Labelled(0), Labelled(20)])
    run(TorchDataset([Labelled(0), Labelled(20)], Labelled(40)))


@pytest.mark.parametrize("data", [Loaders(SETS), lambda: Loaders(SETS)])
def test_held_out_examples_stand_in_for_a_test_set(data):
    sim = experiment(data, evaluation=HELD)
    trained = [name for client in range(2) for name in opened(sim, "train", client).dataset.names]
    tested = set(range(40)) - set(trained)
    assert sim.run(None).metrics["loss"].tolist() == pytest.approx([sum(tested) / 8] * 2)


def test_validation_alone_is_measured():
    metrics = (
        experiment(Loaders(SETS), evaluation=rs.Evaluation(function=measure, validation=0.2))
        .run(None)
        .metrics
    )
    assert metrics["val_loss"].notna().all()
    assert "loss" not in metrics


def test_a_function_that_always_fails_is_not_passed_over():
    evaluation = rs.Evaluation(function=lambda model, loader: 1 / 0, validation=0.2)
    with pytest.raises(rs.ClientError, match="ZeroDivisionError"):
        experiment(Loaders(SETS), evaluation=evaluation).run(None)
