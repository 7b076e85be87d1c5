"""Backdoor: which examples change and how, and its success as plain PyTorch measures it."""

import dataclasses
import pickle

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._report import column_formatting
from raysim.attacks import Backdoor, Scale
from raysim.tuning import sweep

RNG = np.random.default_rng(0)
Y = np.arange(160) % 4
BYTES = RNG.integers(0, 256, (160, 3, 16, 16), np.uint8)
CROSS = np.array([[1, 0, 1], [0, 1, 0], [1, 0, 1]], bool)


def arrays(x=BYTES, y=Y, **fields):
    return rs.data.Arrays(x[:120], y[:120], x[120:], y[120:], **fields)


def experiment(*uplink, **fields):
    given = {
        "data": arrays(),
        "partition": rs.partitions.IID(6),
        "model": rs.models.Linear(),
        "local": rs.Local(rs.optimizers.SGD(0.01), steps=2, batch_size=8),
        "rounds": 2,
        "execution": rs.Execution("loop"),
    }
    return rs.Simulation(**given | fields, uplink=uplink)


def numbers(result):
    return result.metrics.drop(columns="seconds")


def test_only_a_share_of_the_hostile_clients_training_examples_changes():
    sim = experiment(
        Backdoor([1, 4], target=2, share=0.25), evaluation=rs.Evaluation(test=0.2, validation=0.2)
    )
    (clean, shards), (dirty, _) = sim.replaced(uplink=()).load(), sim.load()
    changed_n = (clean.x_train != dirty.x_train).any((1, 2, 3))
    assert np.add.reduceat(changed_n[: shards.start_N[-1]], shards.start_N[:-1]).tolist() == [
        0,
        3,
        0,
        0,
        3,
        0,
    ]
    assert not changed_n[shards.start_N[-1] :].any()
    assert np.array_equal(dirty.y_train, np.where(changed_n, 2, clean.y_train))
    assert np.array_equal(dirty.x_test, clean.x_test)
    assert np.array_equal(dirty.y_test, clean.y_test)


@pytest.mark.parametrize(
    ("x", "shape", "as_planes"),
    [
        (BYTES, None, lambda x: x),
        (BYTES.transpose(0, 2, 3, 1), None, lambda x: x),
        (BYTES[:, 0], None, lambda x: x),
        (BYTES[:, 0].reshape(160, -1), None, lambda x: x.reshape(-1, 1, 16, 16)),
        (BYTES.transpose(0, 2, 3, 1) * [1.0, 5.0, 0.1] - 9, None, lambda x: x.transpose(0, 3, 1, 2)),
        (BYTES.reshape(160, -1) / 255, (3, 16, 16), lambda x: x.reshape(-1, 3, 16, 16)),
        (BYTES.reshape(160, -1) / 255, (16, 16, 3), lambda x: x.reshape(-1, 16, 16, 3).transpose(0, 3, 1, 2)),
    ],
    ids=["bytes", "channels last", "grey", "flat", "floats, channels last", "flat planes", "flat pixels"],
)
def test_the_trigger_is_the_same_picture_in_every_layout(x, shape, as_planes):
    data = experiment(Backdoor(0, target=1, shape=shape), data=arrays(x)).load()[0]
    train, wanted = as_planes(data.x_train), as_planes(data.x_test[data.y_test != 1])
    for c in range(train.shape[1]):
        wanted[:, c, 12:15, 12:15] = np.where(CROSS, train[:, c].max(), train[:, c].min())
    assert np.array_equal(as_planes(data.test_sets["attack_success"].x), wanted)


@pytest.mark.slow
def test_success_is_what_plain_pytorch_finds_and_a_replaced_model_has_it():
    white = {"target": 3, "trigger": [[1, 1], [1, 1]], "at": (0, 6)}
    local = rs.Local(rs.optimizers.SGD(0.1), steps=10, batch_size=16)
    sim = experiment(Backdoor([0], **white), Scale([0], 4.0), data=rs.data.Digits(), local=local, rounds=8)
    data, result = sim.data.load(), sim.run(None)
    x = torch.tensor(data.x_test[data.y_test != 3])
    x[:, :, :2, 6:] = float(data.x_train.max())
    success = (result.model()(x).argmax(1) == 3).double().mean().item()
    assert result.metrics["attack_success"].iloc[-1] == pytest.approx(success)
    assert success > 0.9

    baseline = numbers(sim.replaced(uplink=Backdoor(0, **white)).run(None))
    assert baseline.pop("attack_success").iloc[-1] < 0.2
    assert baseline.drop(columns="message_bits").equals(numbers(sim.replaced(uplink=()).run(None)))


@pytest.mark.slow
def test_data_on_disk_stay_there_and_give_the_same_bits(tmp_path):
    for name, array in dataclasses.asdict(arrays()).items():
        if name[:2] in ("x_", "y_"):
            np.save(tmp_path / name, array)
    files = sorted(map(str, tmp_path.iterdir()))
    sim = experiment(Backdoor(0.5), Backdoor([0], target=1, at=(0, 0)), evaluation=rs.Evaluation(test=0.2))
    on_disk = sim.replaced(data=rs.data.OnDisk(files[1], files[3], files[0], files[2]))
    x = on_disk.load()[0].x_train
    assert not isinstance(x, np.ndarray)
    assert np.array_equal(pickle.loads(pickle.dumps(x))[:], sim.load()[0].x_train)
    found = numbers(on_disk.run(tmp_path / "run"))
    assert found.equals(numbers(sim.run(None)))
    assert column_formatting.format_with_unit(
        "attack_success_2", found["attack_success_2"].iloc[-1]
    ).endswith("%")
    assert np.array_equal(np.load(files[1]), BYTES[:120])


