"""Arrays and Npz: how arrays become a data set, and errors for wrong ones."""

import numpy as np
import pytest
import torch

from raysim._core import streams
from raysim._core.interfaces import DataError
from raysim._core.losses import CrossEntropy, SquaredError
from raysim._core.plugin import ConfigError
from raysim.data import Arrays, Npz

LABELS = np.array([0, 2, 1, 2])


def floats(*shape):
    return streams.normal(streams.key(3, "floats"), *shape).numpy()


GIVEN = {"x_train": floats(4, 5), "y_train": LABELS, "x_test": floats(2, 5), "y_test": LABELS[:2]}


def arrays(**fields):
    return Arrays(**GIVEN | fields)


def test_integer_targets_are_labels():
    data = arrays(x_train=floats(4, 5).astype(np.float64)).load()
    assert data.x_train.dtype == np.float32
    assert data.y_train.dtype == np.int64
    assert data.loss == CrossEntropy()
    assert data.outputs == 3
    assert arrays(classes=7).load().outputs == 7
    np.testing.assert_array_equal(data.x_train, floats(4, 5))


def test_float_targets_are_regressed_on():
    data = arrays(y_train=LABELS * 0.5, y_test=LABELS[:2] * 0.5).load()
    assert data.y_train.shape == (4, 1)
    assert data.y_train.dtype == np.float32
    assert data.loss == SquaredError()
    assert data.outputs == 1
    assert arrays(y_train=floats(4, 3), y_test=floats(2, 3)).load().outputs == 3


def test_bytes_are_images():
    image = streams.integers(streams.key(0), 256, 4, 6, 7, 3).numpy().astype(np.uint8)
    data = arrays(x_train=image, x_test=image[:2]).load()
    assert data.x_train.shape == (4, 3, 6, 7)
    np.testing.assert_allclose(data.x_train.mean((0, 2, 3)), 0, atol=1e-6)
    plain = arrays(x_train=image, x_test=image[:2], normalize=False).load()
    np.testing.assert_allclose(plain.x_test, np.moveaxis(image[:2], 3, 1) / 255, atol=1e-7)
    regression = arrays(x_train=image, x_test=image[:2], y_train=floats(4, 2), y_test=floats(2, 2)).load()
    assert regression.x_train.dtype == np.float32


@pytest.mark.parametrize("dtype", [np.int64, np.int32, np.uint8])
def test_integers_of_one_shape_are_tokens(dtype):
    tokens = streams.integers(streams.key(0), 30, 4, 9).numpy().astype(dtype)
    tokens[0, 0] = 40
    data = Arrays(tokens[:, :-1], tokens[:, 1:], tokens[:2, :-1], tokens[:2, 1:]).load()
    assert data.x_train.dtype == data.y_train.dtype == np.int64
    assert data.outputs == 41


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"x_train": [torch.ones(5)] * 4}, "x_train .* got tuple"),
        ({"x_train": np.full((4, 5), "a")}, "x_train"),
        ({"x_train": np.array([[1.0, np.nan]] * 4)}, "x_train has 4 values"),
        ({"x_test": floats(2, 6)}, r"x_train and x_test .*\(5,\) and \(6,\)"),
        ({"x_test": np.zeros((2, 5), np.uint8)}, "x_train and x_test .*float32 and uint8"),
        ({"x_train": floats(4)}, r"x_train .*\(4,\)"),
        ({"x_train": np.float32(1)}, r"x_train .*\(\)"),
        ({"x_test": floats(0, 5), "y_test": LABELS[:0]}, "x_test"),
        ({"y_train": LABELS[:3]}, "y_train"),
        ({"y_test": LABELS[:2] * 0.5}, "y_train and y_test .*int64 and float64"),
        ({"y_train": LABELS[:, None], "y_test": LABELS[:2, None]}, "y_train .*next tokens"),
        ({"y_train": LABELS - 1}, "got -1"),
        ({"classes": 2}, r"Arrays\.classes"),
        ({"classes": 0}, r"Arrays\.classes"),
        ({"loss": SquaredError()}, r"Arrays\.loss"),
        (
            {"y_train": LABELS * 1.0, "y_test": LABELS[:2] * 1.0, "loss": CrossEntropy()},
            r"Arrays\.loss",
        ),
        ({"y_train": LABELS * 1.0, "y_test": LABELS[:2] * 1.0, "classes": 3}, r"Arrays\.classes"),
        ({"groups": [1, 2]}, r"Arrays\.groups"),
        ({"groups": floats(4)}, r"Arrays\.groups"),
        ({"loss": "cross"}, r"Arrays\.loss"),
    ],
)
def test_bad_arrays(fields, message):
    with pytest.raises(ConfigError, match=message):
        arrays(**fields)


def test_npz_equals_arrays(tmp_path):
    np.savez(tmp_path / "set.npz", **GIVEN, groups=np.array([1, 1, 0, 0]))
    data, expected = Npz(tmp_path / "set.npz", classes=4).load(), arrays(groups=[1, 1, 0, 0]).load()
    for name in (*GIVEN, "groups"):
        np.testing.assert_array_equal(getattr(data, name), getattr(expected, name))
    assert data.outputs == 4
    assert Npz(tmp_path / "set.npz") == Npz(str(tmp_path / "set.npz"))


def test_broken_npz_files(tmp_path):
    with pytest.raises(DataError, match=r"No file at /.*nothing\.npz"):
        Npz(tmp_path / "nothing.npz").load()
    np.savez(tmp_path / "half.npz", x_train=floats(2, 2), labels=LABELS)
    with pytest.raises(DataError, match="y_train, x_test, y_test"):
        Npz(tmp_path / "half.npz").load()
    (tmp_path / "text.npz").write_text("no archive")
    with pytest.raises(DataError, match=r"text\.npz"):
        Npz(tmp_path / "text.npz").load()
    np.save(tmp_path / "one.npy", floats(2, 2))
    with pytest.raises(DataError, match=r"one\.npy"):
        Npz(tmp_path / "one.npy").load()
    np.savez(tmp_path / "bad.npz", **GIVEN | {"x_train": floats(2, 5)})
    with pytest.raises(DataError, match=r"bad\.npz: Arrays\.y_train"):
        Npz(tmp_path / "bad.npz").load()


def test_npz_refuses_pickled_objects(tmp_path):
    things = np.array([{}, {}], dtype=object)
    np.savez(tmp_path / "objects.npz", x_train=things, y_train=things, x_test=things, y_test=things)
    with pytest.raises(DataError, match=r"objects\.npz"):
        Npz(tmp_path / "objects.npz").load()


def test_sequences_with_ignored_labels_only():
    tokens = np.arange(40).reshape(8, 5) % 6
    labels = np.where(np.arange(8)[:, None] == 3, -100, tokens)
    with pytest.raises(ConfigError, match=r"y_train .*example 3"):
        Arrays(tokens, labels, tokens, tokens)
    with pytest.raises(ConfigError, match="got -5"):
        Arrays(tokens, np.where(tokens == 1, -5, np.where(tokens == 2, -100, tokens)), tokens, tokens)


def test_labels_of_tokens_may_be_fewer_than_tokens():
    tokens = np.arange(40).reshape(8, 5) % 6
    named = {"tokens": tokens}
    assert Arrays(named, tokens % 3, named, tokens % 3, classes=3).load().outputs == 3
    for x, y in ((named, tokens), (tokens, tokens % 3)):
        with pytest.raises(ConfigError, match=r"Arrays\.classes is 3"):
            Arrays(x, y, x, y, classes=3)
