"""Further test sets: their columns are what plain PyTorch finds on examples that are encoded as in training."""

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import TestSet
from raysim._report import column_formatting, run_tables
from raysim.parts import Probe
from raysim.tuning import sweep

RNG = np.random.default_rng(0)
Y = np.arange(120) % 3
BYTES = (RNG.integers(0, 200, (120, 4, 4)) + 25 * Y[:, None, None]).astype(np.uint8)
DARK, ITS_Y = BYTES[:30] // 2, Y[:30]
OWN = rs.data.Arrays(BYTES[:90], Y[:90], BYTES[90:], Y[90:])
FLOATS = rs.data.Arrays(BYTES[:90] / 255, Y[:90], BYTES[90:] / 255, Y[90:])


def experiment(*sets, metrics=(), **fields):
    given = {
        "data": OWN,
        "partition": rs.partitions.IID(3),
        "model": rs.models.Linear(),
        "local": rs.Local(rs.optimizers.SGD(0.05), steps=2, batch_size=8),
        "rounds": 2,
        "execution": rs.Execution("loop"),
    }
    return rs.Simulation(**given | fields, evaluation=rs.Evaluation(test_sets=sets, metrics=metrics))


def loaded(each, **fields):
    return experiment(each, **fields).load()[0].test_sets[each.name]


def standardised(x):
    return torch.tensor((x - BYTES[:90].mean()) / BYTES[:90].std()).float()[:, None]


def saved(path, **arrays):
    np.savez(path, **arrays)
    return str(path)


@pytest.mark.slow
def test_every_source_gives_the_columns_of_plain_pytorch(tmp_path):
    for name, array in (("x", DARK), ("y", ITS_Y)):
        np.save(tmp_path / name, array)
    x, y = tmp_path / "x.npy", tmp_path / "y.npy"
    sets = [
        TestSet("arrays", x=DARK, y=ITS_Y),
        TestSet("lists", x=torch.tensor(DARK)[:, None], y=ITS_Y.tolist()),
        TestSet("file", path=saved(tmp_path / "dark.npz", x=DARK, y=ITS_Y)),
        TestSet("other", data=rs.data.Arrays(DARK, ITS_Y, DARK, ITS_Y)),
        TestSet("disk", data=rs.data.OnDisk(x, y, x, y), labels=[0, 1, 2]),
        TestSet("items", x=[(Image.fromarray(x), int(y)) for x, y in zip(DARK, ITS_Y, strict=True)]),
    ]
    result = experiment(*sets, metrics=[rs.metrics.TopKAccuracy(2)]).run(None)
    out, y = result.model()(standardised(DARK)), torch.tensor(ITS_Y)
    wanted = {
        "loss": F.cross_entropy(out, y).item(),
        "accuracy": (out.argmax(1) == y).float().mean().item(),
        "top2_accuracy": (out.argmin(1) != y).float().mean().item(),
    }
    for each in sets:
        assert {m: result.metrics[each.column(m)].iloc[-1] for m in wanted} == pytest.approx(wanted, rel=1e-5)
    assert "disk accuracy" in dict(run_tables._run_summary_rows(result))


def test_the_test_examples_filtered_and_changed_leave_the_run_as_it_is():
    def noisy(x, y):
        return x.add_(torch.randn_like(x))[1:], y[1:]

    sets = TestSet("high", labels=[1, 2]), TestSet("noisy", labels=[0], change=noisy)
    first, again, without = (experiment(*each).run(None) for each in (sets, sets, ()))
    out = first.model()(standardised(BYTES[90:][Y[90:] > 0]))
    loss = F.cross_entropy(out, torch.tensor(Y[90:][Y[90:] > 0])).item()
    assert first.metrics["high_loss"].iloc[-1] == pytest.approx(loss, rel=1e-5)
    assert first.metrics["noisy_loss"].equals(again.metrics["noisy_loss"])
    assert first.metrics["loss"].equals(without.metrics["loss"])
    assert len(loaded(sets[1]).y) == 9


