"""HuggingFace: data sets made with the library, from an object, a folder and by name."""

import datasets
import numpy as np
import pytest
import torch
from datasets import ClassLabel, Dataset, DatasetDict, Features, Image, List, Value

from raysim._clients.neural_network.pack_multiple_inputs import unpack
from raysim._core import streams
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import HuggingFace
from raysim.data.tokenizers import Bytes, Words
from tests.data.pytorch.dataset_experiments import experiment
from tests.data.small_tokenizers import small

PIXELS = streams.integers(streams.key(1), 256, 6, 5, 4, 3).numpy().astype(np.uint8)
FEATURES = Features(
    photo=Image(), digit=ClassLabel(names=["one", "two"]), who=Value("string"), size=Value("float64"),
    ids=List(Value("int64")), text=Value("string"),
)  # fmt: skip


def rows(*which, **changes):
    """A split with columns of every kind."""
    columns = {
        "photo": [PIXELS[i] for i in which],
        "digit": [i % 2 for i in which],
        "who": [("ann", "bob")[i // 2 % 2] for i in which],
        "size": [i / 2 for i in which],
        "ids": [[i, i + 1, i + 2] for i in which],
        "text": [f"the cat the {'dog' * i}" for i in which],
    }
    return Dataset.from_dict(columns | changes, features=FEATURES)


@pytest.fixture(scope="module")
def pets():
    return DatasetDict(train=rows(0, 1, 2, 3), test=rows(4, 5))


@pytest.fixture(autouse=True)
def quiet(tmp_path, monkeypatch):
    """The library's copies go where the test's files are."""
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", str(tmp_path / "cache"))


def test_images_with_names_of_classes_and_clients(pets):
    data = HuggingFace(dataset=pets, x="photo", y="digit", clients="who", normalize=False).load()
    np.testing.assert_allclose(data.x_train, PIXELS[:4].transpose(0, 3, 1, 2) / 255, atol=1e-7)
    np.testing.assert_allclose(data.x_test, PIXELS[4:].transpose(0, 3, 1, 2) / 255, atol=1e-7)
    assert data.y_train.tolist() == [0, 1, 0, 1]
    assert data.groups.tolist() == [0, 0, 1, 1]
    assert data.notes["labels"] == ["one", "two"]
    assert data.notes["clients"] == ["ann", "bob"]


@pytest.mark.slow
def test_saved_folders_and_parquet_files(pets, tmp_path):
    pets.save_to_disk(str(tmp_path / "saved"))
    for name, split in pets.items():
        split.to_parquet(tmp_path / "files" / f"{name}.parquet")
    fields = {"x": "photo", "y": "digit", "clients": "who"}
    expected = HuggingFace(dataset=pets, **fields).load()
    for folder in ("saved", "files"):
        data = HuggingFace(folder=tmp_path / folder, **fields).load()
        np.testing.assert_array_equal(data.x_train, expected.x_train)
        np.testing.assert_array_equal(data.y_test, expected.y_test)
        assert {**data.notes, "usage": None} == {**expected.notes, "usage": None}  # folders also count files


def test_hub_names_are_passed_to_the_library(pets, monkeypatch):
    asked = []
    monkeypatch.setattr(datasets, "load_dataset", lambda *a, **k: asked.append((a, k)) or pets)
    data = HuggingFace("some/pets", x="size", y="digit", subset="small", revision="v1").load()
    assert asked == [(("some/pets", "small"), {"revision": "v1"})]
    assert data.x_train.tolist() == [[0], [0.5], [1], [1.5]]


def test_without_internet_access(monkeypatch):
    import huggingface_hub

    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", True)
    with pytest.raises(DataError, match=r"'some/pets' .*save_to_disk\(folder\)"):
        HuggingFace("some/pets", x="a").load()


def test_texts_to_classify_with_their_mask(pets):
    data = HuggingFace(dataset=pets, x="text", y="digit", tokenizer=small(), length=6).load()
    inputs = unpack(torch.from_numpy(data.x_train), data.inputs)
    assert inputs["input_ids"].tolist() == [[1, 4, 5, 4, 2, 0], [1, 4, 5, 4, 6, 2], *[[1, 4, 5, 4, 3, 2]] * 2]
    assert inputs["attention_mask"].sum(1).tolist() == [5, 6, 6, 6]
    plain = HuggingFace(dataset=pets, x="text", y="digit", tokenizer=small(), length=5).load()
    assert not plain.inputs
    assert plain.x_train.tolist() == [[1, 4, 5, 4, 2]] * 4


def test_next_token_prediction_on_texts_of_a_client(pets):
    data = HuggingFace(dataset=pets, x="text", clients="who", tokenizer=Bytes(), length=7).load()
    text = "".join(text + "\n" for text in pets["train"]["text"][:2])
    mine = data.groups == 0
    assert bytes(data.x_train[mine].ravel().tolist()).decode() == text[: 7 * mine.sum()]
    assert bytes(data.y_train[mine].ravel().tolist()).decode() == text[1 : 7 * mine.sum() + 1]
    assert data.outputs == 256
    one = HuggingFace(dataset=pets, x="text", tokenizer=Bytes(), length=7).load()
    assert one.groups is None
    assert bytes(one.x_train.ravel().tolist()).startswith(text.encode()[:70])


def test_columns_of_numbers_and_of_tokens(pets):
    data = HuggingFace(dataset=pets, x=("size", "digit"), y="size").load()
    assert data.x_train.tolist() == [[0, 0], [0.5, 1], [1, 0], [1.5, 1]]
    assert data.y_train.tolist() == [[0], [0.5], [1], [1.5]]
    tokens = HuggingFace(dataset=pets, x="ids").load()
    assert tokens.x_train[1].tolist() == [1, 2]
    assert tokens.y_train[1].tolist() == [2, 3]
    more = DatasetDict(
        {name: split.add_column("mask", [[1, 1, 0]] * len(split)) for name, split in pets.items()}
    )
    assert [i.name for i in HuggingFace(dataset=more, x=("ids", "mask"), y="digit").load().inputs] == [
        "ids",
        "mask",
    ]


def test_parts_of_splits(pets):
    data = HuggingFace(dataset=pets, x="size", y="digit", train="train[:2]+test", test="train[50%:]").load()
    assert data.x_train.ravel().tolist() == [0, 0.5, 2, 2.5]
    assert data.x_test.ravel().tolist() == [1, 1.5]
    with pytest.raises(DataError, match=r"rows 2 to 2 of train"):
        HuggingFace(dataset=pets, x="size", train="train[:3]", test="train[50%:]").load()
    data = HuggingFace(dataset=pets["train"], x="size", y="size", clients="who", test=0.5).load()
    assert data.groups.tolist() == [0, 1]
    assert sorted([*data.x_train.ravel(), *data.x_test.ravel()]) == [0, 0.5, 1, 1.5]


def without(column):
    return [None, *rows(1, 2, 3)[column]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "fields", "place"),
    [
        ({}, {"x": "foto"}, r"train has no column foto; it has photo \(Image\)"),
        ({}, {"x": "size", "test": "dev"}, r"'dev' .*train \(4 rows\), test \(2 rows\)"),
        ({"ids": [[1, 2], [1, 2], [1], [1, 2]]}, {"x": "ids"}, "row 2 of train"),
        ({"who": without("who")}, {"x": "size", "clients": "who"}, "row 0 of train .*who"),
        ({"ids": [[1, 2, 3], [1, None, 3], [1, 1, 1], [1, 2, 3]]}, {"x": "ids"}, "row 1 of train .*ids"),
        ({"photo": without("photo")}, {"x": "photo"}, "row 0 of train .*photo"),
        ({"digit": [0, 1, -1, 0]}, {"x": "size"}, "row 2 of train in .* -1"),
        ({"digit": [1, 1, 1, 1]}, {"x": "size"}, "label one of row 0 of test .*classes: 2"),
        ({}, {"x": "ids", "y": "ids"}, r"HuggingFace\.y"),
        ({"photo": [PIXELS[0]] * 3 + [PIXELS[0][1:]]}, {"x": "photo"}, "row 3 of train .*4x4 pixels"),
        ({"text": ["", "a", "b", "c"]}, {"x": "text", "tokenizer": Words(mask=True)}, "row 0 of train"),
        ({"text": ["a"] * 4}, {"x": "text", "y": None, "tokenizer": Words()}, r"\(train\).* 8"),
    ],
)
def test_errors_name_the_row(changes, fields, place):
    splits = DatasetDict(train=rows(0, 1, 2, 3, **changes), test=rows(4, 5))
    with pytest.raises(DataError, match=place):
        HuggingFace(dataset=splits, **{"y": "digit"} | fields).load()


def test_columns_of_wrong_types():
    load = lambda **columns: HuggingFace(
        dataset=Dataset.from_dict(columns), x=tuple(columns)[:-1], y="y", test=0.25
    ).load()
    sizes, labels = [i / 2 for i in range(8)], [0, 1] * 4
    with pytest.raises(DataError, match=r"row \d of train in .*\['a', 'b'\]"):
        load(x=sizes, y=[["a", "b"]] * 8)
    with pytest.raises(ConfigError, match="'text'"):
        load(x=sizes, text=["a"] * 8, y=labels)
    with pytest.raises(ConfigError, match="clients"):
        HuggingFace(
            dataset=Dataset.from_dict({"x": sizes, "c": [[1, 2]] * 8}), x="x", y="x", clients="c", test=0.2
        ).load()
    with pytest.warns(UserWarning, match="float32"):
        load(x=[2**24 + i for i in range(8)], y=labels)


def test_invalid_fields(pets, tmp_path):
    def refused(kind, says, **fields):
        with pytest.raises(kind, match=says):
            HuggingFace(**fields).load()

    refused(ConfigError, "hub and folder", hub="a", folder="b", x="x")
    refused(ConfigError, "tokenizer", dataset=pets, x="text")
    refused(ConfigError, "tokenizer", dataset=pets, x="size", tokenizer=Bytes())
    refused(ConfigError, r"HuggingFace\.y", dataset=pets, x="photo")
    refused(ConfigError, r"HuggingFace\.dataset", dataset={"train": [1]}, x="x")
    refused(DataError, "none", folder=tmp_path / "none", x="x")
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "train.parquet").write_text("PAR1")
    refused(DataError, "broken", folder=tmp_path / "broken", x="x")


