"""Nothing that a private run learns without noise, or exports, depends on the examples of a client."""

import zipfile

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import TensorDataset

import raysim as rs
from raysim._core.seeds import with_stored_key
from raysim.data.tokenizers import Bytes, Words

pytestmark = pytest.mark.filterwarnings("ignore")

SGD, SECRET = rs.optimizers.SGD(0.1), "only-in-one-row"
PLAIN = rs.Local(SGD, steps=1, batch_size=4)
LEVELS = {
    "client": {"uplink": [rs.privacy.GaussianMechanism(1.0)]},
    "example": {
        "local": rs.Local(SGD, steps=1, batch_size=4, privacy=rs.privacy.DPSGD(1.0, noise_multiplier=1.0))
    },
}


def rows(number, seed):
    draw = np.random.default_rng(seed)
    columns = {"word": draw.choice(["a", "b"], number), "label": draw.choice(["no", "yes"], number)}
    numbers = {"amount": draw.normal(size=number), "price": draw.normal(size=number)}
    return pd.DataFrame(
        columns | numbers | {"site": np.arange(number) % 4, "flag": np.arange(number) % 3 == 0}
    )


TRAIN, PUBLIC = rows(60, 0), rows(20, 1)
NEIGHBOUR = TRAIN.copy()
NEIGHBOUR.loc[7, ["word", "amount", "price"]] = SECRET, 9876.5, 9876.5
NEIGHBOUR.loc[8, ["word", "label"]] = "a ", "yes "


def private(data, level="client", **fields):
    plain = {"model": rs.models.Linear(), "local": PLAIN, "rounds": 1}
    return rs.Simulation(data=data, **plain | LEVELS.get(level, {}) | fields)


def table(frame=TRAIN, y="label", features=("word", "amount"), **fields):
    return rs.data.Table(frame, y=y, clients="site", features=features, **fields)


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize(
    "fields",
    [
        {"missing": "mean"},
        {"y": "price", "standardize_y": True},
        {"features": None, "text": "word", "tokenizer": Words()},
    ],
)
def test_a_table_is_encoded_alike_whatever_one_row_holds(fields, level):
    first, second = (
        private(table(each, test=PUBLIC, **fields), level).load()[0] for each in (TRAIN, NEIGHBOUR)
    )
    for name in ("features", "y", "tokens"):
        assert first.notes.get(name) == second.notes.get(name)
    assert np.array_equal(first.x_test, second.x_test)
    assert (first.x_train != second.x_train).any(1).sum() <= 2


@pytest.mark.slow
def test_public_rows_give_the_encoding_only_in_private_runs_of_a_study(tmp_path):
    NEIGHBOUR.to_csv(tmp_path / "rows.csv", index=False)
    PUBLIC.to_csv(tmp_path / "public.csv", index=False)
    data = table(str(tmp_path / "rows.csv"), test=str(tmp_path / "public.csv"))
    variants = {"plain": private(data, None), "private": private(data)}
    for _ in range(2):  # the second time, the stored runs are compared with the data
        rs.Study("s", variants, seeds=1).run(tmp_path / "s")
    plain, hidden = (rs.Result.read(tmp_path / f"s/{name}-0").data_notes["features"] for name in variants)
    assert plain[0]["categories"] == ["a", "b", SECRET]
    assert hidden[0]["categories"] == ["a", "b"]
    assert hidden[1]["mean"] == pytest.approx(PUBLIC["amount"].mean())


@pytest.mark.parametrize(
    ("fields", "leak"),
    [
        ({}, "categories of column 'word'"),
        ({"features": ("amount",)}, "mean of column 'amount'"),
        ({"features": ("amount",), "standardize": "none"}, "classes of column 'label'"),
        ({"features": ("amount",), "standardize": "none", "missing": "median"}, "fills column 'amount'"),
        (
            {"features": ("amount",), "standardize": "none", "y": "price", "standardize_y": True},
            "column 'price'",
        ),
        ({"features": None, "text": "word", "tokenizer": Words()}, "vocabulary"),
    ],
)
def test_test_rows_of_the_clients_are_not_public(fields, leak):
    with pytest.raises(rs.ConfigError, match=f"{leak}.* Give Table.test a separate table"):
        private(table(**fields)).run(None)
    private(table(test=PUBLIC, **fields)).load()


