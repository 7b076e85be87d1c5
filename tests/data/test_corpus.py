"""Corpus: files of tokens as people have them give the windows of a plain reader, and bad ones an error."""

import gzip
import os
import pickle
import tracemalloc
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from raysim._clients.batches import Batches
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.datasets.lazy_permutation import LazyPermutation, permutation_values_at
from raysim._clients.hardware import memory_estimate
from raysim._core.files import path_fields
from raysim.data.tokens import token_files
from tests.coordinator.client_actors import conducted, on
from tests.data.corpora import L, V, corpus, cut, experiment, has, raw, tokens, windows, with_header
from tests.support.experiments import same


def saved(path, values, dtype="<u2"):
    with path.open("wb") as file:
        np.save(file, values.astype(dtype))
    return path


# ---- files -----------------------------------------------------------------------------------------------------------

FORMATS = {
    "nanoGPT": (lambda p, t: raw(p / "a.bin", t), {}),
    "a large vocabulary": (lambda p, t: raw(p / "a.bin", t, "<u4"), {"vocabulary": 128_256}),
    "int32": (lambda p, t: raw(p / "a.bin", t, "<i4"), {"dtype": "int32"}),
    "int64": (lambda p, t: raw(p / "a.bin", t, "<i8"), {"dtype": "int64"}),
    "bytes": (lambda p, t: raw(p / "a.bin", t, "u1"), {"dtype": "uint8", "vocabulary": 256}),
    "two tokens": (lambda p, t: raw(p / "a.bin", t), {"vocabulary": 2}),
    "a memmap called .npy": (lambda p, t: raw(p / "a.npy", t), {}),
    "llm.c": (lambda p, t: with_header(p / "a.bin", t), {}),
    "llm.c for Llama": (
        lambda p, t: with_header(p / "a.bin", t, "<u4", 20240801, 7),
        {"vocabulary": 128_256},
    ),
    "llm.c with wider tokens": (lambda p, t: with_header(p / "a.bin", t, "<u4"), {}),
    "build-nanogpt": (lambda p, t: saved(p / "a.npy", t), {}),
    "big-endian .npy": (lambda p, t: saved(p / "a.npy", t, ">i4"), {}),
    "int64 .npy": (lambda p, t: saved(p / "a.npy", t, "<i8"), {}),
}


@pytest.mark.parametrize("name", FORMATS)
def test_formats_and_the_held_out_end(name, tmp_path):
    write, fields = FORMATS[name]
    stream = tokens(vocabulary=fields.get("vocabulary", V))
    x, y = windows(stream)
    has(corpus(write(tmp_path, stream), **fields).load(), (x[:-12], y[:-12]), (x[-12:], y[-12:]))
    has(corpus(tmp_path, test_tokens=3 * L + 1, **fields).load(), (x[:-3], y[:-3]), (x[-3:], y[-3:]))


@pytest.mark.filterwarnings("ignore:.*held out but not evaluated")  # test.bin is the largest file
def test_folders_patterns_and_lists(tmp_path):
    val, first, short, last = (tokens(count, count) for count in (100, 65, 3, 200))
    paths = [
        with_header(tmp_path / f"fineweb_{name}.bin", stream)
        for name, stream in (("val_0", val), ("train_1", first), ("train_2", short), ("train_3", last))
    ]
    raw(tmp_path / "test.bin", tokens())
    (tmp_path / "meta.pkl").write_bytes(pickle.dumps({}))
    for fields in (
        {"path": tmp_path},
        {"path": tmp_path / "*"},
        {"path": tmp_path / "*_train_*.bin", "test": tmp_path / "*_val_*"},
        {"path": paths, "test": paths[:1]},
    ):
        has(corpus(**fields).load(), windows(first, last), windows(val))
    has(corpus(tmp_path, test=paths[1], test_tokens=2 * L).load(), windows(last), windows(first[:17]))
    has(corpus([paths[3], paths[1]], test=paths[0]).load(), windows(last, first), windows(val))
    assert len(corpus(paths[0]).load().x_train) == 11


def test_a_subfolder_for_validation_is_not_trained_on(tmp_path):
    for seed, name in enumerate(("train", "val")):
        (tmp_path / name).mkdir()
        raw(tmp_path / name / "0.bin", tokens(100, seed))
    dataset = corpus(tmp_path / "**" / "*.bin").load()
    has(dataset, windows(tokens(100, 0)), windows(tokens(100, 1)))
    assert dataset.notes["corpus"] == {"tokens": 96, "test_tokens": 96, "test_files": ["0.bin"]}


