"""Cases of the law of advice: arrays, tokens, images, and the data sets of other libraries."""

import re
import struct
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import torch
import yaml
from numpy.lib import recfunctions
from PIL import Image
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.hardware import memory_estimate
from raysim._core import torchvision_import
from raysim.data import TFF, Arrays, Corpus, HuggingFace, Leaf, Loaders, Text, TorchDataset
from raysim.data.tokenizers import Bytes
from tests.data.downloaded_files import downloaded
from tests.system.advice.cases import advised, experiment, follows, said, same, settings, with_test_set
from tests.system.advice.of_tables import more, new_says
from tests.tools.new_experiment.data_folders import BACKENDS, PROSE, ROWS, new, write_leaf

X = np.random.default_rng(0).normal(size=(20, 3)).astype(np.float32)
Y = np.arange(20) % 2
PLAIN = Arrays(X, Y, X, Y)
PAIRS = TensorDataset(torch.tensor(X), torch.tensor(Y))
TOKENS = np.random.default_rng(0).integers(1, 50_000, 9001)


@follows("or set Arrays.classes")
def _():
    y = Y * 5000
    fields = settings(said(lambda: Arrays(X, y, X, y).load()))[-1]
    np.testing.assert_array_equal(Arrays(X, y, X, y, **fields).load().y_train, y)


@follows("Use structured_to_unstructured")
def _():
    records = recfunctions.unstructured_to_structured(X)
    said(lambda: Arrays(records, Y, records, Y).load())
    same(Arrays(recfunctions.structured_to_unstructured(records, dtype=np.float32), Y, X, Y), PLAIN)


@follows("must name its inputs")
def _():
    names = re.findall(r"'(\w+)': \.\.\.", said(lambda: Arrays({0: X}, Y, {0: X}, Y).load()))
    x = dict.fromkeys(names, X)
    assert {each.name for each in Arrays(x, Y, x, Y).load().inputs} == set(names)


@follows("Write one with np.savez")
def _():
    arrays = lambda message: {
        name: X if name[0] == "x" else Y for name in re.findall(r"(\w+)=\.\.\.", message)
    }
    np.savez("a.npz", **arrays(said(rs.data.Npz("a.npz"))))
    same(rs.data.Npz("a.npz"), PLAIN)
    np.savez("b.npz", **arrays(said(with_test_set(PLAIN, path="b.npz"))))
    np.testing.assert_array_equal(more(with_test_set(PLAIN, path="b.npz")), X)


@follows("To give the owner of each example")
def _():
    said(lambda: experiment(PLAIN, partition=rs.partitions.Explicit(Y.tolist())).load())
    assert experiment(replace(PLAIN, groups=Y), partition=rs.partitions.ByGroup()).load()[1].number == 2


@follows("set overlap=True")
def _():
    said(lambda: rs.partitions.Explicit([[0, 1], [1, 2]]))
    partition = rs.partitions.Explicit([[0, 1], [1, 2]], overlap=True)
    assert experiment(PLAIN, partition=partition).load()[1].sizes_N.tolist() == [2, 2]


@follows("Set targets=")
def _():
    data = advised(rs.data.UnitSphere(Arrays(X, X, X, X)))
    np.testing.assert_array_equal(data.load().y_train, X)


@follows("does not work with the random crops")
def _():
    x = np.random.default_rng(0).integers(0, 256, (20, 1, 8, 8), np.uint8)
    data = Arrays(x, Y, x, Y, augment=[rs.data.augmentations.RandomCrop()])
    fields = {re.search(r"Leave Arrays.(\w+) out", said(rs.data.UnitSphere(data)))[1]: ()}
    same(rs.data.UnitSphere(replace(data, **fields)), rs.data.UnitSphere(Arrays(x, Y, x, Y)))


@follows("or use data.Arrays", "read them into data.Arrays")
def _():
    for kind in (np.float32, np.uint16):
        x = np.arange(20 * 16).reshape(20, 1, 4, 4).astype(kind)
        for i, image in enumerate(x):
            Path(f"images/{Y[i]}").mkdir(parents=True, exist_ok=True)
            Image.fromarray(image[0]).save(f"images/{Y[i]}/{i}.tif")
        message = said(rs.data.ImageFolder("images", train=".", test=0.2))
        x = x.astype(np.float32) if "as floats" in message else x
        loaded = Arrays(x, Y, x, Y).load().x_train
        assert (loaded.dtype, len(np.unique(loaded))) == (np.float32, x.size)


