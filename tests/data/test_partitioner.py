"""Partitioners with the interface of Flower Datasets as partitions."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._core.plugin import ConfigError
from tests.data.pytorch.dataset_experiments import experiment, weights

datasets = pytest.importorskip("datasets")
DRAWS = np.random.default_rng(0)
ROWS = {
    "x": [[float(i), 1.0] for i in range(300)],
    "kind": DRAWS.choice(["owl", "cat", "dog", "ant"], 300).tolist(),
    "digit": DRAWS.integers(0, 6, 300).tolist(),
    "writer": DRAWS.choice([30, 4, 100, 7, 12], 300).tolist(),
}


class Sorted:
    """Sorts by a column and deals out pieces at random. Like Flower's, it takes one data set and has a generator."""

    def __init__(self, num_partitions: int, partition_by: str, seed: int = 1):
        self.num_partitions, self._by, self._rng = num_partitions, partition_by, np.random.default_rng(seed)
        self.dataset = self._order = None

    def is_dataset_assigned(self):
        return self.dataset is not None

    def load_partition(self, partition_id):
        if self._order is None:
            self._order = self._rng.permutation(self.num_partitions)
        pieces = np.array_split(np.argsort(self.dataset[:][self._by], kind="stable"), self.num_partitions)
        return self.dataset.select(pieces[self._order[partition_id]])


def source(y="kind"):
    table = datasets.Dataset.from_dict(ROWS)
    splits = datasets.DatasetDict(train=table, test=table)
    return rs.data.HuggingFace(dataset=splits, x="x", y=y, clients="writer")


def assert_as_alone(make, data=None):
    alone, given = make(), make()
    alone.dataset = datasets.Dataset.from_dict(ROWS)
    wanted = [[x[0] for x in alone.load_partition(i)["x"]] for i in range(alone.num_partitions)]
    sim = experiment(data or source(), partition=given)
    for _ in range(2):
        dataset, shards = sim.load()
        assert [own.tolist() for own in np.split(dataset.x_train[:, 0], shards.start_N[1:-1])] == wanted
    assert not given.is_dataset_assigned()


@pytest.mark.parametrize("column", ["kind", "writer"])
def test_clients_get_what_the_partitioner_gives_alone(column):
    assert_as_alone(lambda: Sorted(4, column))


def test_keys_of_items_are_columns():
    table = datasets.Dataset.from_dict(ROWS)
    assert_as_alone(lambda: Sorted(4, "kind"), rs.data.TorchDataset(table, table, x="x", y="kind"))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("Iid", {"num_partitions": 7}),
        ("Dirichlet", {"num_partitions": 5, "partition_by": "kind", "alpha": 0.5}),
        ("InnerDirichlet", {"partition_sizes": [50, 100, 60], "partition_by": "digit", "alpha": 1.0}),
        ("Pathological", {"num_partitions": 5, "partition_by": "kind", "num_classes_per_partition": 2}),
        ("Shard", {"num_partitions": 5, "partition_by": "kind", "num_shards_per_partition": 2}),
        ("NaturalId", {"partition_by": "writer"}),
        ("GroupedNaturalId", {"partition_by": "writer", "group_size": 2}),
        ("Linear", {"num_partitions": 4}),
        ("Square", {"num_partitions": 4}),
        ("Exponential", {"num_partitions": 3}),
        ("Size", {"partition_sizes": [20, 100]}),
    ],
)
def test_partitioners_of_flower(name, fields, monkeypatch):
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    cls = getattr(pytest.importorskip("flwr_datasets.partitioner"), f"{name}Partitioner")
    assert_as_alone(lambda: cls(**fields), source("digit") if "digit" in fields.values() else None)


def test_refusals():
    with pytest.raises(ConfigError, match=r"partition by 'writer' \(the owners\) and 'kind'"):
        experiment(source(), partition=Sorted(4, "label")).load()
    used = Sorted(4, "kind")
    used.dataset = datasets.Dataset.from_dict(ROWS)
    with pytest.raises(ConfigError, match="already has a data set"):
        experiment(source(), partition=used)


@pytest.mark.slow
def test_resume_from_python_and_from_a_file(tmp_path):
    sim = experiment(rs.data.Digits(), partition=Sorted(4, "label"))
    named = {"name": f"{__name__}:Sorted", "num_partitions": 4, "partition_by": "label"}
    written = rs.Simulation.from_yaml(sim.replaced(partition=named).to_yaml())
    sim.replaced(rounds=1).run(tmp_path / "python")
    written.replaced(rounds=1).run(tmp_path / "file")
    with pytest.raises(ConfigError, match=r"other data|changed"):
        rs.resume(tmp_path / "python", sim.replaced(partition=Sorted(4, "label", seed=2)))
    wanted = weights(sim.run(None))
    assert torch.equal(
        weights(rs.resume(tmp_path / "python", sim.replaced(partition=Sorted(4, "label")))), wanted
    )
    assert torch.equal(weights(rs.resume(tmp_path / "file", overrides=["rounds=3"])), wanted)
