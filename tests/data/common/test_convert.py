"""Arrays accepts all types of inputs, targets and owners, or refuses them with advice that works if followed."""

import warnings

import numpy as np
import pandas as pd
import pytest
import scipy.sparse
import torch
from numpy.lib.recfunctions import structured_to_unstructured

import raysim as rs
from raysim._core.plugin import ConfigError
from raysim.data import Arrays
from raysim.data.common.convert_to_numpy import to_numeric_array

N = 12
RNG = np.random.Generator(np.random.PCG64(7))
X = RNG.standard_normal((N, 4)).astype(np.float32)
Y = np.arange(N) % 3


def arrays(x=X, y=Y, **fields):
    return Arrays(x, y, x, y, **fields)


def load(x=X, y=Y):
    """Return training inputs and targets, which torch must be able to read."""
    data = arrays(x, y).load()
    torch.from_numpy(data.x_train), torch.from_numpy(data.y_train)
    return data.x_train, data.y_train


FRAME = pd.DataFrame(X, columns=list("abcd"))
READ_ONLY = X.copy()
READ_ONLY.flags.writeable = False


@pytest.mark.parametrize(
    "x",
    [
        X.astype(">f4"),
        X.astype(">f8"),
        X.astype(np.longdouble),
        X[::-1][::-1],
        np.asfortranarray(X),
        np.repeat(X, 2, 1)[:, ::2],
        READ_ONLY,
        X.view(np.matrix),  # np.asmatrix warns
        np.ma.MaskedArray(X),
        torch.tensor(X, requires_grad=True),
        torch.tensor(X).T.contiguous().T,
        torch.nn.Parameter(torch.tensor(X)),
        torch._neg_view(-torch.tensor(X)),
        FRAME,
        FRAME.set_index(np.arange(N)[::-1]),
        FRAME.astype("Float32"),
        FRAME.astype({"a": "Float64"}),
        X.tolist(),
        list(X),
    ],
    ids=lambda x: f"{type(x).__name__}-{getattr(x, 'dtype', '')}",
)
@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")
def test_all_types_of_floats_give_the_same_inputs(x):
    x_train, _ = load(x)
    np.testing.assert_array_equal(x_train, X)
    assert x_train.dtype == np.float32


@pytest.mark.parametrize(
    "x", [torch.tensor(X).half().numpy(), torch.tensor(X).half(), torch.tensor(X).bfloat16()]
)
def test_short_floats_keep_their_values(x):
    x_train, _ = load(x)
    np.testing.assert_array_equal(x_train, torch.as_tensor(x).float())
    assert x_train.dtype == np.float32


@pytest.mark.parametrize(
    "y",
    [
        Y.astype(">i8"),
        Y.astype(np.uint64),
        Y.astype(np.uint16),
        Y.astype(np.int8),
        torch.tensor(Y),
        torch.tensor(Y.astype(np.uint8)),
        Y[::-1][::-1],
        np.ma.MaskedArray(Y),
        Y.tolist(),
        pd.Series(Y, index=np.arange(N)[::-1]),
        pd.Series(Y, dtype="Int64"),
        pd.Series(Y).astype("category"),
    ],
    ids=lambda y: f"{type(y).__name__}-{getattr(y, 'dtype', '')}",
)
def test_all_types_of_labels_give_the_same_labels(y):
    _, y_train = load(y=y)
    np.testing.assert_array_equal(y_train, Y)
    assert y_train.dtype == np.int64


@pytest.mark.parametrize("y", [Y > 0, torch.tensor(Y > 0)])
def test_booleans_are_two_classes(y):
    _, y_train = load(y=y)
    np.testing.assert_array_equal(y_train, Y > 0)
    assert arrays(y=y).load().outputs == 2


def test_boolean_features():
    """As from ``pd.get_dummies``."""
    words = pd.get_dummies(pd.DataFrame({"town": ["Rome", "Oslo", "Bonn"] * 4}))
    np.testing.assert_array_equal(load(words)[0], np.eye(3)[[2, 1, 0] * 4])