@follows("if there is only one set of classes")
def _():
    for i, y in enumerate(Y):
        Path(f"images/{y}").mkdir(parents=True, exist_ok=True)
        Image.new("L", (4, 4), 200 * int(y)).save(f"images/{y}/{i}.png")
    train, test = re.search(r"train: (\S+) and test: (\S+),", said(rs.data.ImageFolder("images"))).groups()
    loaded = rs.data.ImageFolder("images", train=train, test=float(test)).load()
    assert (len(loaded.y_train), len(loaded.y_test)) == (16, 4)
    np.testing.assert_array_equal(loaded.x_train[:, 0, 0, 0] > 0, loaded.y_train)


@follows("Set channels: 3", "to resize all images", "if that is intended, set classes")
def _():
    for name, mode, size in (
        ("train/a", "L", 4),
        ("train/b", "RGB", 4),
        ("test/a", "L", 6),
        ("test/c", "L", 4),
    ):
        Path("images", name).mkdir(parents=True)
        Image.new(mode, (size, size), "red").save(f"images/{name}/0.png")
    data = rs.data.ImageFolder("images")
    for _ in range(3):
        data = advised(data, 0)
    assert data.load().x_test.shape == (2, 3, 4, 4)
    assert data.load().y_test.tolist() == [0, 2]


@follows("look like one-hot labels")
def _():
    y = np.eye(2, dtype=np.float32)[Y]
    said(lambda: Arrays(X, y, X, y).load())
    same(Arrays(*[X, np.asarray(y).argmax(1)] * 2), PLAIN)


# ---- PyTorch ---------------------------------------------------------------------------------------------------------


@follows("TorchDataset(train, test)", "Give training and test data apart")
def _():
    said(lambda: experiment((PAIRS, PAIRS)))
    said(lambda: TorchDataset({"train": PAIRS, "test": PAIRS}).load())
    said(lambda: TorchDataset(lambda client: (PAIRS, PAIRS), clients=2).load())
    same(TorchDataset(PAIRS, PAIRS), PLAIN)


@follows("leave TorchDataset.clients out")
def _():
    said(lambda: TorchDataset([PAIRS] * 3, clients=Y).load())
    assert set(TorchDataset([PAIRS] * 3).load().groups) == {0, 1, 2}


def with_function(data, **fields):
    local = rs.Local(train=lambda model, loader: None)
    return rs.Simulation(data=data, model=torch.nn.Linear(1, 1), local=local, **fields)


@follows("has no length", "leave Loaders.clients out")
def _():
    streams = Loaders(lambda client: iter(PAIRS), clients=2)
    assert list(advised(streams).load().groups) == [0, 1]
    assert set(advised(Loaders([PAIRS] * 3, clients=2), clients=None).load().groups) == {0, 1, 2}


@follows("cannot be divided by a partition", "Loaders.test must be one loader")
def _():
    loaders = [DataLoader(PAIRS, sampler=range(size)) for size in (4, 6)]
    said(with_function(Loaders(loaders), evaluation=rs.Evaluation(test=0.5)))
    said(lambda: Loaders(loaders, loaders))
    _, shards = with_function(Loaders(loaders, client_tests=loaders)).load()
    assert [list(held.sizes_N) for held in shards.held.values()] == [[4, 6]]


@follows("Give the numbers as Loaders.sizes, or sizes=1")
def _():
    unclear = [{"a": torch.ones(size, 2), "b": torch.ones(size + 1)} for size in (4, 6)]
    said(with_function(Loaders(unclear)))
    for sizes, right in (([4, 6], [4, 6]), (1, [1, 1])):
        assert list(with_function(Loaders(unclear, sizes=sizes)).load()[1].sizes_N) == right