def test_classes_are_matched_by_name():
    named = lambda x, names: [(torch.tensor(one), name) for one, name in zip(x, names, strict=False)]
    data = rs.data.TorchDataset(named(BYTES, ["ant", "bee", "cat"] * 40))
    assert loaded(TestSet("a", x=named(DARK, ["cat", "bee", "cat"])), data=data).y.tolist() == [2, 1, 2]
    assert loaded(TestSet("a", x=DARK[:2], y=["cat", "ant"]), data=data).y.tolist() == [2, 0]
    assert set(loaded(TestSet("a", labels="bee"), data=data).y) == {1}
    with pytest.raises(rs.ConfigError, match=r"test set a: it has the label 'dog'.*'ant'"):
        loaded(TestSet("a", x=named(DARK, ["cat", "dog", "cat"])), data=data)


def frame(rows, seed, shift=0.0):
    rng = np.random.default_rng(seed)
    columns = {"age": rng.normal(50 + shift, 9, rows).round(1), "ward": rng.choice(list("abc"), rows)}
    texts = [" ".join(rng.choice(["good", "bad", "so"], 1 + i % 4)) for i in range(rows)]
    return pd.DataFrame(
        columns | {"note": texts, "grade": 1 + np.arange(rows) % 3, "dose": rng.normal(size=rows)}
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"y": "grade", "features": ("age", "ward"), "missing": "drop"},
        {"y": "grade", "features": ("age", "ward"), "missing": "median", "encode": "integers"},
        {"y": "dose", "features": ("age", "ward"), "missing": "mean", "standardize_y": True},
        {"y": "grade", "text": "note", "tokenizer": rs.data.tokenizers.Words()},
    ],
)
def test_rows_of_a_table_are_encoded_as_its_own_test_rows_would_be(fields, tmp_path):
    train, other = frame(60, 0), frame(30, 1, shift=20).query("ward != 'a' and grade != 1").copy()
    other.iloc[0, 0] = np.nan
    other[other.columns[::-1]].to_csv(tmp_path / "other.csv", index=False, sep=";")
    wanted, data = (
        rs.data.Table(train, test=other, **fields),
        rs.data.Table(train, test=frame(9, 2), **fields),
    )
    for source in ({"x": other}, {"path": tmp_path / "other.csv"}, {"data": wanted}):
        found = loaded(TestSet("other", **source), data=data)
        assert np.array_equal(found.x, wanted.load().x_test)
        assert np.array_equal(found.y, wanted.load().y_test)


def test_a_network_with_several_inputs_and_its_own_loss():
    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.linear = nn.Linear(16, 3)

        def forward(self, a, b, labels):
            return F.cross_entropy(self.linear(a + b), labels)

    a = BYTES.reshape(120, 16) / 255
    data = rs.data.Arrays({"a": a, "b": a}, Y, {"a": a[:9], "b": a[:9]}, Y[:9])
    sets = [
        TestSet("given", x={"b": 0 * a[:9], "a": a[:9]}, y=Y[:9]),
        TestSet("changed", change=lambda x, y: (x | {"b": 0 * x["b"]}, y)),
    ]
    result = experiment(*sets, data=data, model=Net, loss=rs.losses.ModelLoss()).run(None)
    loss = result.model()(torch.tensor(a[:9]).float(), 0, torch.tensor(Y[:9])).item()
    assert result.metrics[["given_loss", "changed_loss"]].iloc[-1].tolist() == pytest.approx([loss] * 2)


