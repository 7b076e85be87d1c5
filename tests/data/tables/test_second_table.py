"""A network that was trained on one table reads a second as it read the first."""

import numpy as np
import pandas as pd
import pytest
from torch import nn

import raysim as rs
from raysim.data.tokenizers import Words

_RNG = np.random.default_rng(0)
ROWS = pd.DataFrame({"size": _RNG.normal(50, 10, 300), "town": _RNG.choice(list("abc"), 300)})
ROWS["price"] = 3000 * ROWS["size"] + 5e4 * (ROWS["town"] == "c")
ROWS["kind"] = pd.qcut(ROWS["price"], 3, list("pqr")).astype(str)
SECOND = ROWS[(ROWS["town"] != "a") & (ROWS["kind"] != "p")]  # other means, and fewer categories and classes


def experiment(rows, y, model, **fields):
    return rs.Simulation(
        data=rs.data.Table(rows, y, test=rows.tail(10), **fields),
        partition=rs.partitions.IID(2),
        model=model,
        local=rs.Local(rs.optimizers.SGD(0.2), steps=10),
        evaluation=rs.Evaluation(metrics=[rs.metrics.MeanAbsoluteError()] if y == "price" else []),
        rounds=3,
    )


@pytest.mark.slow
@pytest.mark.parametrize(("y", "wrap"), [("kind", lambda net: net), ("price", lambda net: lambda: net)])
def test_the_second_run_begins_with_the_first_ones_predictions(y, wrap):
    first = experiment(ROWS, y, rs.models.Linear(), features=("size", "town")).run(None)
    second = experiment(SECOND, y, wrap(first.model()), features=("town", "size")).run(None)
    tested = first.predict(SECOND.tail(10))
    if y == "kind":
        assert second.metrics["accuracy"].iloc[0] == pytest.approx(
            (tested[y] == tested["predicted kind"]).mean()
        )
    else:
        error = (tested[y] - tested["predicted price"]).abs().mean()
        assert second.metrics["mean_absolute_error"].iloc[0] == pytest.approx(error, rel=1e-3)
    assert all(second.data_notes[key] == first.data_notes[key] for key in ("features", "y"))


@pytest.mark.slow
def test_the_vocabulary_is_kept():
    texts = lambda rows: rows.assign(note="in " + rows["town"] + " " + rows["kind"])
    fields = {"text": "note", "tokenizer": Words(), "length": 3}
    first = (
        experiment(
            texts(ROWS), "kind", nn.Sequential(nn.Embedding(16, 2), nn.Flatten(), nn.Linear(6, 3)), **fields
        )
        .replaced(rounds=1)
        .run(None)
    )
    second, _ = experiment(texts(SECOND), "kind", first.model(), **fields).load()
    assert second.notes["tokens"] == first.data_notes["tokens"]


def test_a_table_that_cannot_know_the_network_is_refused_and_other_columns_warn():
    net = experiment(ROWS, "kind", rs.models.Linear(), features=("size",)).run(None).model()
    second = experiment(ROWS.assign(size=ROWS["size"] + 9), "kind", net, features=("size",))
    table = second.data
    with pytest.raises(rs.ConfigError, match="Give the Table itself"):
        second.replaced(data=lambda: table).run(None)
    second.run(None)
    with pytest.warns(UserWarning, match="other columns, such as 'price'"):
        experiment(ROWS, "kind", net, features=("price",)).run(None)