@follows("Set Loaders.labels")
def _():
    unlabelled = TensorDataset(torch.tensor(X))
    partition = rs.partitions.Dirichlet(clients=2, alpha=10.0, min_examples=1)
    said(with_function(Loaders(unlabelled), partition=partition))
    dataset, _ = with_function(Loaders(unlabelled, labels=Y), partition=partition).load()
    np.testing.assert_array_equal(dataset.y_train, experiment(PLAIN, partition=partition).load()[0].y_train)


@follows("Name that of the target", "Name those of the inputs")
def _():
    items = [{"row": i, "a": X[i], "b": Y[i]} for i in range(len(X))]
    said(TorchDataset(items, items))
    said(TorchDataset(items, items, y="b"))
    same(TorchDataset(items, items, x="a", y="b"), PLAIN)


def of_client(client):
    return TensorDataset(torch.tensor(X), torch.tensor(Y + (client == 57)))


@follows("For a function from a client's id", "and set TorchDataset.classes")
def _():
    data = TorchDataset(of_client, PAIRS, **settings(said(lambda: experiment(of_client)))[-1], sizes=len(X))
    said(lambda: data.load().y_train[:])
    assert np.bincount(replace(data, classes=3).load().y_train[:]).tolist() == [990, 1000, 10]


@follows("or give the next tokens as labels")
def _():
    rows = TOKENS[:60].reshape(10, 6) % 9
    model = rs.models.CharGRU(hidden=4)
    items = [{"input_ids": row, "labels": row} for row in rows]
    said(lambda: experiment(TorchDataset(items, items), model=model).run(None))
    items = [{"input_ids": row[:-1], "labels": row[1:]} for row in rows]
    np.testing.assert_array_equal(
        experiment(TorchDataset(items, items), model=model).load()[0].y_test, rows[:, 1:]
    )


class Noisy(TensorDataset):
    def __getitem__(self, i):
        return torch.rand(3, 8, 8), Y[i]


def on_pairs(model, loader):
    for x, y in loader:
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


@follows("Train on the items themselves", "or set items=None")
def _():
    local = rs.Local(train=on_pairs)
    images = TensorDataset(torch.linspace(0, 1, 20 * 192).view(20, 3, 8, 8), torch.tensor(Y))
    noisy = TorchDataset(Noisy(torch.tensor(Y)), images)
    said(lambda: experiment(noisy).run(None))
    assert np.isfinite(experiment(noisy, local=local).run(None).metrics.accuracy.iloc[-1])
    cropped = replace(TorchDataset(images).load(), augment=rs.data.augment.crop_and_flip)
    assert experiment(lambda: cropped).load()[0].augment
    items = [{"x": x, "y": y} for x, y in PAIRS]
    doubled = replace(TorchDataset(items, items).load(), x_train=2 * X)
    said(lambda: experiment(lambda: doubled, local=local).run(None))
    runs = [
        experiment(data, local=local).run(None)
        for data in (lambda: replace(doubled, items=None), Arrays(2 * X, Y, X, Y))
    ]
    torch.testing.assert_close(*(run.model().state_dict() for run in runs))


