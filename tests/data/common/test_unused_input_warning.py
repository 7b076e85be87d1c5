"""The law of every reader: what it used and what it left out add up to the input, and losing much of that warns.

A case writes its input with a part of some size that the reader cannot use. It counts the input as it writes it, and
what was used from the loaded arrays.
"""

import gzip
import json
import re
import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from PIL import Image

import raysim as rs
from raysim._core import torchvision_import
from raysim._core.files.path_fields import is_path_annotation
from raysim._core.plugin import field_types
from raysim._tools import describe
from raysim.data.tokenizers import Bytes
from tests.data.common.rows_with_unused_inputs import rows
from tests.data.image_files import pixels, write_cifar, write_idx


def examples(data):
    return len(data.x_train) + len(data.x_test)


def in_windows(streams, width=1):
    """Count the tokens in windows, and the last target of each stream."""
    return lambda data: width * (data.x_train.size + data.x_test.size + streams)


class Case(NamedTuple):
    data: object
    unit: str
    total: int
    used: Callable = examples
    advice: str = ""  # words of the warning; none if the part is left out on request
    followed: Callable | None = None  # does as advised; returns the fields to change, if any


CASES = {}


def case(*readers):
    def register(write):
        CASES.update({f"{reader}-{write.__name__}": (reader, write) for reader in readers})

    return register


def renamed(files, name):
    for file in list(files):
        file.rename(name(file))


@case("Table")
def missing_values(kind, folder, lost):
    pd.concat([rows(20), rows(lost).assign(b=np.nan)]).to_csv(folder / "t.csv", index=False)
    data = kind(folder / "t.csv", "y", missing="drop")
    return Case(data, "rows", 20 + lost, examples, "Table.missing='mean'", lambda: {"missing": "mean"})


@case("Table")
def missing_keys(kind, folder, lost):
    records = rows(20).to_dict("records") + rows(lost)[["a", "y"]].to_dict("records")
    (folder / "t.jsonl").write_text("\n".join(map(json.dumps, records)))
    data = kind(folder / "t.jsonl", "y", missing="drop")
    return Case(data, "rows", 20 + lost, examples, "Table.features", lambda: {"features": ("a",)})


@case("Table")
def small_clients(kind, folder, lost):
    rows(20 + lost).assign(who=[*"xz" * 10, *"abcdefghij"[:lost]]).to_parquet(folder / "t.parquet")
    data = kind(folder / "t.parquet", "y", "who", min_rows=5)
    return Case(data, "rows", 20 + lost, examples, "Lower Table.min_rows", lambda: {"min_rows": 1})


@case("Table")
def parts_without_ending(kind, folder, lost):
    (folder / "_SUCCESS").touch()
    for i in range(12 + lost):
        rows(2).to_parquet(folder / (f"{i}.parquet" if i < 12 else f"{i}_0"))
    follow = lambda: renamed(folder.glob("*_0"), lambda file: f"{file}.parquet")
    return Case(kind(folder, "y"), "files", 13 + lost, lambda d: examples(d) / 2, "that ending", follow)


LINE = "So shaken as we are and wan with care\n"
PLAY = f"\nANN:\n{LINE * 5}\nBOB:\n{LINE * 5}" * 2


@case("Text")
def preface(kind, folder, lost):
    total = (folder / "t.txt").write_text(LINE * lost + PLAY)
    data = kind(folder / "t.txt", 8)
    return Case(data, "characters", total, in_windows(2), "Text.speakers=false", lambda: {"speakers": False})


@case("Text")
def short_speakers(kind, folder, lost):
    (folder / "t.txt").write_text(PLAY + "".join(f"\nLORD {i}:\nAy my lord\n" for i in range(lost)))
    total = 20 * len(LINE) + 11 * lost + (2 + lost)  # a token ends each speaker's text
    data = kind(folder / "t.txt", 8, tokenizer=Bytes())
    return Case(data, "tokens", total, in_windows(2), "Text.speakers=false", lambda: {"speakers": False})


@case("Text")
def last_window(kind, folder, lost):
    total = (folder / "t.txt").write_text(LINE[: 25 + lost])
    data = kind(folder / "t.txt", 12)
    return Case(data, "characters", total, in_windows(1), "Lower Text.length", lambda: {"length": 2})