def written(path, content):
    path.write_bytes(content)
    return path


BAD = {
    "no file": (lambda p: p, "No file at"),
    "no shards": (lambda p: p.parent, r"no \.bin or \.npy files"),
    "a URL": (lambda p: "s3://bucket/a.bin", "is a URL"),
    "twice": (lambda p: [raw(p, tokens()), p.parent], "twice"),
    "empty": (lambda p: raw(p, tokens(0)), "is empty"),
    "an empty .npy": (lambda p: saved(p, tokens(0)), "is empty"),
    "only a header": (lambda p: with_header(p, tokens(0)), "is empty"),
    "one window": (lambda p: raw(p, tokens(16)), "too few for two windows"),
    "half a token": (lambda p: cut(raw(p, tokens()), 1), "no whole number"),
    "a cut shard": (lambda p: cut(with_header(p, tokens()), 20), "1,000 tokens by its header, but has 990"),
    "a cut header": (lambda p: cut(with_header(p, tokens(0)), 20), "within its header"),
    "a cut .npy": (lambda p: cut(saved(p, tokens()), 20), "1,000 tokens by its header, but has 990"),
    "a cut .npy header": (lambda p: cut(saved(p, tokens(0)), 20), "damaged"),
    "another header": (lambda p: with_header(p, tokens(), magic=20240522), "format 20240522"),
    "floats": (lambda p: saved(p, tokens(), "f4"), "holds float32"),
    "rows": (lambda p: saved(p, tokens().reshape(10, -1)), r"shape \[10, 100\]"),
    "uint32": (lambda p: raw(p, tokens(), "<u4"), "such as uint32"),
    "uint32 of characters": (lambda p: raw(p, tokens(70_001, vocabulary=65), "<u4"), "such as uint32"),
    "int64": (lambda p: raw(p, tokens(), "<i8"), "Corpus.dtype"),
    "bytes": (lambda p: raw(p, tokens(vocabulary=256), "u1"), "Corpus.dtype"),
    "too large": (lambda p: saved(p, np.append(tokens(), V)), "token 300 at position 1,000"),
    "negative": (lambda p: saved(p, np.append(tokens(), -100), "i4"), "token -100"),
    "unfinished": (lambda p: raw(p, np.pad(tokens(), (0, 5000))), "zeros in a row"),
    "text": (lambda p: written(p, "To be, or nöt to be\n".encode() * 20), "holds text"),
    "gzip": (lambda p: written(p, gzip.compress(tokens().tobytes())), "gzip"),
    "torch.save": (lambda p: torch.save(torch.arange(99), p) or p, "torch.save"),
}


@pytest.mark.parametrize("name", BAD)
def test_bad_files(name, tmp_path):
    write, message = BAD[name]
    with pytest.raises(rs.DataError, match=message):
        corpus(write(tmp_path / "a.bin")).load()


def test_fields_that_do_not_fit(tmp_path):
    path = saved(tmp_path / "a.npy", tokens())
    with pytest.raises(rs.DataError, match=r"header of .* says uint16"):
        corpus(path, dtype="int32").load()
    with pytest.raises(rs.DataError, match=r"Corpus\.test has all files"):
        corpus(tmp_path, test=path).load()
    with pytest.raises(rs.DataError, match="not written as uint32"):
        corpus(raw(tmp_path / "a.bin", tokens()), vocabulary=100_000).load()
    with pytest.raises(rs.DataError, match="such as uint32"):
        corpus(raw(path, tokens(vocabulary=128_256), "<u4"), vocabulary=128_256, dtype="uint16").load()
    for fields in ({"path": []}, {"path": path, "test_tokens": L - 1}):
        with pytest.raises(rs.ConfigError, match=r"Corpus\."):
            corpus(**fields)


def test_lists_of_paths_are_beside_the_experiments_file(tmp_path):
    paths = [raw(tmp_path / name, tokens()) for name in ("a.bin", "b.bin")]
    data = path_fields.resolve_paths_in_folder(corpus(["a.bin", "b.bin"]), tmp_path)
    assert data == corpus(paths)
    assert path_fields.paths_in_experiment(data) == list(map(str, paths))
    assert path_fields.with_moved_paths(corpus([tmp_path / "gone" / "a.bin", paths[1]]), data) == data


