"""Public data: their sources, their encoding, and that no client owns them."""

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import TensorDataset

import raysim as rs
from tests.support.experiments import digits

PIXELS = np.random.default_rng(0).integers(0, 256, (40, 1, 4, 4), np.uint8)
LABELS = np.arange(40) % 3
DATA = rs.data.Arrays(PIXELS, LABELS, PIXELS[:5], LABELS[:5], groups=np.arange(40) // 10)
X = PIXELS[:12]
Y = LABELS[:12]


def experiment(public, **changes):
    fields = {
        "data": DATA,
        "partition": rs.partitions.IID(3),
        "cohort": None,
        "rule": rs.rules.FedDF(steps=1),
    }
    return digits(**(fields | changes), public=public, rounds=1, execution=rs.Execution("loop"))


def pairs(x, y):
    return [(row.tobytes(), label) for row, label in zip(x, y, strict=True)]


@pytest.mark.parametrize("partition", [rs.partitions.IID(3), rs.partitions.ByGroup()])
def test_a_share_and_the_clients_have_each_example_once(partition):
    sim = experiment(0.25, partition=partition, evaluation=rs.Evaluation(test=0.2))
    data, _ = sim.load()
    assert len(data.x_public) == 10
    together = pairs(data.x_train, data.y_train) + pairs(data.x_public, data.y_public)
    assert sorted(together) == sorted(pairs(DATA.load().x_train, LABELS))
    assert not np.array_equal(sim.replaced(seed=1).load()[0].x_public, data.x_public)


def test_examples_limits_a_share():
    data, shards = experiment(rs.Public(0.5, examples=4, labels=False)).load()
    assert len(data.x_public) == 4
    assert data.y_public is None
    assert shards.sizes_N.tolist() == [12, 12, 12]


@pytest.mark.parametrize(
    ("public", "labelled"),
    [
        (X, False),
        (torch.tensor(X), False),
        ((X, None), False),
        ((X, Y), True),
        ({"x": X, "y": Y.tolist()}, True),
        (TensorDataset(torch.tensor(X), torch.tensor(Y)), True),
        (TensorDataset(torch.tensor(X)), False),
        (list(X), False),
        (rs.data.Arrays(X, Y, X[:2], Y[:2]), True),
        (rs.Public(data=rs.data.Arrays(X, np.arange(12), X[:2], Y[:2]), labels=False), False),
    ],
)
def test_sources_are_encoded_as_the_training_examples(public, labelled):
    data, _ = experiment(public).load()
    np.testing.assert_array_equal(data.x_public, DATA.load().x_train[:12])
    np.testing.assert_array_equal(data.y_public, Y if labelled else None)
    assert len(data.x_train) == 40


def test_a_changed_file_is_not_resumed(tmp_path):
    np.savez(tmp_path / "public.npz", x=X)
    sim = experiment(tmp_path / "public.npz")
    sim.run(tmp_path / "run")
    np.savez(tmp_path / "public.npz", x=X[::-1])
    with pytest.raises(rs.ConfigError, match=r"other data \(public\)"):
        rs.resume(tmp_path / "run", sim.replaced(rounds=2))


def test_rows_of_a_table(tmp_path):
    rows = pd.DataFrame({"a": np.arange(40) / 7, "b": list("xy") * 20, "y": LABELS})
    rows.to_csv(tmp_path / "rows.csv", index=False)
    data, _ = experiment(rows, data=rs.data.Table(str(tmp_path / "rows.csv"), y="y")).load()
    assert set(pairs(data.x_train, data.y_train)) <= set(pairs(data.x_public, data.y_public))


@pytest.mark.slow
@pytest.mark.parametrize("rule", [rs.rules.FedDF(steps=1), rs.rules.FedMD()])
def test_a_share_of_a_corpus_on_disk(rule, tmp_path):
    (np.arange(900) % 20).astype(np.uint16).tofile(tmp_path / "tokens.bin")
    corpus = rs.data.Corpus(str(tmp_path / "tokens.bin"), vocabulary=20, length=8, test_tokens=64)
    sim = experiment(0.2, data=corpus, model=rs.models.CharGRU(hidden=4), rule=rule)
    data, _ = sim.load()
    np.testing.assert_array_equal(data.y_public, (data.x_public + 1) % 20)
    loss = sim.replaced(rounds=2).run(None).metrics.loss
    assert loss.iloc[-1] < loss.iloc[0]


def test_yaml():
    sim = digits(public=rs.Public(data=rs.data.Digits(), labels=False, examples=9))
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim


@pytest.mark.parametrize(
    ("public", "changes", "words"),
    [
        (0.001, {}, "is 0 of the 40"),
        (500, {}, "Public.share"),
        (X[:0], {}, "needs some examples"),
        (X[:, :, :2], {}, "shape"),
        (X / 255, {}, "Give bytes"),
        ((X, Y[:3]), {}, "12 inputs and 3 targets"),
        ((X, Y + 5), {}, "Simulation.public"),
        ({"share": 0.1, "x": X}, {}, "got share and x"),
        (0.1, {"partition": rs.partitions.Explicit([[0, 1], [2, 3]])}, "positions"),
    ],
)
def test_refusals(public, changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(public, **changes).load()


def test_unread_examples_warn():
    with pytest.warns(UserWarning, match="Simulation.public has no effect"):
        experiment(X, rule=rs.rules.Averaging()).run(None)