def shards(folder, counts):
    """Write files of tokens; return the bytes of all files in the folder."""
    for name, count in counts.items():
        (folder / name).parent.mkdir(exist_ok=True)
        np.save(folder / name, np.arange(count, dtype=np.uint16) % 50)
    (folder / "input.txt").write_text(PLAY)
    return sum(len(file.read_bytes()) for file in folder.rglob("*.*"))


@case("Corpus")
def short_shards(kind, folder, lost):
    total = shards(folder, {"a.npy": 200} | {f"{i}.npy": 7 for i in range(lost)})
    data = kind(folder, 50, 8)
    return Case(data, "bytes", total, in_windows(1, 2), "Lower Corpus.length", lambda: {"length": 3})


@case("Corpus")
def subfolder(kind, folder, lost):
    total = shards(folder, {"a.npy": 2000, "val.npy": 500, "more/b.npy": 100 * lost})
    data = kind(folder, 50, 8, test_tokens=80)
    follow = lambda: {"path": (folder, folder / "more/b.npy")}
    return Case(data, "bytes", total, in_windows(2, 2), "b.npy in Corpus.path", follow)


@case("Corpus")
def named_as_held_out(kind, folder, lost):
    total = shards(folder, {"news.npy": 1000, "dev_tools.npy": 100 * lost})
    follow = lambda: renamed(folder.glob("dev*"), lambda file: folder / "tools.npy")
    return Case(kind(folder, 50, 8, test_tokens=16), "bytes", total, in_windows(2, 2), "their names", follow)


@case("ImageFolder")
def images_without_ending(kind, folder, lost):
    for i in range(20 + lost):
        place = folder / ("test" if i < 4 else "train") / "ab"[i % 2]
        place.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels(i, 4, 4)).save(place / (f"{i}.png" if i < 20 else f"scan{i}"), "PNG")
        (place / f"{i}.xml").touch()
    follow = lambda: renamed(folder.rglob("scan*"), lambda file: f"{file}.png")
    return Case(kind(folder), "files", 2 * (20 + lost), examples, "as .png", follow)


def splits(folder, **sizes):
    datasets = pytest.importorskip("datasets")
    parts = {name: datasets.Dataset.from_pandas(rows(n)) for name, n in sizes.items()}
    datasets.DatasetDict(parts).save_to_disk(str(folder))
    return sum(sizes.values())


@case("HuggingFace")
def extra_split(kind, folder, lost):
    total = splits(folder, train=20, test=4, validation=9, extra=lost)
    data = kind(folder=folder, x="a", y="y")
    return Case(data, "rows", total, examples, "train=train+extra", lambda: {"train": "train+extra"})


@case("HuggingFace")
def named_training_rows(kind, folder, lost):
    total = splits(folder, train=20, test=9, extra=lost)
    return Case(kind(folder=folder, x="a", y="y", train="train[:]", test="test[2:5]"), "rows", total)


@case("HuggingFace")
def files_in_no_split(kind, folder, lost):
    pytest.importorskip("datasets")
    for name in ["test", *(f"train-{i}" for i in range(10)), *(f"more{i}" for i in range(lost))]:
        rows(2).to_parquet(folder / f"{name}.parquet")
    follow = lambda: renamed(folder.glob("more*"), lambda file: folder / f"train-{file.name}")
    data = kind(folder=folder, x="a", y="y")
    return Case(data, "files", 11 + lost, lambda d: examples(d) / 2, "as the training files", follow)


def leaf_file(file, users):
    file.parent.mkdir(exist_ok=True)
    own = {"x": [[0.5], [1.5]], "y": [0, 1]}
    content = json.dumps({"users": users, "user_data": dict.fromkeys(users, own)}).encode()
    file.write_bytes(gzip.compress(content) if file.suffix == ".gz" else content)


@case("Leaf")
def packed_json(kind, folder, lost):
    leaf_file(folder / "test/0.json", ["0"])
    for i in range(10 + lost):
        leaf_file(folder / "train" / (f"{i}.json" if i < 10 else f"{i}.json.gz"), [str(i)])

    def follow():
        for file in folder.glob("train/*.gz"):
            file.with_suffix("").write_bytes(gzip.decompress(file.read_bytes()))

    return Case(kind("synthetic", folder), "files", 11 + lost, lambda d: examples(d) / 2, "Unpack", follow)


