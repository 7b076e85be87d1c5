"""The user's loaders reach the training function as they are, and raysim reads only their lengths."""

import copy
import random

import numpy as np
import pytest
import torch
from torch.utils import data as td

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST, TEST, VALIDATION
from raysim._exchange.evaluation.choose_held_out_examples import training_client_mask
from raysim._experiment.storage.provenance import comparable_yaml
from raysim._tools.planning.paper_dry_run import dry_run
from raysim.data import Loaders, TorchDataset
from tests.data.loader_experiments import (
    ROWS,
    SETS,
    SIZES,
    WHOLE,
    X,
    experiment,
    of_client,
    opened,
    train,
)

pytestmark = pytest.mark.filterwarnings("ignore:The run has no test loss")


class Stream(td.IterableDataset):
    def __init__(self, client):
        self.client = client

    def __iter__(self):
        return iter(SETS[self.client])


class Closed(td.Dataset):
    targets = (0, 1) * 6

    def __len__(self):
        return 12

    def __getitem__(self, index):
        pytest.fail("an item was read")


class Noisy(td.Dataset):
    def __init__(self, generator):
        self.generator = generator

    def __len__(self):
        return 4

    def __getitem__(self, index):
        return (X[index] + (self.generator or np.random).random(),)


def assert_plain_loop(sim, loader_of, sizes):
    net = sim.initial_model()
    for _ in range(sim.rounds):
        mean = dict.fromkeys(net.state_dict(), 0)
        for client, size in enumerate(sizes):
            own = copy.deepcopy(net)
            train(own, loader_of(client))
            for name, value in own.state_dict().items():
                mean[name] += value * size / sum(sizes)
        net.load_state_dict(mean)
    torch.testing.assert_close(sim.run(None).model().state_dict(), net.state_dict())