def test_texts_need_one_vocabulary(tmp_path):
    for name, words in (("a", "the cat sat. "), ("b", "a dog ran by. ")):
        (tmp_path / name).write_text(words * 30)
    text = lambda name, **fields: rs.data.Text(tmp_path / name, length=8, **fields)
    with pytest.raises(rs.ConfigError, match="another vocabulary"):
        loaded(TestSet("b", data=text("b")), data=text("a"))
    a, b = (text(name, tokenizer=rs.data.tokenizers.Bytes()) for name in "ab")
    fields = {"data": a, "model": rs.models.CharGRU(hidden=4), "rounds": 1}
    last = (
        experiment(TestSet("b", data=b), metrics=[rs.metrics.Perplexity()], **fields)
        .run(None)
        .metrics.iloc[-1]
    )
    assert last["b_perplexity"] == pytest.approx(np.exp(last["b_loss"]))
    with pytest.raises(rs.ConfigError, match="cannot read the test set far"):
        experiment(TestSet("far", change=lambda x, y: (x + 999, y)), **fields).run(None)


@pytest.mark.slow
def test_stops_studies_sweeps_and_plots_know_the_columns():
    sim = experiment(TestSet("dark", x=DARK, y=ITS_Y), rounds=4, execution=rs.Execution())
    result = sim.run(None)
    loss = result.metrics["dark_loss"]
    stopped = sim.replaced(stop=[rs.Stop(target={"dark_loss": loss.min()})]).run(None)
    assert stopped.totals["round"] == loss.argmin()
    assert column_formatting.format_with_unit("dark_accuracy", 0.5) == "50.0 %"
    table = (
        rs.Study("s", {"one": sim}, columns=("dark_loss",), target={"dark_accuracy": 0.1}).run(None).table()
    )
    assert table["dark_loss"].item() == loss.iloc[-1]
    over = {"local.optimizer.lr": [0.05, 0.001, 0.2]}
    swept = sweep(sim, over, folder=None, metric="dark_loss", how="population").table()
    assert swept["dark_loss"].is_monotonic_increasing
    assert swept.set_index("local.optimizer.lr")["dark_loss"][0.05] == pytest.approx(loss.iloc[-1], rel=1e-4)


@pytest.mark.slow
def test_a_run_resumes_unless_a_set_has_changed(tmp_path):
    own = saved(tmp_path / "own.npz", x_train=BYTES[:90], y_train=Y[:90], x_test=BYTES[90:], y_test=Y[90:])
    path = saved(tmp_path / "dark.npz", x=DARK, y=ITS_Y)
    sim = experiment(
        TestSet("dark", path=path), TestSet("same", data=rs.data.Npz(own)), data=rs.data.Npz(own)
    )
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    sim.run(tmp_path / "run")
    resumed = rs.resume(tmp_path / "run", sim.replaced(rounds=3)).metrics
    assert resumed["dark_loss"].equals(sim.replaced(rounds=3).run(None).metrics["dark_loss"])
    over = {"local.optimizer.lr": [0.05]}
    sweep(sim, over, folder=tmp_path / "sweep", how="population")
    saved(path, x=DARK + 1, y=ITS_Y)
    with pytest.raises(rs.ConfigError, match=r"other data \(x of dark\)"):
        rs.resume(tmp_path / "run", sim.replaced(rounds=4))
    with pytest.raises(rs.ConfigError, match="data"):
        sweep(sim, over, folder=tmp_path / "sweep", how="population", resume=True)


def test_arrays_in_python_are_compared_on_resuming(tmp_path):
    given = lambda x, rounds: experiment(TestSet("dark", x=x, y=ITS_Y), rounds=rounds)
    given(DARK, 1).run(tmp_path)
    assert len(rs.resume(tmp_path, given(DARK.copy(), 2)).metrics) == 3
    with pytest.raises(rs.ConfigError, match=r"dark|test_sets"):
        rs.resume(tmp_path, given(DARK + 1, 3))


@pytest.mark.parametrize(
    "names",
    [
        "train",
        "val",
        "own",
        "val_client",
        "balanced",
        "top5",
        "deviation",
        "a a",
        "bits",
        "high_loss",
        "cost",
    ],
)
def test_names_that_clash_are_refused(names):
    metric = rs.metrics.OwnMetric(lambda out, y: 0, better="min", name="cost_loss")
    with pytest.raises(rs.ConfigError, match="another name"):
        experiment(*(TestSet(name, labels=[0]) for name in names.split()), metrics=[metric])


