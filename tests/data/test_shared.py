"""Clients that share the training set: what they read, judged by plain PyTorch and by ``DistributedSampler``."""

import warnings

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

import raysim as rs
from raysim._clients.datasets import lazy_permutation
from raysim._coordinator.prepare import prepare
from tests.clients.numba_kernels.factoring import always_factor
from tests.data.shared_data_experiments import (
    DATA,
    READ,
    SGD,
    SIZE,
    Shared,
    X,
    Y,
    experiment,
    network,
    note_loader,
    numbers,
    read,
    read_by_function,
)
from tests.rules.every_rule import EXAMPLES, FEW, KINDS
from tests.support import invariants
from tests.support.experiments import as_swept, digits


def joined(lists):
    return [number for each in lists for number in each]


@pytest.mark.slow
@pytest.mark.parametrize("clients", [1, 4, 5, 49])
def test_an_epoch_is_dealt_as_by_torchs_sampler(clients):
    seen = read(experiment(Shared(clients), epochs=1, batch_size=4))
    orders = []
    for round in range(4):
        own = [seen[round, client]["batches"] for client in range(clients)]
        order = np.array([joined(batches) for batches in own]).T.flatten()[:SIZE]
        assert sorted(order) == list(range(SIZE))
        orders.append(tuple(order))
        for client in range(clients):
            sampler = DistributedSampler(order, clients, client, shuffle=False)
            assert own[client] == [batch.tolist() for batch in DataLoader(order, 4, sampler=sampler)]
            assert seen[round, client]["share"] == joined(own[client])
    assert len(set(orders)) == 4


@pytest.mark.parametrize("shuffle", [True, "across rounds"])
def test_steps_go_through_each_example_once_an_epoch(shuffle):
    seen = read(experiment(Shared(4), rounds=13, steps=2, batch_size=2, shuffle=shuffle))
    stream = np.array(
        [joined(joined(seen[r, c]["batches"] for r in range(13))) for c in range(4)]
    ).T.flatten()
    epochs = stream[: 4 * SIZE].reshape(4, SIZE)
    assert (np.sort(epochs) == np.arange(SIZE)).all()
    assert len({tuple(epoch) for epoch in epochs}) == 4


def test_workers_of_unequal_speed_go_on_where_they_stopped():
    devices = rs.Devices(step_seconds=1.0, speed=rs.devices.Chosen((0,), 0.5, 1.0))
    sim = experiment(Shared(2), rounds=8, steps=3, batch_size=2)
    seen = read(sim.replaced({"local.work": "equal time"}, devices=devices))
    slow, fast = (joined(joined(seen[r, c]["batches"] for r in range(8))) for c in range(2))
    assert len(fast) > 1.5 * len(slow)
    assert sorted(slow[:25] + fast[:25]) == list(range(SIZE))


@pytest.mark.slow
def test_independent_draws_are_uniform_and_independent():
    seen = read(experiment(Shared(4, independent=True), rounds=50, steps=10, batch_size=1))
    drawn = np.array([joined(joined(seen[r, c]["batches"] for r in range(50))) for c in range(4)])
    counts = np.bincount(drawn.flatten(), minlength=SIZE)
    assert 25 < ((counts - 40) ** 2 / 40).sum() < 85  # χ² with 49 degrees of freedom; dealing gives 0
    assert 15 < (drawn[:2] == drawn[2:]).sum() + (drawn[:2, 1:] == drawn[:2, :-1]).sum() < 70  # 40 expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "independent"),
    [
        ("loop", False),
        ("stacked", True),
        ("inplace", False),
        ("fused", False),
        ("fused", True),
        ("own", True),
    ],
)
def test_averaging_one_step_is_plain_sgd_on_larger_batches(form, independent):
    fields = {"rounds": 12, "steps": 1}
    batches = read(experiment(Shared(1, independent), batch_size=12, **fields))
    net = network()
    optimizer = torch.optim.SGD(net.parameters(), lr=0.2)
    for round in range(12):
        [chosen] = batches[round, 0]["batches"]
        optimizer.zero_grad()
        F.cross_entropy(net(X[chosen]), Y[chosen]).backward()
        optimizer.step()
    sim = experiment(Shared(4, independent), batch_size=3, **fields)
    found = sim.replaced({"execution.form": form}).run(None).model()
    torch.testing.assert_close(found.state_dict(), net.state_dict(), atol=2e-6, rtol=0)
    shards = sim.replaced(partition=rs.partitions.IID(4)).run(None).model()
    assert not torch.allclose(shards[0].weight, net[0].weight, atol=1e-3)