def test_given_arrays_are_not_changed():
    x, y = X.copy(), Y.copy()
    load(x, y)
    np.testing.assert_array_equal(x, X)
    np.testing.assert_array_equal(y, Y)


MASKED = np.ma.MaskedArray(X, mask=np.arange(N * 4).reshape(N, 4) % 7 == 3)
RECORDS = np.array([tuple(row) for row in X], dtype=[(f"f{i}", np.float32) for i in range(4)])
DAYS = np.datetime64("2024-01-01") + np.arange(N * 4).reshape(N, 4)
TOWNS = FRAME.assign(town=["Rome", "Oslo", "Bonn"] * 4)
RAGGED = np.empty(N, object)
RAGGED[:] = [np.ones(k % 3 + 1, np.float32) for k in range(N)]


def padded(rows):
    return np.stack([np.pad(row, (0, 3 - len(row))) for row in rows])


def floats(x):
    return np.asarray(x, np.float32)


def largest(y):
    return np.asarray(y).argmax(1)


@pytest.mark.parametrize(
    ("x", "advice", "convert"),
    [
        (scipy.sparse.csr_array(X), r"x_train\.toarray\(\)", lambda x: x.toarray()),
        (scipy.sparse.coo_matrix(X), r"x_train\.toarray\(\)", lambda x: x.toarray()),
        (torch.tensor(X).to_sparse(), r"x_train\.to_dense\(\)", lambda x: x.to_dense()),
        (MASKED, r"7 masked.*x_train\.filled\(0\)", lambda x: x.filled(0)),
        ([torch.tensor(row) for row in X], r"torch\.stack\(x_train\)", torch.stack),
        (X.astype(object), r"np\.asarray\(x, np\.float32\)", floats),
        (X.astype(str), r"np\.asarray\(x, np\.float32\)", floats),
        (
            X.astype(complex),
            r"np\.concatenate\(\[x\.real, x\.imag\], 1\)",
            lambda x: np.concatenate([x.real, x.imag], 1),
        ),
        (RECORDS, "structured_to_unstructured", lambda x: structured_to_unstructured(x, dtype=np.float32)),
        (
            DAYS,
            r"\(x - np\.datetime64\('2000-01-01'\)\) / np\.timedelta64\(1, 'D'\)",
            lambda x: (x - np.datetime64("2000-01-01")) / np.timedelta64(1, "D"),
        ),
        (DAYS - DAYS[0, 0], r"x / np|\(x\) / np\.timedelta64", lambda x: x / np.timedelta64(1, "D")),
        (RAGGED, r"np\.stack", padded),
        ([[1.0], [1.0, 2.0]] * 6, "differ in length", padded),
        (X.astype(np.float64) * 1e300, "Rescale", lambda x: x / np.abs(x).max()),
        (np.where(X > 1, None, X), "values are missing", lambda x: floats(np.where(X > 1, 0, X))),
        (np.full((N, 2), 2**63, np.uint64), r"beyond int64.*np\.asarray\(y, np\.float32\)", floats),
        (torch.empty(N, 4, device="meta"), "meta device", None),
        (object(), r"Arrays\.x_train", None),
    ],
    ids=lambda value: type(value).__name__ if not isinstance(value, str) else "",
)
@pytest.mark.filterwarnings("ignore")
def test_advice_for_other_inputs(x, advice, convert):
    with pytest.raises(ConfigError, match=advice):
        arrays(x)
    if convert is not None:
        load(convert(x))


