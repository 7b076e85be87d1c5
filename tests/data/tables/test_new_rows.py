"""New rows are predicted as the run's test rows were, in raysim and by the program that a result saves."""

import runpy
import sys
from decimal import Decimal

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._clients.neural_network.pack_multiple_inputs import unpack
from tests.data.tables.sales_data import sales, simulation
from tests.support.commands import call

EUROPEAN = {"sep": ";", "decimal": ","}


def untidy(rows=120):
    """Sales with missing values, a category that looks like one, and columns with names in other letters."""
    frame = sales(rows).rename(columns={"spent": "größe (m²)"})
    frame.loc[::7, "größe (m²)"], frame.loc[::5, "plan"] = np.nan, None
    return frame.assign(code=np.resize(["007", "7", "None"], rows), part=np.resize(["test", "train"], rows))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("y", "fields", "changes"),
    [
        ("churned", {}, {"loss": rs.losses.BinaryCrossEntropy()}),
        ("churned", {"encode": "integers"}, {"model": rs.models.Tabular(hidden=(4,))}),
        ("visits", {"target": "numbers", "standardize_y": True}, {}),
    ],
)
def test_programs_and_runs_predict_what_the_model_does(y, fields, changes, tmp_path, monkeypatch, capsys):
    frame = untidy()
    frame.to_csv(tmp_path / "all.csv", index=False, **EUROPEAN)
    form = {"separator": ";", "decimal": ",", "missing": "median", "categories": ["code"], "test": "part"}
    table = rs.data.Table(tmp_path / "all.csv", y=y, **form, **fields)
    changes = {"evaluation": rs.Evaluation(), "partition": rs.partitions.IID(4), "rounds": 1} | changes
    simulation(table, **changes).run(tmp_path / "run")
    dataset = table.load()
    rest = frame[frame["part"] == "test"].drop(columns=[y, "part"]).reset_index(drop=True)
    rest.assign(more="x;y").to_csv(tmp_path / "new.csv", index=False, **EUROPEAN)
    (tmp_path / "all.csv").unlink()

    result = rs.Result.read(tmp_path / "run")
    x = torch.from_numpy(dataset.x_test)
    with torch.no_grad():
        out = result.model()(**unpack(x, dataset.inputs)) if dataset.inputs else result.model()(x)
    predicted = result.predict(tmp_path / "new.csv")
    if y == "visits":
        np.testing.assert_allclose(predicted["predicted visits"], out[:, 0], rtol=1e-5)
    else:
        second = (out.sigmoid() if out.shape[1] == 1 else out.softmax(1))[:, -1].numpy()
        assert predicted["predicted churned"].tolist() == ["yes" if share > 0.5 else "no" for share in second]
        np.testing.assert_allclose(
            predicted["predicted churned, probability"], np.maximum(second, 1 - second), 1e-5
        )

    result.save(tmp_path / "out")
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "argv", ["predict.py", str(tmp_path / "new.csv")])
    runpy.run_path(str(tmp_path / "out/predict.py"), run_name="__main__")
    (tmp_path / "by_script.csv").write_text(capsys.readouterr().out)
    assert (
        call(
            "predict",
            str(tmp_path / "run"),
            str(tmp_path / "new.csv"),
            "--out",
            str(tmp_path / "by_raysim.csv"),
        )
        == 0
    )
    by_script, by_raysim = (
        pd.read_csv(tmp_path / name, **EUROPEAN)[f"predicted {y}"]
        for name in ("by_script.csv", "by_raysim.csv")
    )
    if y == "visits":
        np.testing.assert_allclose(by_script, by_raysim, rtol=1e-5)
    else:
        assert by_script.tolist() == by_raysim.tolist() == predicted["predicted churned"].tolist()


def trained(**fields):
    fields = {"y": "churned", "features": ["spent", "plan"]} | fields
    return simulation(
        rs.data.Table(sales(), **fields), partition=rs.partitions.IID(4), evaluation=rs.Evaluation(), rounds=1
    ).run(None)


def test_rows_that_differ_from_the_training_rows():
    rows, result = pd.DataFrame({"plan": ["basic", "gold"], "spent": [None, 3.0]}, index=[7, 9]), trained()
    with pytest.warns(UserWarning, match="'gold'"):
        predicted = result.predict(rows)
    assert predicted["predicted churned"].isna().tolist() == [True, False]
    assert predicted.index.tolist() == [7, 9]
    alone = trained(missing="mean").predict(rows[:1])
    mean = result.predict(rows[:1].assign(spent=result.data_notes["features"][0]["mean"]))
    assert alone["predicted churned, probability"].item() == pytest.approx(
        mean["predicted churned, probability"].item(), abs=1e-5
    )
    with pytest.raises(rs.DataError, match="'spent'"):
        result.predict(rows[["plan"]])
    with pytest.raises(rs.DataError, match=r"'spent'.*'much'"):
        result.predict(rows.assign(spent="much"))