@pytest.mark.parametrize("independent", [False, True])
def test_batches_stay_whole_with_many_workers(independent):
    many = experiment(Shared(25, independent), rounds=3, steps=1, batch_size=8)
    stream = read(experiment(Shared(1, independent), rounds=1, steps=60, batch_size=10))[0, 0]["batches"]
    net = network()
    optimizer = torch.optim.SGD(net.parameters(), lr=0.2)
    for chosen in torch.tensor(joined(stream)).view(3, 25 * 8):
        optimizer.zero_grad()
        F.cross_entropy(net(X[chosen]), Y[chosen]).backward()
        optimizer.step()
    result = many.run(None)
    torch.testing.assert_close(result.model().state_dict(), net.state_dict(), atol=2e-6, rtol=0)
    assert result.totals["examples_seen"] == 3 * 25 * 8


def test_the_mean_of_the_full_gradients_is_that_of_all_examples():
    net = network()
    F.cross_entropy(net(X[:SIZE]), Y[:SIZE]).backward()
    expected = torch.cat([(p - 0.2 * p.grad).flatten() for p in net.parameters()])
    sim = experiment(Shared(5), rounds=1, steps=1).replaced(rule=rs.rules.GradAlign(beta=0.0))
    torch.testing.assert_close(sim.run(None).x_P, expected.detach())


@pytest.mark.slow
def test_validation_examples_are_held_out_from_all_and_do_not_depend_on_the_clients():
    trained = []
    for clients in (3, 30):
        sim = experiment(Shared(clients), epochs=1, batch_size=4).replaced({"evaluation.validation": 0.2})
        trained.append({n for seen in read(sim).values() for n in joined(seen["batches"])})
        held = sorted(set(range(SIZE)) - trained[-1])
        result = sim.run(None)
        assert len(held) == 10
        expected = F.cross_entropy(result.model()(X[held]), Y[held]).item()
        assert result.metrics["val_loss"].iloc[-1] == pytest.approx(expected, rel=1e-5)
    assert trained[0] == trained[1]