@follows("Set normalize=False in both")
def _():
    x = np.random.default_rng(0).integers(0, 256, (20, 1, 4, 4), np.uint8)
    sphere = lambda train, **fields: rs.data.UnitSphere(Arrays(train, Y, x, Y, **fields), "labels")
    (fields,) = settings(said(with_test_set(sphere(x), data=sphere(x // 2))))
    data = sphere(x, **fields)
    np.testing.assert_array_equal(
        more(with_test_set(data, data=sphere(x // 2, **fields))), data.load().x_test
    )


# ---- tokens ----------------------------------------------------------------------------------------------------------


def holds(corpus, tokens):
    """Require that the corpus's test windows are the last whole ones of these tokens."""
    tested = corpus.load().x_test.ravel()
    end = (len(tokens) - 1) // corpus.length * corpus.length
    np.testing.assert_array_equal(tested, tokens[end - len(tested) : end])


@follows("Choose a smaller Corpus.length", "Set Corpus.vocabulary", "seem to have more bytes")
def _():
    TOKENS.astype(np.uint16).tofile("a.bin")
    holds(advised(Corpus("a.bin", 50_000, 10_000), length=10), TOKENS)
    holds(advised(Corpus("a.bin", 256, 10), vocabulary=50_000), TOKENS)
    for kind in (np.uint32, np.int64):
        TOKENS.astype(kind).tofile("b.bin")
        data = Corpus("b.bin", 50_000, 10)
        while data.dtype != kind.__name__:
            data = replace(data, dtype=re.search(r"such as (\w+)", said(data))[1])
        holds(data, TOKENS)


@follows("Lower Corpus.test_tokens")
def _():
    TOKENS.astype(np.uint16).tofile("a.bin")
    with mock.patch.object(memory_estimate, "physical", return_value=1000):
        holds(advised(Corpus("a.bin", 50_000, 10), test_tokens=20), TOKENS)


@follows("Lower Corpus.length", "else set Corpus.test", "List files such as")
def _():
    Path("all").mkdir()
    TOKENS.astype(np.uint16).tofile("all/a.bin")
    holds(advised(Corpus("all", 50_000, 3500), length=10), TOKENS)
    TOKENS[::-1].astype(np.uint16).tofile("all/dev.bin")
    data = Corpus("all", 50_000, 10, test_tokens=10)
    assert len(advised(data, test="all/dev.bin").load().x_train) == 900
    Path("all/dev.bin").rename("all/b.bin")
    assert len(data.load().x_train) == 1799
    Path("all/more").mkdir()
    Path("all/b.bin").rename("all/more/b.bin")
    missed = re.search(r"such as (\S+)", said(data))[1]
    assert len(replace(data, path=("all", missed)).load().x_train) == 1799


@follows(
    "is an index of Megatron's", "seems to hold tokens", "for tokens, use Corpus", "holds tokens, use Corpus"
)
def _():
    tokens = np.tile(TOKENS % 100 + 300, 9)
    tokens.astype(np.uint16).tofile("a.bin")
    # Version, type, sequences and documents; the size and offset of the sequence; the ends of the document.
    Path("a.idx").write_bytes(b"MMIDIDX\0\0" + struct.pack("<QBQQiqqq", 1, 8, 1, 2, len(tokens), 0, 0, 1))
    holds(Corpus(re.search(r"path=(.*)\.", said(Corpus("a.idx", 500, 10)))[1], 500, 10), tokens)
    fields = yaml.safe_load(re.search(r"\{.*\}", new_says("a"))[0])
    holds(getattr(rs.data, fields.pop("name"))(**fields), tokens)
    (TOKENS % 50 + 300).astype(np.uint16).tofile("b")
    said(Text("b"))
    (TOKENS % 50).astype(np.uint16).tofile("c")  # begins like UTF-16
    said(Text("c"))
    holds(Corpus("c", 500, 10), TOKENS % 50)
    holds(Corpus("b", 500, 10), TOKENS % 50 + 300)


@follows("have cut the file yourself")
def _():
    TOKENS.astype(np.int32).tofile("a.bin")
    Path("a.idx").write_bytes(b"MMIDIDX\0\0" + struct.pack("<QBQQiqqq", 1, 4, 1, 2, 2 * len(TOKENS), 0, 0, 1))
    data = advised(Corpus("a.bin", 50_000, 10))
    Path("a.idx").unlink()
    holds(data, TOKENS)


@follows("To predict a column, use Table", "write its texts alone")
def _():
    for name in ("a.csv", "numpy.txt", "records.txt", "nested.jsonl", "weka.txt", "a1a"):
        BACKENDS[name][0](ROWS, name)
        said(Text(name, length=5))
        y = "column 4" if name in ("a.csv", "numpy.txt") else "label"
        same(rs.data.Table(name, y, target="classes"), rs.data.Table(ROWS, "label"))


@follows("Set Text.speakers=false", "leave Text.speakers out", "Lower Text.length")
def _():
    def reads_all(data):
        loaded = data.load()
        assert loaded.x_train.size + loaded.x_test.size >= len(Path("a.txt").read_text()) - data.length

    Path("a.txt").write_text(PROSE)
    reads_all(advised(Text("a.txt", speakers=True), speakers=None))
    reads_all(advised(Text("a.txt", length=len(PROSE) * 2 // 5), length=10))
    Path("a.txt").write_text(f"{PROSE}\nANN:\n{PROSE}\nBOB:\n{PROSE}")
    reads_all(advised(Text("a.txt", speakers=True)))


@follows("holds text, not tokens")
def _():
    Path("a.bin").write_text(PROSE * 4)
    message = said(Corpus("a.bin", 65_000, 10))
    dtype, vocabulary = settings(message)
    holds(Corpus("a.bin", length=10, **dtype, **vocabulary), [*PROSE.encode() * 4])
    assert getattr(rs.data, re.search(r"Use (\w+)", message)[1])("a.bin").load().outputs == len(set(PROSE))


@follows("a corpus is integers along one axis")
def _():
    rows = TOKENS[:200].reshape(20, 10)
    np.save("a.npy", rows)
    np.save("y.npy", Y)
    said(Corpus("a.npy", 50_000, 10))
    same(rs.data.OnDisk("a.npy", "y.npy", "a.npy", "y.npy"), Arrays(rows, Y, rows, Y))
    np.save("b.npy", rows.reshape(-1))
    holds(Corpus("b.npy", 50_000, 10), rows.ravel())


# ---- LEAF, TensorFlow Federated and Hugging Face ---------------------------------------------------------------------


@follows("is a file of LEAF", "set Leaf.folder", "which reads any numbers", "Set Leaf.dataset")
def _():
    write_leaf("leaf/data", [2.5] * 784, [0, 1])
    right = Arrays(*[np.full((4, 784), 2.5), Y[:4]] * 2)
    new_says("leaf/data/train/a.json")
    same(new("leaf/data").data, right)
    same(advised(advised(Leaf("femnist", "leaf"), folder="leaf/data")), right)
    same(advised(Leaf("shakespeare", "leaf/data"), dataset="synthetic"), right)


@follows("set TFF.folder to one of them", "Set TFF.x")
def _():
    from tests.data.tff_files import write

    for name in ("a_train", "a_test", "b_train"):
        write(f"{name}.h5", {"ann": {"p": X, "q": Y}})
    same(advised(advised(TFF("."), folder="a_train.h5"), x="p", y="q"), PLAIN)


def splits(**columns):
    import datasets

    rows = datasets.Dataset.from_dict(columns)
    return datasets.DatasetDict(train=rows, test=rows)


@follows("Set HuggingFace.folder to read that", "Set HuggingFace.train and test", "Set HuggingFace.clients")
def _():
    splits(a=X, b=Y, who=["p", "q"] * 10).save_to_disk("rows")
    said(HuggingFace(hub="rows", x="a", y="b"))
    data = HuggingFace(folder="rows", x="a", y="b")
    same(data, PLAIN)
    assert len(advised(replace(data, test="dev")).load().x_test) == len(X) / 5
    said(lambda: data.by_owner("b"))
    assert replace(data, clients="who").by_owner("b") == {"p": "0", "q": "1"}


@follows("to train on them, or train[:]")
def _():
    rows = splits(a=X, b=Y)
    rows["extra"] = rows["train"]
    data = HuggingFace(dataset=rows, x="a", y="b")
    both, one = re.search(r"train=(\S+) to train on them, or (\S+)", said(data)).groups()
    same(replace(data, train=both), Arrays(np.tile(X, (2, 1)), np.tile(Y, 2), X, Y))
    same(replace(data, train=one), PLAIN)


@follows("Leave HuggingFace.y out")
def _():
    rows = TOKENS[:60].reshape(10, 6) % 9
    data = advised(HuggingFace(dataset=splits(a=rows, b=rows), x="a", y="b"), y=None)
    same(data, Arrays(*[rows[:, :-1], rows[:, 1:]] * 2))


@follows("but no input of numbers")
def _():
    rows = splits(text=["bad", "fine"] * 10, label=Y)
    said(TorchDataset([*rows["train"]]))
    np.testing.assert_array_equal(
        HuggingFace(dataset=rows, x="text", y="label", tokenizer=Bytes()).load().y_train, Y
    )


@follows("Set download: false")
def _():
    data = rs.data.MNIST(downloaded(Path.cwd()), download=True)
    with mock.patch.object(
        torchvision_import.datasets().MNIST, "download", side_effect=RuntimeError("no network")
    ):
        same(advised(data), rs.data.MNIST("clean"))