def test_with_transform(pets):
    def halved(batch):
        pixels = [np.asarray(photo, np.float32).transpose(2, 0, 1) / 510 for photo in batch["photo"]]
        return {"pixels": pixels, "digit": batch["digit"]}

    made = DatasetDict({name: split.with_transform(halved) for name, split in pets.items()})
    data = HuggingFace(dataset=made, x="pixels", y="digit", clients="who").load()
    np.testing.assert_allclose(data.x_train, PIXELS[:4].transpose(0, 3, 1, 2) / 510, atol=1e-7)
    np.testing.assert_allclose(data.x_test, PIXELS[4:].transpose(0, 3, 1, 2) / 510, atol=1e-7)
    assert data.y_train.tolist() == [0, 1, 0, 1]
    assert data.groups.tolist() == [0, 0, 1, 1]
    half = HuggingFace(dataset=made, x="pixels", y="digit", train="train[:50%]", test="train[50%:]").load()
    np.testing.assert_array_equal(half.x_test, data.x_train[2:])
    with pytest.raises(DataError, match="photo"):
        HuggingFace(dataset=made, x="photo", y="digit").load()
    with pytest.raises(DataError, match="rows 0 to 3 of train"):
        HuggingFace(dataset=made, x="pixels", y="digit", test="train").load()