LOADERS = [of_client(client) for client in range(3)]
KINDS = {
    "drop_last": (of_client, None),
    "collate_fn": (lambda c: td.DataLoader(SETS[c], 2, collate_fn=lambda items: items[0]), None),
    "indices into one data set": (lambda c: td.DataLoader(WHOLE, 4, sampler=ROWS[c]), None),
    "batch sampler": (lambda c: td.DataLoader(SETS[c], batch_sampler=[[0], list(range(1, SIZES[c]))]), None),
    "stream": (lambda c: td.DataLoader(Stream(c), 4), SIZES),
    "list of batches": (lambda c: list(of_client(c)), SIZES),
    "generator": (lambda c: (batch for batch in of_client(c)), SIZES),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_kinds_of_loaders_train_as_in_a_plain_loop(kind):
    make, sizes = KINDS[kind]
    assert_plain_loop(experiment(Loaders(make, clients=3, sizes=sizes)), make, SIZES)


@pytest.mark.parametrize("given", [LOADERS, dict(zip("cab", LOADERS, strict=True)), lambda: LOADERS])
def test_the_function_gets_the_loader_itself(given):
    assert opened(experiment(Loaders(given)), "train", 1) is LOADERS[1]


@pytest.mark.parametrize("data", [Loaders(SETS), TorchDataset(SETS, WHOLE)])
def test_the_function_gets_the_data_set_itself(data):
    assert opened(experiment(data), "train", 1).dataset is SETS[1]


def test_without_a_data_set():
    assert_plain_loop(experiment(Loaders(None, clients=2)), lambda _: None, (1, 1))


def test_a_partition_divides_one_loader():
    partition = rs.partitions.Explicit([list(rows) for rows in ROWS])
    assert_plain_loop(
        experiment(Loaders(td.DataLoader(WHOLE, 4, drop_last=True)), partition=partition), of_client, SIZES
    )


def test_a_partition_by_label_reads_no_item():
    sim = experiment(Loaders(Closed(), Closed()), partition=rs.partitions.LabelShards(2, 1))
    assert len({index % 2 for index in opened(sim, "train", 0).dataset.indices}) == 1


def test_with_sizes_only_the_cohort_is_opened():
    asked = []

    def make(client):
        asked.append(client)
        return LOADERS[0]

    experiment(Loaders(make, clients=1000, sizes=5), cohort=2).run(None)
    assert len(asked) == 4 + 1  # the first call is repeated


@pytest.mark.parametrize("seed", range(3))
def test_clients_keep_their_other_loaders_when_some_are_unseen(seed):
    tests = [of_client(2), None, of_client(0)]
    data = Loaders(LOADERS, LOADERS[1], tests, LOADERS[::-1])
    sim = experiment(data, evaluation=rs.Evaluation(unseen=0.3, function=train), seed=seed)
    assert opened(sim, TEST, None) is LOADERS[1]
    for client, given in enumerate(np.flatnonzero(training_client_mask(sim.evaluation, sim.load()[1], seed))):
        assert opened(sim, "train", client) is LOADERS[given]
        assert opened(sim, CLIENTS_TEST, client) is tests[given]
        assert opened(sim, VALIDATION, client) is LOADERS[2 - given]


RANDOM = {
    "shuffle": lambda: td.DataLoader(WHOLE, 8, shuffle=True),
    "generator": lambda: td.DataLoader(WHOLE, 8, shuffle=True, generator=torch.Generator()),
    "sampler": lambda: td.DataLoader(WHOLE, 8, sampler=td.RandomSampler(WHOLE, generator=torch.Generator())),
    "NumPy": lambda: td.DataLoader(Noisy(np.random.default_rng(0))),
    "RandomState": lambda: td.DataLoader(Noisy(np.random.RandomState(0))),
    "Python": lambda: td.DataLoader(Noisy(random.Random(0))),
    "workers": lambda: td.DataLoader(  # forked, since a new process takes seconds to import torch
        Noisy(None), 4, num_workers=1, persistent_workers=True, multiprocessing_context="fork"
    ),
}


def drawing(model, loader, client):
    train(model, loader)
    return {f"drawn{client.id}": next(iter(loader))[0].sum().item()}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
@pytest.mark.parametrize("kind", RANDOM)
def test_draws_depend_on_client_and_round_alone(kind, tmp_path):
    def new(rounds):
        return experiment(
            Loaders([RANDOM[kind]()] * 2), local=rs.Local(train=drawing, shuffle=False), rounds=rounds
        )

    used = new(2)
    whole = used.run(None)
    assert len(np.unique(whole.metrics[["train_drawn0", "train_drawn1"]][1:])) == 4
    used.replaced(rounds=1).run(tmp_path)
    np.testing.assert_array_equal(rs.resume(tmp_path, new(2)).x_P, whole.x_P)


@pytest.mark.slow
def test_bits_are_the_same_on_actors(ray_session):
    sim = experiment(Loaders([make() for kind, make in RANDOM.items() if kind != "workers"]))
    np.testing.assert_array_equal(sim.replaced({"placement.actors": 1}).run(None).x_P, sim.run(None).x_P)


@pytest.fixture(autouse=True)
def without_figures(monkeypatch):
    monkeypatch.setattr(rs.Result, "save_figures", lambda _: [])  # they would take most of the time


@pytest.mark.parametrize(
    "data", [Loaders(SETS, WHOLE), TorchDataset(SETS, WHOLE), Loaders(SETS, list(WHOLE))]
)
def test_evaluation_gets_the_test_set_itself(data):
    sim = experiment(
        data, local=rs.Local(train=train, batch_size=4), evaluation=rs.Evaluation(function=train)
    )
    assert opened(sim, TEST, None).dataset is data.test


def test_sweeps_tell_loaders_apart():
    texts = [comparable_yaml(Loaders([td.DataLoader(td.TensorDataset(x))])) for x in (X, X.clone(), -X)]
    assert texts[0] == texts[1] != texts[2]


def test_other_items_do_not_resume(tmp_path):
    experiment(Loaders([td.DataLoader(td.TensorDataset(X), 8)]), rounds=1).run(tmp_path)
    with pytest.raises(rs.ConfigError, match="data"):
        rs.resume(tmp_path, experiment(Loaders([td.DataLoader(td.TensorDataset(-X), 8)])))


UNMEASURED = {
    "does not read": Loaders(of_client, clients=3),
    "cannot make arrays": TorchDataset([td.TensorDataset(X)] * 2),
    "scale": TorchDataset(SETS, WHOLE),
}


@pytest.mark.slow
@pytest.mark.parametrize("reason", UNMEASURED)
def test_what_cannot_be_measured_is_left_out(reason):
    sim = experiment(UNMEASURED[reason], record="clients")
    with pytest.warns(UserWarning, match=f"no test loss.*{reason}"):
        result = sim.run(None)
    assert "loss" not in result.metrics
    assert result.cohort(1)["train_loss"].notna().all()
    assert result.cohort(1)["loss_before"].isna().all()


def test_torch_dataset_keeps_each_clients_drop_last():
    data = TorchDataset([of_client(0), td.DataLoader(SETS[1], 4)], WHOLE)
    sim = experiment(data, local=rs.Local(train=train, batch_size=4))
    assert [len(x) for x, _ in opened(sim, "train", 0)] == [4]
    assert [len(x) for x, _ in opened(sim, "train", 1)] == [4, 4, 1]


def test_another_batch_size_warns():
    with pytest.warns(UserWarning, match="keeps its batches of 4"):
        experiment(Loaders(LOADERS), local=rs.Local(train=train, batch_size=8)).load()


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"local": rs.Local(rs.optimizers.SGD(0.1), steps=1)}, "Use Local.train"),
        ({"model": rs.models.MLP()}, "MLP needs the examples"),
        ({"loss": rs.losses.SquaredError()}, "Simulation.loss needs the examples"),
        ({"uplink": [rs.attacks.LabelFlip(0.4)]}, "LabelFlip needs the examples"),
        ({"rule": rs.rules.Scaffold(option="I")}, "needs raysim to call"),
        ({"devices": rs.Devices(flops=1e9)}, "Devices.flops needs raysim to call"),
        ({"partition": rs.partitions.IID(2)}, "leave Simulation.partition out"),
        (
            {"data": Loaders(td.TensorDataset(X)), "partition": rs.partitions.LabelShards(2, 1)},
            "Loaders.labels",
        ),
        ({"data": Loaders([Stream(0)])}, "has no length"),
        ({"data": Loaders([iter([1])], sizes=1)}, "only once"),
        ({"data": Loaders([iter(LOADERS[0])])}, "only once"),
        ({"data": Loaders(LOADERS, client_tests=LOADERS[:2])}, "2 loaders for 3"),
        ({"data": Loaders(LOADERS, client_tests={"a": SETS[0]})}, "has the client 'a'"),
        ({"data": Loaders([KINDS["batch sampler"][0](0)]), "evaluation": rs.Evaluation(test=0.2)}, "divided"),
    ],
)
def test_refusals(fields, message):
    with pytest.raises(rs.ConfigError, match=message):
        experiment(**{"data": Loaders(LOADERS)} | fields).run(None)


@pytest.mark.slow
def test_a_moved_run_opens_and_resumes(tmp_path):
    result = experiment(Loaders(of_client, clients=3)).run(tmp_path / "run")
    moved = (tmp_path / "run").rename(tmp_path / "moved")
    torch.testing.assert_close(rs.Result.read(moved).model().state_dict(), result.model().state_dict())
    longer = result.simulation.replaced(rounds=3).run(None)
    np.testing.assert_array_equal(rs.resume(moved, overrides=["rounds=3"]).x_P, longer.x_P)


@pytest.mark.slow
def test_a_dry_run():
    assert not dry_run({"loaders": experiment(UNMEASURED["does not read"])}).failed