@pytest.mark.parametrize(
    ("made", "join"),
    [
        (lambda frame: frame, pd.concat),
        (
            lambda frame: frame.to_numpy(object),
            lambda parts: pd.DataFrame(np.concatenate(parts)).infer_objects(),
        ),
    ],
)
def test_advice_for_words_in_columns(made, join):
    x_train, x_test = made(TOWNS), made(TOWNS[::-1][:5])  # towns in another order
    with pytest.raises(ConfigError, match=r"pd\.get_dummies\(.*np\.split\(both"):
        Arrays(x_train, Y, x_test, Y[::-1][:5])
    both = pd.get_dummies(join([x_train, x_test]), dtype=np.float32).to_numpy()
    x_train, x_test = np.split(both, [len(x_train)])
    data = Arrays(x_train, Y, x_test, Y[::-1][:5]).load()
    np.testing.assert_array_equal(data.x_train[::-1][:5], data.x_test)
    assert data.x_train.shape == (N, 7)


@pytest.mark.filterwarnings("ignore:.*root mean square")
def test_warning_of_numbers_too_close_for_float32():
    seconds = np.column_stack([X, 1.7e9 + 60.0 * np.arange(N)])
    with pytest.warns(UserWarning, match=r"column 4 .*1700000000 and 1700000660"):
        arrays(seconds).load()
    with pytest.warns(UserWarning, match="y_train holds numbers"):
        Arrays(X, seconds[:, 4], X, Y * 1.0).load()
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        made = arrays(seconds - [0, 0, 0, 0, 1.7e9]).load()
    np.testing.assert_array_equal(made.x_train[:, 4], 60.0 * np.arange(N))


def test_warning_of_labels_as_floats():
    y = np.arange(60) % 3 * 1.0
    data = Arrays(np.zeros((60, 4), np.float32), y, np.zeros((60, 4), np.float32), y).load()
    with pytest.warns(UserWarning, match=r"np\.asarray\(y, np\.int64\)"):
        rs.models.MLP().build(data)


@pytest.mark.parametrize("kind", [np.array, pd.Series, lambda words: np.array(words, object)])
def test_advice_for_words_as_labels(kind):
    y_train, y_test = kind(["cat", "dog", "owl"] * 4), kind(["owl", "ape"])
    with pytest.raises(ConfigError, match=r"words = np\.unique\(np\.concatenate\(\[y_train, y_test\]\)\)"):
        Arrays(X, y_train, X[:2], y_test)
    words = np.unique(np.concatenate([y_train, y_test]))
    data = Arrays(X, np.searchsorted(words, y_train), X[:2], np.searchsorted(words, y_test)).load()
    np.testing.assert_array_equal(words[data.y_train], y_train)
    np.testing.assert_array_equal(words[data.y_test], y_test)


@pytest.mark.parametrize(
    ("y", "advice", "convert"),
    [
        (Y[:, None], r"y\[:, 0\]", lambda y: y[:, 0]),
        (torch.tensor(Y)[:, None], r"y\[:, 0\]", lambda y: y[:, 0]),
        (np.eye(3, dtype=np.int64)[Y], r"one-hot rows np\.asarray\(y\)\.argmax\(1\)", largest),
        (torch.eye(3)[Y].bool(), r"one-hot rows np\.asarray\(y\)\.argmax\(1\)", largest),
        (Y - 1, "got -1", lambda y: y - y.min()),
    ],
)
def test_advice_for_other_labels(y, advice, convert):
    with pytest.raises(ConfigError, match=advice):
        arrays(y=y)
    np.testing.assert_array_equal(load(y=convert(y))[1], Y)


def test_warning_of_one_hot_floats():
    with pytest.warns(UserWarning, match=r"np\.asarray\(y\)\.argmax\(1\)"):
        assert arrays(y=np.eye(3)[Y]).load().outputs == 3
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        arrays(y=np.eye(3)[Y] * 2).load()
        arrays(y=(Y > 0) * 1.0).load()