def two_epochs(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
    for _ in range(2):
        seen = 0
        for x, y in loader:
            optimizer.zero_grad()
            F.cross_entropy(model(x), y).backward()
            optimizer.step()
            seen += len(y)
        assert seen == len(loader.dataset) == 13


class Items(torch.utils.data.Dataset):
    def __init__(self, at):
        self.x, self.targets = X[at], Y[at].tolist()

    def __len__(self):
        return len(self.x)

    def __getitem__(self, i):
        return self.x[i], self.targets[i]


def saved(folder):
    for name, array in {"x": X[:SIZE], "y": Y[:SIZE], "xt": X[SIZE:], "yt": Y[SIZE:]}.items():
        np.save(folder / f"{name}.npy", array.numpy())
    return rs.data.OnDisk(*(str(folder / f"{name}.npy") for name in ("x", "y", "xt", "yt")))


SOURCES = {
    "arrays": lambda _: DATA,
    "owners": lambda _: rs.data.Arrays(X[:SIZE], Y[:SIZE], X[SIZE:], Y[SIZE:], groups=np.arange(SIZE) // 13),
    "items": lambda _: rs.data.TorchDataset(Items(slice(SIZE)), test=Items(slice(SIZE, None))),
    "a data set for each client": lambda _: rs.data.TorchDataset(
        [TensorDataset(X[a:b], Y[a:b]) for a, b in ((0, 20), (20, SIZE))], test=Items(slice(SIZE, None))
    ),
    "on disk": saved,
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "batch"), [*((name, 4) for name in SOURCES), ("arrays", None), ("items", None)]
)
def test_functions_and_compiled_loops_train_alike_on_all_kinds_of_data(source, batch, tmp_path, monkeypatch):
    always_factor(monkeypatch)
    data, local = SOURCES[source](tmp_path), {"epochs": 2, "batch_size": batch}
    expected = experiment(Shared(4), **local).replaced({"execution.form": "loop"}).run(None).x_P
    by_function = experiment(Shared(4), data=data, train=two_epochs, **local)
    fused = experiment(Shared(4), data=data, **local).replaced({"execution.form": "fused"})
    for sim in (by_function, fused):
        torch.testing.assert_close(sim.run(None).x_P, expected, atol=1e-5, rtol=0)


def test_a_function_of_undeclared_length_reads_new_epochs_and_their_labels():
    passes = []

    def train(model, loader):
        for _ in range(2):
            x, y = (torch.cat(each) for each in zip(*loader, strict=True))
            assert loader.dataset.targets == y.tolist()
            passes.append(tuple(numbers(x)))
        two_epochs(model, loader)

    experiment(Shared(4), data=SOURCES["items"](None), train=train, batch_size=4).run(None)
    assert len(set(passes)) == 4 * 4 * 2


@pytest.mark.parametrize("size", [1, 5, 16, 17, 1000])
def test_looked_up_orders_are_the_computed_ones(size):
    key_E, place_n = np.array([3, -7, 2**62]), np.tile(np.arange(size), 40)
    which_n = np.arange(len(place_n)) % 3
    found = lazy_permutation.permutation_values_few_keys(place_n, size, key_E, which_n)
    assert (found == lazy_permutation.permutation_values_at(place_n, size, key_E[which_n])).all()


def test_the_data_exist_once():
    for clients in (4, 256):
        setup = prepare(digits(partition=Shared(clients), cohort=None)).setup
        assert len(setup.dataset.x_train) == len(rs.data.Digits().load().x_train)


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"evaluation.test": 0.2}, "Evaluation.test"),
        ({"evaluation.unseen": 0.25}, "Evaluation.unseen"),
        ({"local.shuffle": False}, "Local.shuffle"),
        ({"local.privacy": rs.privacy.DPSGD(clip=1.0, noise_multiplier=1.0)}, "Local.privacy"),
        ({"uplink": [rs.privacy.Clip(1.0), rs.privacy.GaussianMechanism(1.0)]}, "GaussianMechanism protects"),
        ({"uplink": [rs.attacks.During(rs.attacks.LabelFlip((0,)), 2)]}, "LabelFlip"),
        ({"partition": rs.partitions.PermutedLabels(Shared(4))}, "PermutedLabels"),
        ({"partition": Shared(51)}, "at least 51"),
        ({"partition": Shared(45), "evaluation.validation": 0.2}, "leaves 40"),
    ],
)
def test_what_needs_a_clients_own_examples_is_refused(change, named):
    with pytest.raises(rs.ConfigError, match=named) as error:
        experiment(Shared(4), steps=2, batch_size=4).replaced(change).run(None)
    assert "Shared" in str(error.value)


@pytest.mark.filterwarnings("ignore:The run has no test loss")
def test_a_loader_that_cannot_be_dealt_is_refused():
    data = rs.data.Loaders([DataLoader(Items(slice(SIZE)), 4)])
    with pytest.raises((rs.ConfigError, rs.ClientError), match="cannot take from a DataLoader"):
        experiment(Shared(4), data=data, train=two_epochs).run(None)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", ["Averaging", "DiLoCo", "FedBuff", "FedGA", *KINDS])
def test_the_same_bits_on_any_hosts_and_after_a_resume(name, tmp_path):
    rule = EXAMPLES[name][0]
    sim = invariants.late(
        rule, invariants.local_for(rule), data=FEW, partition=Shared(7), **invariants.needs_of(rule)
    )
    invariants.assert_same_everywhere(sim, tmp_path)


@pytest.mark.slow
def test_vectorised_runs_equal_single_ones():
    sim = digits(partition=Shared(8), cohort=None, rule=rs.rules.Leader(), rounds=4)
    sweep = rs.tuning.sweep(sim, {"rule.pull": [0.05, 0.3]}, metric="loss", folder=None, progress=False)
    assert len(sweep.runs) == 2
    for run in sweep.runs:
        alone = as_swept(sim).replaced(run.values).run(None).metrics["loss"].iloc[-1]
        assert run.rows[-1]["loss"] == pytest.approx(alone, rel=1e-4)