def test_a_table_that_learns_nothing_needs_no_public_rows():
    private(table(y="flag", features=("amount",), standardize="none")).load()


def test_a_class_that_no_public_row_has_is_refused():
    rare = TRAIN.assign(label=[SECRET, *TRAIN["label"][1:]])
    with pytest.raises(rs.ConfigError, match="Add a public or made-up row"):
        private(table(rare, test=PUBLIC)).load()
    private(table(rare, test=pd.concat([PUBLIC, PUBLIC[:1].assign(label=SECRET)]))).load()


def test_a_run_of_an_earlier_release_keeps_its_encoding():
    old = private(table(NEIGHBOUR, test=PUBLIC)).replaced(seed=with_stored_key(0, {}))
    assert SECRET in old.load()[0].notes["features"][0]["categories"]


def test_a_text_needs_a_fixed_vocabulary(tmp_path):
    (tmp_path / "play.txt").write_text("Some words, and then some more. " * 20)
    text = lambda **fields: rs.data.Text(str(tmp_path / "play.txt"), length=8, **fields)
    partition = rs.partitions.IID(clients=2)
    for data in (text(), text(tokenizer=Words()), lambda: text()):
        with pytest.raises(rs.ConfigError, match=r"vocabulary.* Bytes or Pretrained"):
            private(data, partition=partition).load()
    private(text(tokenizer=Bytes()), partition=partition).load()


def test_texts_of_hugging_face_are_encoded_by_their_test_split():
    datasets = pytest.importorskip("datasets")
    split = lambda frame: datasets.Dataset.from_pandas(frame[["word", "label"]])

    def load(train, **fields):
        splits = datasets.DatasetDict(train=split(train), test=split(PUBLIC))
        data = rs.data.HuggingFace(dataset=splits, x="word", y="label", tokenizer=Words(), **fields)
        return private(data, partition=rs.partitions.IID(clients=2)).load()[0]

    assert SECRET not in load(TRAIN.assign(word=NEIGHBOUR["word"])).notes["tokens"]
    with pytest.raises(rs.ConfigError, match="vocabulary"):
        load(TRAIN, test=0.2)
    with pytest.raises(rs.ConfigError, match="labels as numbers"):
        load(TRAIN.assign(label=NEIGHBOUR["word"]))


def test_images_are_standardised_by_a_public_test_set():
    x = np.random.default_rng(0).integers(0, 256, (40, 1, 4, 4), np.uint8)
    y = np.arange(40) % 2
    data = private((x[:30], y[:30], x[30:], y[30:]), partition=rs.partitions.IID(clients=2)).load()[0]
    assert data.notes["bytes"]["mean"] == pytest.approx([x[30:].mean() / 255])
    clients = [TensorDataset(torch.from_numpy(x[k::2]), torch.from_numpy(y[:20])) for k in range(2)]
    with pytest.raises(rs.ConfigError, match="normalize=False"):
        private(clients).load()
    private(rs.data.TorchDataset(clients, normalize=False)).load()


def test_a_saved_program_holds_no_example(tmp_path):
    x, y = torch.full((20, 3), 1234.5), torch.arange(20) % 2
    result = private([TensorDataset(x, y)] * 2, model=torch.nn.Linear(3, 2)).run(None)
    result.save(tmp_path / "model.pt2")
    with zipfile.ZipFile(tmp_path / "model.pt2") as archive:
        assert not any(x[0].numpy().tobytes() in archive.read(name) for name in archive.namelist())
    assert torch.allclose(torch.export.load(tmp_path / "model.pt2").module()(x), result.model()(x))