@pytest.mark.filterwarnings("ignore:.*root mean square")
@pytest.mark.parametrize(
    "y",
    [
        100_000 + 1000 * np.arange(60),  # prices
        torch.arange(60) * 1000 + 100_000,
        1900 + np.arange(60) % 50,  # years
        np.arange(60) * 7,  # counts, all different
        np.array([0, 70_000] * 30),
    ],
)
def test_integers_that_look_like_amounts(y):
    x = np.zeros((60, 4), np.float32)
    with pytest.raises(ConfigError, match=r"np\.asarray\(y, np\.float32\).*classes=\d+"):
        arrays(x, y)
    assert arrays(x, np.asarray(y, np.float32)).load().outputs == 1
    assert arrays(x, y, classes=int(y.max()) + 1).load().outputs == int(y.max()) + 1


@pytest.mark.parametrize(
    "y",
    [
        np.arange(60) % 10,
        np.array([0, 5, 900])[np.arange(60) % 3],  # some of ImageNet's labels
        np.arange(60) % 2 * 99,
        np.repeat(np.arange(0, 1000, 100), 20),
        np.arange(2000),
    ],
)
def test_sparse_labels_remain_labels(y):
    assert arrays(np.zeros((len(y), 4), np.float32), y).load().outputs == y.max() + 1


def test_large_vocabularies():
    tokens = np.array([[0, 50_256], [3, 4]])
    assert Arrays(tokens, tokens, tokens, tokens).load().outputs == 50_257
    tokens = tokens + (1 << 40)
    with pytest.raises(ConfigError, match="1099511678032"):
        Arrays(tokens, tokens, tokens, tokens)


OWNERS = ["bo", "al", "cy"] * 4
NUMBERED = [1, 0, 2] * 4


@pytest.mark.parametrize(
    "groups",
    [
        OWNERS,
        np.array(OWNERS),
        np.array(OWNERS, object),
        pd.Series(OWNERS),
        pd.Series(OWNERS, dtype=object),
        pd.Series(OWNERS).astype("category"),
        pd.Categorical(OWNERS),
        pd.Index(OWNERS),
        np.array(OWNERS, "S"),
        np.array(OWNERS, np.dtypes.StringDType()),
        np.array(NUMBERED, object),
        torch.tensor(NUMBERED),
        np.array(NUMBERED, ">i4"),
        np.array([5, -1, 70] * 4),
        pd.Series(NUMBERED, dtype="Int64"),
        np.ma.MaskedArray(NUMBERED),
    ],
    ids=lambda g: f"{type(g).__name__}-{getattr(g, 'dtype', '')}",
)
def test_all_types_of_owners(groups):
    np.testing.assert_array_equal(arrays(groups=groups).load().groups, NUMBERED)


@pytest.mark.parametrize(
    "groups",
    [
        np.array(["bo", None, "cy"] * 4, object),
        np.array(["bo", 3, "cy"] * 4, object),
        ["bo", 3, "cy"] * 4,
        np.array([1.0, 0.5, 2.0] * 4),
        np.array([1, 2**70, 3] * 4, object),
        np.arange("2024-01-01", "2024-01-13", dtype="datetime64[D]"),
        pd.Series([1, None, 2] * 4, dtype="Int64"),
        np.ma.MaskedArray(NUMBERED, mask=[True] + [False] * 11),
    ],
)
def test_advice_for_other_owners(groups):
    with pytest.raises(ConfigError, match=r"\[str\(owner\) for owner in groups\]"):
        arrays(groups=groups)
    assert len(arrays(groups=[str(owner) for owner in groups]).load().groups) == N


def test_arrays_are_checked_without_a_copy():
    assert to_numeric_array("x_train", X) is X


def test_owners_that_differ_in_white_space_or_accents_are_the_same():
    owners = ["Köln", "Bonn ", "Ko\u0308ln", "Bonn"] * 3
    assert Arrays(X, Y, X, Y, groups=owners).load().groups.tolist() == [1, 0] * 6
    assert Arrays(X, Y, X, Y, groups=["a b", "a c"] * 6).load().groups.tolist() == [0, 1] * 6