def test_runs_that_cannot_predict_rows(tmp_path):
    per_client = trained(clients="store", standardize="per client")
    other = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.IID(4),
        model=rs.models.Linear(),
        local=per_client.simulation.local,
        rounds=1,
    )
    for result, said in ((per_client, "standardize"), (other.run(None), "Digits")):
        with pytest.raises(rs.ConfigError, match=said):
            result.predict(sales())
        with pytest.raises(rs.ConfigError, match=said):
            result.save(tmp_path / "new")
    assert not list(tmp_path.iterdir())


LABELS = {
    "integers": [0, 1],
    "small integers": np.array([-1, 1], np.int8),
    "booleans": [False, True],
    "reals": [0.5, 1.0],
    "text like numbers": ["0", "01"],
    "categories": pd.Categorical([3, 10]),
    "dates": pd.to_datetime(["2026-01-01", "2026-07-01"], utc=True),
    "decimals": [Decimal("0.10"), Decimal("2.50")],
}


def labelled(labels):
    x = np.linspace(-1, 1, 40)
    return pd.DataFrame({"x": x, "label": pd.Series(labels).take((x > 0).astype(int)).array})


def learned(rows, folder):
    table = rs.data.Table(rows, y="label", target="classes")
    fields = {"partition": rs.partitions.IID(2), "model": rs.models.Linear(), "evaluation": rs.Evaluation()}
    return simulation(table, **fields).run(folder)


@pytest.mark.slow
@pytest.mark.parametrize("name", LABELS)
def test_predictions_have_the_type_of_the_labels(name, tmp_path):
    rows = labelled(LABELS[name])
    rows.to_parquet(tmp_path / "t.parquet")
    learned(tmp_path / "t.parquet", tmp_path / "run")
    ends = rows.iloc[[0, -1, 1]].assign(x=[-1, 1, np.nan])
    predicted = rs.Result.read(tmp_path / "run").predict(ends)["predicted label"]
    typed = lambda values: [(type(value), value) for value in values[:2].astype(object)]
    assert typed(predicted) == typed(ends["label"])
    assert predicted.isna().tolist() == [False, False, True]


@pytest.mark.parametrize("name", ["integers", "booleans"])
def test_labels_of_files_and_of_earlier_releases_compare_with_predictions(name, tmp_path):
    rows = labelled(LABELS[name])
    rows.to_csv(tmp_path / "t.csv", index=False)
    result = learned(tmp_path / "t.csv", None)
    del result.data_notes["format"], result.data_notes["y"]["type"]
    predicted = result.predict(tmp_path / "t.csv")
    assert predicted["predicted label"].dtype == rows["label"].dtype
    assert (predicted["predicted label"] == predicted["label"]).mean() > 0.9


def test_a_word_like_na_is_a_category_if_the_training_rows_had_it(tmp_path):
    rows = sales().assign(plan=lambda frame: frame["plan"].replace("pro", "NA"))
    result = simulation(rs.data.Table(rows, y="churned", clients="store"), rounds=1).run(None)
    rows.to_csv(tmp_path / "t.csv", index=False)
    name = "predicted churned, probability"
    assert result.predict(tmp_path / "t.csv")[name].tolist() == result.predict(rows)[name].tolist()


def test_padded_booleans_of_new_rows(tmp_path):
    result, name = trained(features=["member", "spent"]), "predicted churned, probability"
    (tmp_path / "t.csv").write_text("member,spent\n  True  ,5\nfalse\0,5\n")
    clean = pd.DataFrame({"member": [True, False], "spent": 5})
    assert result.predict(tmp_path / "t.csv")[name].tolist() == result.predict(clean)[name].tolist()


def test_each_row_is_predicted_by_its_clients_model(tmp_path):
    x = np.random.default_rng(0).normal(size=200)
    rows = pd.DataFrame({"site": [7, 10] * 100, "x": x, "y": (x > 0) == ([True, False] * 100)})
    result = rs.Simulation(
        data=rs.data.Table(rows, "y", "site"),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(0.5), steps=10),
        rule=rs.rules.Ditto(lam=0.01),
        rounds=3,
    ).run(tmp_path / "run")
    rows.to_csv(tmp_path / "new.csv", index=False)
    for found in (result.predict(rows), rs.Result.read(tmp_path / "run").predict(tmp_path / "new.csv")):
        assert (found["predicted y"] == rows["y"]).mean() > 0.9
    with pytest.warns(UserWarning, match="this is the global model"):
        found = result.predict(rows.assign(site=[7, 99] * 100))
    for client, some in (("7", slice(0, None, 2)), ("server", slice(1, None, 2))):
        np.testing.assert_allclose(
            found.iloc[some, -1], result.predict(rows, client).iloc[some, -1], atol=1e-6
        )