@case("Leaf")
def first_users(kind, folder, lost):
    for part in ("train", "test"):
        leaf_file(folder / part / "all.json", [str(i) for i in range(3 + lost)])
    return Case(kind("synthetic", folder, 3), "clients", 2 * (3 + lost), lambda d: examples(d) / 2)


def snippets(folder, texts):
    for part in ("train", "test"):
        with pytest.importorskip("h5py").File(folder / f"s_{part}.h5", "w") as file:
            for i, text in enumerate(texts):
                file[f"examples/{i}/snippets"] = [text.encode()]


@case("TFF")
def short_clients(kind, folder, lost):
    texts = [LINE * 5, *["as we "] * lost]
    snippets(folder, texts)
    total = 2 * sum(len(text) + 1 for text in texts)
    return Case(kind(folder, length=8), "tokens", total, in_windows(2), "below 8", lambda: {"length": 3})


@case("TFF")
def first_clients(kind, folder, lost):
    snippets(folder, [LINE] * (3 + lost))
    return Case(kind(folder, 3, length=len(LINE)), "clients", 2 * (3 + lost))


X = pixels("x", 20, 50).astype(np.float32)
ARRAYS = {"x_train": X, "y_train": np.arange(20) % 2, "x_test": X[:4], "y_test": np.arange(4) % 2}


@case("Npz")
def other_arrays(kind, folder, lost):
    size = lambda arrays: sum(128 + array.nbytes for array in arrays)  # with the header of .npy
    arrays = ARRAYS | {"x_val": X, "x_more": X[:lost]}
    np.savez_compressed(folder / "a.npz", **arrays)
    joined = {"x_train": np.concatenate([X, X[:lost]]), "y_train": np.arange(20 + lost) % 2}
    follow = lambda: np.savez(folder / "a.npz", **ARRAYS | joined)
    used = lambda data: size(getattr(data, name) for name in ARRAYS)
    return Case(kind(folder / "a.npz"), "bytes", size(arrays.values()), used, "Join", follow)


@case("OnDisk")
def all_rows(kind, folder, lost):
    for name, array in ARRAYS.items():
        np.save(folder / name, array)
    return Case(kind(*(folder / f"{name}.npy" for name in ARRAYS)), "rows", 24)


@case("MNIST", "FashionMNIST")
def all_images(kind, folder, lost):
    write_idx(folder / kind.__name__ / "raw", 20, lost)
    return Case(kind(folder), "images", 20 + lost)


PATCH = pytest.MonkeyPatch()


@case("CIFAR10", "CIFAR100")
def all_batches(kind, folder, lost):
    write_cifar(folder, getattr(torchvision_import.datasets(), kind.__name__), PATCH, lost)
    return Case(kind(folder), "images", lost * (6 if kind is rs.data.CIFAR10 else 2))


def test_every_reader_of_files_has_a_case():
    sources = describe.catalogue()["data"]
    readers = {
        name for name, cls in sources.items() if any(map(is_path_annotation, field_types(cls).values()))
    }
    assert readers == {reader for reader, _ in CASES.values()}


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 10], ids=["a little", "much"])
@pytest.mark.parametrize("name", CASES)
def test_used_and_left_out_add_up_and_the_advice_works(name, lost, tmp_path, request):
    request.addfinalizer(PATCH.undo)
    reader, write = CASES[name]
    made = write(getattr(rs.data, reader), tmp_path, lost)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        data = made.data.load()
    note = json.loads(json.dumps(data.notes["usage"]))[made.unit]
    assert note["used"] == made.used(data)
    assert note["used"] + sum(note["left out"].values()) == made.total
    assert all(amount > 0 for amount in note["left out"].values())
    if lost == 1 or not made.advice:
        assert not caught
        return
    [warning] = caught
    assert re.search(f"{made.unit} are left out.*{re.escape(made.advice)}", str(warning.message))
    mended = replace(made.data, **made.followed() or {}).load()  # a warning would be an error
    assert examples(mended) > examples(data)