def test_random_transforms_are_refused(pets):
    def noisy(batch):
        return {"pixels": [np.random.rand(3) for _ in batch["photo"]], "digit": batch["digit"]}  # noqa: NPY002

    made = DatasetDict(train=pets["train"], test=pets["test"]).with_transform(noisy)
    with pytest.raises(DataError, match="augment="):
        experiment(HuggingFace(dataset=made, x="pixels", y="digit")).load()


def test_labels_and_clients_that_differ_in_white_space_are_the_same():
    words = {
        "x": [1.0, 2, 3, 4] * 2,
        "y": ["yes", "no", "yes ", "no"] * 2,
        "who": ["ann", " ann", "bob", "bob"] * 2,
    }
    made = DatasetDict(train=Dataset.from_dict(words), test=Dataset.from_dict(words))
    data = HuggingFace(dataset=made, x="x", y="y", clients="who").load()
    assert data.y_train.tolist() == [1, 0, 1, 0] * 2
    assert (data.groups.tolist(), data.owners) == ([0, 0, 1, 1] * 2, ["ann", "bob"])
    words["y"][0] = "Yes"
    with pytest.warns(UserWarning, match="'Yes' and 'yes'"):
        HuggingFace(
            dataset=DatasetDict(train=Dataset.from_dict(words), test=made["test"]), x="x", y="y"
        ).load()