def test_a_name_that_a_probe_uses_is_refused():
    class Own(Probe):
        def measure(self, clients, rule, server):
            return {"low_loss": 1.0}

    with pytest.raises(rs.ConfigError, match="low_loss, which another component"):
        experiment(TestSet("low", labels=[0]), probes=[Own()]).run(None)


TABLE = rs.data.Table(frame(60, 0), "grade", features=("age", "ward"))


@pytest.mark.parametrize(
    ("fields", "data", "words"),
    [
        ({}, OWN, "would repeat"),
        ({"y": ITS_Y}, OWN, "y without x"),
        ({"x": DARK}, OWN, "x without y"),
        ({"x": DARK, "y": ITS_Y, "data": OWN}, OWN, "Keep one"),
        ({"x": DARK[:, :3], "y": ITS_Y}, OWN, r"shape \[3, 4\]"),
        ({"x": DARK[:5], "y": ITS_Y}, OWN, "5 inputs and 30 targets"),
        ({"x": DARK[:0], "y": ITS_Y[:0]}, OWN, "0 inputs"),
        ({"x": DARK / 255, "y": ITS_Y}, OWN, "Give bytes too"),
        ({"x": DARK, "y": ITS_Y}, FLOATS, "the experiment's are floats"),
        ({"data": OWN}, FLOATS, "the experiment's are floats"),
        ({"x": DARK * np.nan, "y": ITS_Y}, FLOATS, "nan|NaN"),
        ({"x": {"a": DARK}, "y": ITS_Y}, OWN, "a single array"),
        ({"x": DARK, "y": ITS_Y + 1}, OWN, "label 3"),
        ({"x": DARK, "y": ITS_Y - 1}, OWN, "label -1"),
        ({"x": DARK, "y": ITS_Y / 2}, OWN, "targets are float64"),
        ({"x": DARK, "y": np.eye(3, dtype=int)[ITS_Y]}, OWN, r"targets are int64 \[30, 3\]"),
        ({"labels": [7]}, OWN, "label 7"),
        ({"labels": [0]}, rs.data.Teacher(examples=30, test=9), "one class for each"),
        ({"x": DARK[:1], "y": [0], "labels": [1]}, OWN, "none of its examples"),
        ({"change": lambda x, y: x}, OWN, "must return inputs and targets"),
        ({"change": lambda x: x}, OWN, "fails on tensors"),
        ({"change": lambda x, y: (x[:0], y[:0])}, OWN, "0 inputs"),
        ({"change": lambda x, y: (x, y + 1)}, OWN, "label 3"),
        ({"path": "missing.npz"}, OWN, "No file at"),
        ({"path": "rows.csv"}, OWN, "need a Table"),
        (
            {"data": rs.data.UnitSphere(rs.data.Arrays(DARK, ITS_Y, DARK, ITS_Y))},
            rs.data.UnitSphere(OWN),
            "normalize",
        ),
        (
            {"data": rs.data.Table(frame(60, 1), "grade", features=("age", "ward"))},
            TABLE,
            "as the training rows",
        ),
        ({"x": np.zeros((3, 4)), "y": [1, 2, 3]}, TABLE, "as the training rows"),
        ({"x": frame(9, 1).assign(grade=0)}, TABLE, "label '0'"),
        ({"x": frame(9, 1).assign(age=np.nan)}, TABLE, "missing"),
        ({"x": frame(9, 1).drop(columns="grade")}, TABLE, "grade"),
        ({"x": frame(9, 1).drop(columns="age")}, TABLE, "age"),
    ],
)
def test_sets_that_do_not_fit_are_refused(fields, data, words):
    with pytest.raises((rs.ConfigError, rs.DataError), match=f"The test set bad.*({words})"):
        loaded(TestSet("bad", **fields), data=data)