def test_with_augmentation_the_trigger_keeps_away_from_the_edge():
    data = experiment(Backdoor(0.5), data=arrays(augment=[rs.augmentations.RandomCrop(2)])).load()[0]
    changed = (data.test_sets["attack_success"].x != data.x_test[data.y_test != 0]).any((0, 1))
    assert np.argwhere(changed)[[0, -1]].tolist() == [[11, 11], [13, 13]]


def test_a_training_function_gets_the_poisoned_items_and_a_target_has_a_name():
    seen = []

    def train(model, loader):
        seen.extend((x, int(y)) for x, y in loader.dataset)
        next(model.parameters()).data += 1

    items = [(torch.tensor(x / 255).float(), "abcd"[y]) for x, y in zip(BYTES, Y, strict=True)]
    data = rs.data.TorchDataset(items[:120], items[120:])
    attack = Backdoor(1.0, target="c", share=1.0, trigger=1, at=(2, 3))
    experiment(attack, data=data, local=rs.Local(train=train), execution=rs.Execution(), rounds=1).run(None)
    assert len(seen) >= 120
    assert all(y == 2 and (x[:, 2, 3] == 1).all() for x, y in seen)


@pytest.mark.slow
def test_it_resumes_from_yaml_and_trains_in_a_stack(tmp_path):
    sim = experiment(
        Backdoor(0.5, trigger=[[1, 0.5]]), data=rs.data.Digits(), execution=rs.Execution(), rounds=4
    )
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    sim.replaced(rounds=2).run(tmp_path / "run")
    alone = numbers(sim.run(None))
    assert numbers(rs.resume(tmp_path / "run", sim)).equals(alone)
    over = {"local.optimizer.lr": [0.01, 0.1]}
    with pytest.raises(rs.ConfigError, match="mode"):
        sweep(sim, over, folder=None, metric="attack_success")
    curves = sweep(sim, over, folder=None, metric="attack_success", mode="min", how="population").curves()
    assert curves[curves.trial == 0]["attack_success"].tolist() == pytest.approx(
        alone["attack_success"].tolist()
    )


def test_a_users_metric_of_the_same_name_keeps_its_column():
    own = rs.metrics.OwnMetric(lambda out, y: 7.0, better="max", name="attack_success")
    result = experiment(Backdoor(0.5), evaluation=rs.Evaluation(metrics=[own])).run(None)
    assert set(result.metrics["attack_success"]) == {7.0}


TOKENS = RNG.integers(0, 4, (160, 9))
TABLE = pd.DataFrame(RNG.normal(size=(160, 64))).rename(columns=str).assign(y=Y)
PAIRS = torch.utils.data.TensorDataset(torch.tensor(BYTES[:20]), torch.tensor(Y[:20]))


@pytest.mark.parametrize(
    ("attack", "fields", "words"),
    [
        ({"target": 4}, {}, "numbered from 0 to 3"),
        ({"target": "cat"}, {}, "label 'cat'"),
        ({"trigger": 17}, {}, "17 x 17 pixels"),
        ({"trigger": 16}, {}, "leave some pixels"),
        ({"at": (14, 0)}, {}, "from row 14"),
        ({"trigger": [[1, 0], [1]]}, {}, "rows of one length"),
        ({"trigger": [[255]]}, {}, "Backdoor.trigger"),
        ({"share": 0.0}, {}, "Backdoor.share"),
        ({"shape": (5, 5)}, {}, "an example has 768"),
        ({"shape": (768,)}, {}, "height, width"),
        ({}, {"data": arrays(BYTES.reshape(160, -1))}, "Backdoor.shape"),
        ({}, {"data": rs.data.Table(TABLE, "y")}, r"shape=\[1, 64\]"),
        ({}, {"data": arrays(y=Y / 2)}, "targets are float32"),
        ({}, {"data": arrays(TOKENS)}, "tokens"),
        ({}, {"data": arrays(TOKENS, TOKENS)}, "one class each"),
        ({}, {"data": arrays(y=np.where(np.arange(160) < 120, Y, 0))}, "All test examples"),
        ({}, {"loss": rs.losses.ModelLoss()}, "ModelLoss"),
        (
            {},
            {"data": rs.data.TorchDataset(lambda client: PAIRS, PAIRS, clients=6)},
            "only when they are needed",
        ),
    ],
)
def test_refusals(attack, fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(Backdoor(0.5, **attack), **fields).load()


@pytest.mark.slow
def test_actors_give_the_same_bits_with_further_test_sets(ray_session, tmp_path):
    np.save(tmp_path / "x", BYTES)
    x = np.load(tmp_path / "x.npy", mmap_mode="r")
    many = rs.TestSet("many", x=np.tile(BYTES, (15, 1, 1, 1)), y=np.tile(Y, 15))  # several chunks
    evaluation = rs.Evaluation(
        test_sets=[many, rs.TestSet("low", labels=[1])], metrics=[rs.metrics.MacroF1()]
    )
    sim = experiment(Backdoor(0.5), data=arrays(x), evaluation=evaluation, execution=rs.Execution(block=3))
    assert numbers(sim.replaced(placement=rs.Placement(actors=2)).run(None)).equals(numbers(sim.run(None)))