def test_a_compressed_text(tmp_path):
    text = b"To be, or not to be. " * 20
    plain = rs.data.Text(written(tmp_path / "a.txt", text), L).load()
    packed = written(tmp_path / "a.txt.gz", gzip.compress(text))
    has(rs.data.Text(packed, L).load(), (plain.x_train, plain.y_train), (plain.x_test, plain.y_test))
    with pytest.raises(rs.DataError, match="cannot be read"):
        rs.data.Text(cut(packed, 9), L).load()


# ---- orders ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [1, 2, 15, 16, 17, 1000, 40_001])
def test_a_computed_order_has_every_number_once(size):
    order = np.asarray(LazyPermutation(size, key=size))
    np.testing.assert_array_equal(np.sort(order), np.arange(size))
    np.testing.assert_array_equal(LazyPermutation(size, key=size)[size // 2 :], order[size // 2 :])


@pytest.mark.parametrize("size", [5, 20])
def test_computed_orders_begin_with_every_pair_equally_often(size):
    keys = rs.parts.streams.bits(rs.parts.streams.key(0), 40_000).numpy()
    first, second = permutation_values_at(np.arange(2)[:, None], size, keys)
    counts = np.bincount(first * size + second, minlength=size**2)[~np.eye(size, dtype=bool).ravel()]
    chi_square = ((counts - counts.mean()) ** 2).sum() / counts.mean()
    assert chi_square < len(counts) + 4 * (2 * len(counts)) ** 0.5


def test_workers_get_each_window_once_from_all_over_the_corpus(tmp_path):
    data = corpus(raw(tmp_path / "a.bin", np.arange(8001)), vocabulary=8001)
    dataset, shards = experiment(data).load()
    starts = dataset.x_train[:][:, 0]
    assert sorted(starts) == list(range(0, 7200, L))
    np.testing.assert_array_equal(dataset.y_train[:], dataset.x_train[:] + 1)
    assert shards.sizes_N.tolist() == [300] * 3
    np.testing.assert_allclose(starts.reshape(3, -1).mean(1), 3600, rtol=0.1)
    assert (experiment(data, seed=1).load()[0].x_train[:][:, 0] != starts).mean() > 0.9


# ---- runs ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class AsGiven(rs.parts.Partition):
    shares: tuple[tuple[int, ...], ...]

    def split(self, data, seed):
        return list(map(np.array, self.shares))


@pytest.fixture
def data(tmp_path):
    (tmp_path / "shards").mkdir()
    for seed, name in enumerate(("train_0", "train_1", "val")):
        with_header(tmp_path / "shards" / f"{name}.bin", tokens(300, seed))
    return corpus(tmp_path / "shards")


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"execution": rs.Execution(form="loop")},
        {"execution": rs.Execution(form="stacked")},
        {"local": rs.Local(torch.optim.AdamW, epochs=1, batch_size=9, shuffle=False, keep_state=True)},
        {"evaluation": rs.Evaluation(validation=0.2, test=0.2, metrics=[rs.metrics.Perplexity()])},
        {"partition": rs.partitions.Sizes(3)},
    ],
)
def test_a_corpus_trains_as_its_windows_in_memory(data, fields):
    local = rs.Local(rs.optimizers.SGD(lr=0.5), steps=3, batch_size=5, accumulate=2, shuffle=False)
    sim = experiment(data, **{"local": local} | fields)
    dataset = data.load()
    arrays = rs.data.Arrays(dataset.x_train[:], dataset.y_train[:], dataset.x_test, dataset.y_test, classes=V)
    shares = AsGiven(tuple(tuple(share.tolist()) for share in sim.split(dataset)))
    on_disk, in_memory = sim.run(None), sim.replaced(data=arrays, partition=shares).run(None)
    assert torch.equal(on_disk.x_P, in_memory.x_P)
    assert on_disk.metrics.drop(columns="seconds").equals(in_memory.metrics.drop(columns="seconds"))


