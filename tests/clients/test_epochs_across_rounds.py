"""With ``shuffle="across rounds"``, a client sees all of its examples before it sees one again."""

import functools

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.epoch_position import epoch_shuffle_keys
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._coordinator.rounds.measure_first_message import FirstMessageCost
from tests.support.cases_in_turn import in_turn

SGD = rs.optimizers.SGD(lr=0.1)
SIZES = (3, 8, 13, 22, 40)
OWNER = np.repeat(np.arange(len(SIZES)), SIZES)


def across(optimizer=SGD, **fields):
    return rs.Local(optimizer, **{"steps": 2, "batch_size": 4, "shuffle": "across rounds"} | fields)


def numbered(**fields):
    """An experiment in which example i is the i-th unit vector, so that it alone moves column i of the weights."""
    x, y = np.eye(len(OWNER), dtype=np.float32), np.zeros(len(OWNER), np.int64)
    usual = {
        "data": rs.data.Arrays(x, y, x[:2], np.arange(2), classes=2),
        "partition": rs.partitions.Explicit([np.flatnonzero(c == OWNER).tolist() for c in range(len(SIZES))]),
        "model": lambda: nn.Sequential(nn.Linear(len(OWNER), 2, bias=False)),
        "local": across(),
        "rounds": 6,
        "execution": rs.Execution(form="loop", block=2),
    }
    return rs.Simulation(**usual | fields)


@pytest.fixture
def taken(monkeypatch):
    """The examples that are gathered for training, in their order. The form ``loop`` gathers no padding."""
    seen, take, measure = [], ShardedTrainingSet.take, FirstMessageCost.of

    def watched(examples, index, *args, **kwargs):
        seen.extend(index.tolist() if len(examples.y) == len(OWNER) else ())
        return take(examples, index, *args, **kwargs)

    def unwatched(*args, **kwargs):  # the clock trains a client on trial, to learn the length of a message
        before = len(seen)
        message = measure(*args, **kwargs)
        del seen[before:]
        return message

    monkeypatch.setattr(ShardedTrainingSet, "take", watched)
    monkeypatch.setattr(FirstMessageCost, "of", unwatched)
    monkeypatch.setattr(Auditor, "check", lambda *_, **__: None)  # it takes batches too
    return seen


def by_client(seen):
    return [[i for i in seen if OWNER[i] == c] for c in range(len(SIZES))]