@pytest.mark.slow
def test_check_tries_its_laws_beside_shared_examples():
    sim = experiment(Shared(4), steps=2, batch_size=4).replaced(rule=rs.rules.FedProx(0.1))
    assert str(rs.check(sim)) == str(rs.check(sim.replaced(partition=rs.partitions.IID(4))))


@pytest.mark.slow
def test_a_leader_that_keeps_the_lead_on_its_shard_is_reported():
    local = rs.Local(SGD(lr=0.2), steps=10, batch_size=16)
    sim = digits(
        partition=rs.partitions.LabelShards(4), cohort=None, rule=rs.rules.Leader(), local=local, rounds=60
    )
    with pytest.warns(rs.TrainingWarning, match="stopped changing hands.*Shared"):
        locked = sim.run(None).metrics
    shared = sim.replaced(partition=Shared(4)).run(None).metrics
    assert locked["leader"][30:].nunique() == 1
    assert shared["leader"][30:].nunique() == 4
    assert shared["accuracy"].iloc[-1] > locked["accuracy"].iloc[-1] + 0.05


@pytest.mark.slow
@pytest.mark.parametrize("drop_last", [False, True])
@pytest.mark.parametrize("as_function", [False, True])
def test_batches_do_not_depend_on_the_length_of_a_round(as_function, drop_last):
    """Shares of 13 would leave a batch of one."""
    streams = []
    for steps in (1, 3, 12):
        local = {"steps": steps, "batch_size": 4, "drop_last": drop_last} | (
            {"train": note_loader} if as_function else {}
        )
        seen = (read_by_function if as_function else read)(experiment(Shared(4), 12 // steps, **local))
        streams.append(joined(seen[round, 1]["batches"] for round in range(12 // steps)))
    assert streams[0] == streams[1] == streams[2]
    assert set(map(len, streams[0])) == {4}


def note_pairs(model, loader, client):
    READ[client.round, client.id] = [
        (numbers(a), numbers(b)) for (a, _), (b, _) in zip(loader, loader, strict=True)
    ]


def note_passes(model, loader, client):
    READ[client.round, client.id] = list(
        zip(*([numbers(x) for x, _ in loader] for _ in range(2)), strict=True)
    )


@pytest.mark.parametrize(
    "data", [DATA, rs.data.TorchDataset(TensorDataset(X[:SIZE], Y[:SIZE]), TensorDataset(X[SIZE:], Y[SIZE:]))]
)
def test_passes_side_by_side_are_those_one_after_the_other(data):
    pairs, passes = (
        read_by_function(experiment(Shared(2), 2, data, train=train, batch_size=4))
        for train in (note_pairs, note_passes)
    )
    assert pairs == passes
    assert all(a != b for a, b in pairs[0, 0] if len(a) > 1)


def test_functions_get_the_whole_validation_set():
    def count(model, loader):
        return {"loss": 1.0, "examples": float(len(loader.dataset))}

    def train(model, loader, valloader):
        return {"held": len(valloader.dataset)}

    sim = experiment(Shared(4), 1, train=train, batch_size=4)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of a function that does not train
        row = (
            sim.replaced(evaluation=rs.Evaluation(validation=0.2, function=count)).run(None).metrics.iloc[-1]
        )
    assert row["train_held"] == row.filter(regex="val_.*examples").item() == 10


@pytest.mark.slow
def test_no_warning_of_a_batch_that_does_not_occur():
    def model():
        return nn.Sequential(nn.Linear(6, 4), nn.BatchNorm1d(4), nn.Linear(4, 3))

    quiet = [
        (Shared(4), {"steps": 9}),
        (Shared(4), {"epochs": 1, "drop_last": True}),
        (rs.partitions.IID(2), {"steps": 6}),
    ]
    for partition, local in quiet:
        experiment(partition, 1, batch_size=4, **local).replaced(model=model).run(None)
    with pytest.warns(rs.TrainingWarning, match="batch of one example"):
        experiment(rs.partitions.IID(2), 1, batch_size=4, steps=7).replaced(model=model).run(None)
