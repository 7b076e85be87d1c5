"""Small corpora of tokens, and experiments on them."""

import os

import numpy as np

import raysim as rs

V, L = 300, 8


def tokens(count=1000, seed=0, vocabulary=V):
    return np.random.default_rng(seed).integers(0, vocabulary, count)


def windows(*streams):
    cut = np.array([s[at : at + L + 1] for s in streams for at in range(0, len(s) - L, L)])
    return cut[:, :-1], cut[:, 1:]


def raw(path, values, dtype="<u2"):
    values.astype(dtype).tofile(path)
    return path


def with_header(path, values, dtype="<u2", magic=20240520, version=1):
    header = np.zeros(256, "<i4")
    header[:3] = magic, version, len(values)
    path.write_bytes(header.tobytes() + values.astype(dtype).tobytes())
    return path


def corpus(path, **fields):
    return rs.data.Corpus(path, **{"vocabulary": V, "length": L} | fields)


def experiment(data, **fields):
    given = {
        "partition": rs.partitions.IID(3),
        "model": rs.models.Decoder(width=8, depth=1, hidden=8),
        "local": rs.Local(
            rs.optimizers.AdamW(lr=0.01), steps=3, batch_size=4, keep_state=True, clip_norm=1.0
        ),
        "rule": rs.rules.DiLoCo(),
        "rounds": 2,
    }
    return rs.Simulation(data=data, **given | fields)


def has(dataset, train, test):
    found = dataset.x_train[:], dataset.y_train[:], dataset.x_test, dataset.y_test
    for ours, theirs in zip(found, (*train, *test), strict=True):
        assert ours.dtype == np.int64
        np.testing.assert_array_equal(ours, theirs)


def cut(path, by):
    os.truncate(path, path.stat().st_size - by)
    return path