def assert_in_epochs(seen):
    for own, size in zip(by_client(seen), SIZES, strict=True):
        epochs = [tuple(own[a : a + size]) for a in range(0, len(own), size)]
        assert all(len(set(epoch)) == len(epoch) for epoch in epochs)
        assert size < 8 or len(set(epochs)) == len(epochs)
        assert size < 8 or list(epochs[0]) != sorted(epochs[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("accumulate", "form"), in_turn([1, 2], ["loop", "stacked", "inplace", "own", "fused"])
)
def test_one_epoch_moves_the_weights_of_every_example_once(form, accumulate):
    optimizer = functools.partial(torch.optim.SGD, lr=0.1) if form == "own" else SGD
    simulation = numbered(
        partition=rs.partitions.Explicit([list(range(c, 80, 5)) for c in range(5)]),
        local=across(optimizer, batch_size=2, accumulate=accumulate),
        execution=rs.Execution(form=form, block=2),
        stop=[rs.Stop(examples_seen=80)],
    )
    before = simulation.initial_model()[0].weight.detach()[:, :80]
    once = 0.1 * before.softmax(0)[1] / (2 * accumulate * 5)
    torch.testing.assert_close(simulation.run(None).weights()["0.weight"][0, :80], before[0] + once)


LATE = {"devices": rs.Devices(speed=rs.devices.LogNormal(sigma=0.2), dropout=0.3)}
CASES = {
    "all": {},
    "sampled": {"cohort": 3, "rounds": 12},
    "failing": LATE | {"rounds": 10},
    "equal time": {
        "devices": rs.Devices(speed=rs.devices.Uniform(0.5, 2.0)),
        "local": across(work="equal time"),
    },
    "in parts": {"rule": rs.rules.StreamingDiLoCo(fragments=2, delay=1), "local": across(steps=4)},
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_clients_go_through_their_examples_and_all_are_counted(case, taken):
    result = numbered(**CASES[case]).run(None)
    assert_in_epochs(taken)
    assert result.totals["examples_seen"] == len(taken)


def three_steps(cohort, x_P):
    return cohort.update(x_P, steps=3)


class InAPhase(rs.parts.Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(three_steps, server.x_P))


def test_a_phase_goes_on_where_it_stopped(taken):
    result = numbered(rule=InAPhase(), cohort=3, rounds=8).run(None)
    assert_in_epochs(taken)
    assert result.totals["examples_seen"] == len(taken)


def test_the_second_draw_has_epochs_of_its_own(taken):
    alone = {"partition": rs.partitions.IID(1), "local": across(steps=1, batch_size=43), "rounds": 2}
    numbered(rule=rs.rules.PerFedAvg(alpha=0.1), evaluation=rs.Evaluation(test=0.0), **alone).run(None)
    second, first = np.reshape(taken, (2, 2, 43)).swapaxes(0, 1).reshape(2, 86).tolist()
    assert first != second
    assert sorted(first) == sorted(second) == list(range(86))


def test_batches_do_not_depend_on_the_length_of_rounds_but_on_the_seed(taken):
    found = []
    for steps, seed in ((1, 0), (6, 0), (6, 1)):
        numbered(local=across(steps=steps), rounds=6 // steps, seed=seed).run(None)
        found.append(by_client(taken))
        taken.clear()
    assert found[0] == found[1] != found[2]


def test_no_batch_is_short_for_the_clock():
    timed = numbered(local=across(steps=7), cohort=None, devices=rs.Devices(example_seconds=1.0), rounds=1)
    alone = timed.replaced(partition=rs.partitions.Explicit([list(range(13))]))
    assert alone.run(None).metrics["sim_seconds"].iloc[-1] == pytest.approx(28)


@pytest.mark.slow
def test_a_corpus_is_seen_once_across_a_resume(tmp_path):
    np.arange(4 * 64 + 1, dtype="uint16").tofile(tmp_path / "train.bin")
    np.arange(20, dtype="uint16").tofile(tmp_path / "val.bin")
    simulation = rs.Simulation(
        data=rs.data.Corpus(str(tmp_path), vocabulary=257, length=4),
        partition=rs.partitions.IID(clients=4),
        model=lambda: nn.Sequential(nn.Embedding(257, 4), nn.Linear(4, 257)),
        local=across(batch_size=2),
        rounds=4,
    )
    simulation.replaced(rounds=2).run(tmp_path / "run")
    after = rs.resume(tmp_path / "run", simulation).weights()["0.weight"]
    assert (after != simulation.initial_model()[0].weight)[:-1].any(1).all()


def test_memory_does_not_grow_with_a_clients_examples():
    shards, ids_C = Shards(np.array([0, 10**12])), np.array([0])
    batches = Batches(
        across(), ShardedTrainingSet(torch.empty(0), torch.empty(0), shards), ids_C, torch.tensor([0])
    )
    last = batches.from_batch(across(), ids_C, np.array([10**12 // 4 - 1]), epoch_shuffle_keys(0, ids_C, ""))
    assert len(last.index_KCB.unique()) == 8
    assert last.index_KCB.max() < 10**12


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"steps": None, "epochs": 1}, "whole epochs already"),
        ({"batch_size": None}, "Set batch_size"),
        ({"privacy": rs.privacy.DPSGD(clip=1.0, noise_multiplier=1.0)}, "drawn independently"),
        ({"optimizer": None, "train": lambda model, loader: None}, "new loader in each round"),
        ({"shuffle": "always"}, "across rounds"),
    ],
)
def test_refused(fields, reason):
    with pytest.raises(rs.ConfigError, match=reason):
        across(**fields)


def test_loaders_keep_their_own_order_and_are_refused():
    loader = DataLoader(TensorDataset(torch.zeros(8, len(OWNER)), torch.arange(8) % 2), 4)
    model = nn.Linear(len(OWNER), 2)
    with pytest.raises(rs.ConfigError, match="train"):
        rs.Simulation(data=rs.data.Loaders([loader] * 2), model=model, local=across(), rounds=1).run(None)