def test_an_epoch_has_each_window_once_in_a_new_order(tmp_path):
    sim = experiment(corpus(raw(tmp_path / "a.bin", tokens(1009))), partition=rs.partitions.IID(4))
    dataset, shards = sim.load()
    local, ids = rs.Local(rs.optimizers.SGD(lr=1), epochs=2, batch_size=4), np.array([1, 0])
    assert shards.sizes_N[ids].tolist() == [29, 28]
    both, alone = (
        Batches(local, load_training_set(dataset, shards), ids[a:], torch.tensor([5, 6])[a:]) for a in (0, 1)
    )
    assert torch.equal(both.index_KCB[:14, 1], alone.index_KCB[:, 0])
    first, second = both.index_KCB[:, 0][both.weight_CKB[0] > 0].view(2, 29).tolist()
    assert first != second
    assert sorted(first) == sorted(second) == list(range(28, 57))


def test_batches_are_drawn_from_more_windows_than_memory_could_order(data):
    examples = load_training_set(data.load(), Shards(np.array([0, 10**15])))
    local = rs.Local(rs.optimizers.SGD(lr=1), steps=100, batch_size=10)
    drawn = Batches(local, examples, np.array([0]), torch.tensor([5])).index_KCB
    assert len(drawn.unique()) == 1000
    assert drawn.double().mean() == pytest.approx(5e14, rel=0.1)


def test_perplexity_needs_no_memory_for_all_scores(data, monkeypatch):
    monkeypatch.setattr(memory_estimate, "OUTPUTS", 4 * L * V * 20)
    monkeypatch.setattr(rs.metrics.Perplexity, "measure", None)
    result = experiment(data, evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()])).run(None)
    x, y = map(torch.from_numpy, windows(tokens(300, 2)))
    expected = F.cross_entropy(result.model()(x).mT, y).exp().item()
    assert result.metrics["perplexity"].iloc[-1] == pytest.approx(expected, rel=1e-5)


def vast(folder, shards):
    """A million tokens, under many names."""
    folder.mkdir()
    first = raw(folder / "0.bin", tokens(1_000_000))
    for number in range(1, shards):
        os.link(first, folder / f"{number}.bin")
    return corpus(folder, test_tokens=64)


@pytest.mark.slow
def test_a_run_has_nothing_in_memory_for_each_window(tmp_path):
    sim = experiment(vast(tmp_path / "shards", 80))  # ten million windows
    experiment(corpus(raw(tmp_path / "a.bin", tokens()))).run(tmp_path / "imports")
    tracemalloc.start()
    try:
        sim.run(tmp_path / "run")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 5e6


@pytest.mark.slow
def test_a_whole_corpus_is_no_batch(tmp_path):
    sim = experiment(vast(tmp_path / "shards", 20), local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1))
    with pytest.raises(rs.ConfigError, match="Set batch_size"):
        sim.replaced(data=corpus(sim.data.path, vocabulary=50_000, test_tokens=L)).run(None)


def test_a_token_that_the_sample_misses_ends_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(token_files, "BLOCK", 1)
    stream = tokens(4000)
    stream[1234] = 999
    data = corpus(raw(tmp_path / "a.bin", stream))
    data.load()
    with pytest.raises(RuntimeError, match="token 999 at position 1,234"):
        experiment(data, local=rs.Local(rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=50)).run(None)


def test_files_that_change_while_they_are_in_use(data, tmp_path):
    x, shard = data.load().x_train, tmp_path / "shards" / "train_1.bin"
    before = x[:]
    os.utime(shard, (0, 0))
    np.testing.assert_array_equal(pickle.loads(pickle.dumps(x))[:], before)
    with_header(shard, tokens(300, 9))
    with pytest.raises(rs.DataError, match=r"train_1\.bin .* differs"):
        x[:]
    shard.unlink()
    with pytest.raises(rs.DataError, match="same path"):
        x[:]


@pytest.mark.slow
def test_actors_read_the_files_themselves(ray_session, data):
    sim = experiment(data, evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]))
    assert same(sim.run(None), conducted(sim.replaced(placement=on(1))))


@pytest.mark.slow
def test_a_run_resumes_with_the_same_files_only(data, tmp_path):
    experiment(data, rounds=1).run(tmp_path / "run")
    stream = tokens(300, 1)
    stream[150] += 1
    with_header(tmp_path / "shards" / "train_1.bin", stream)
    with pytest.raises(rs.ConfigError, match="other data"):
        rs.resume(tmp_path / "run", experiment(data))
    with_header(tmp_path / "shards" / "train_1.bin", tokens(300, 1))
    assert torch.equal(rs.resume(tmp_path / "run", experiment(data)).x_P, experiment(data).run(None).x_P)
