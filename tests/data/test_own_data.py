"""Data sets of users' own classes."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core.interfaces import Data, Dataset
from raysim._core.losses import CrossEntropy

X = np.random.Generator(np.random.PCG64(5)).standard_normal((30, 4)).astype(np.float32)
Y = np.arange(30) % 3
MADE = {}


@dataclass(frozen=True)
class Mine(Data):
    """Returns what the test stored in ``MADE``."""

    def load(self):
        return MADE["data"]


def losses(x=X, y=Y, x_test=X, y_test=Y, loss=None, made=None, **fields):
    MADE["data"] = made or Dataset(x, y, x_test, y_test, loss=loss or CrossEntropy(), outputs=3, **fields)
    sim = rs.Simulation(
        data=Mine(),
        partition=rs.partitions.IID(3),
        model=rs.models.Linear(),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=5),
        rounds=2,
    )
    return sim.run(None).metrics["loss"].tolist()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("x", "y"),
    [
        (X.astype(np.float64), Y.astype(np.int32)),
        (torch.tensor(X), torch.tensor(Y)),
        (torch.tensor(X, requires_grad=True), Y.tolist()),
        (X[::-1].copy()[::-1], Y[::-1].copy()[::-1]),
        (X.astype(">f4"), Y.astype(">i8")),
    ],
)
def test_all_types_of_arrays_train_alike(x, y):
    assert losses(x, y) == losses()


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"y": Y[:20]}, r"Mine: y_train has 20 rows"),
        ({"groups": Y[:20]}, "groups has 20 rows"),
        ({"y": Y * 1.0, "y_test": Y * 1.0}, "CrossEntropy"),
        ({"x": np.where(X > 1, np.nan, X)}, r"Mine: x_train"),
        ({"x": X.astype(str)}, r"Mine: x_train"),
        ({"x": np.ma.masked_array(X, X > 1)}, r"Mine: x_train .*masked"),
        ({"x": [[1.0], [1.0, 2.0]]}, r"Mine: x_train .*inhomogeneous"),
        ({"x": np.float32(1)}, r"Mine: x_train .*\(\)"),
        ({"x_test": X[:0], "y_test": Y[:0]}, r"Mine: x_test"),
        ({"x_test": X[:, :2]}, r"float32 \[4, 2\]"),
        ({"loss": nn.CrossEntropyLoss()}, r"Mine\.load .*CrossEntropyLoss"),
        ({"made": (X, Y, X, Y)}, r"Mine\.load .*Dataset"),
    ],
)
def test_invalid_data_sets(fields, message):
    with pytest.raises(rs.ConfigError, match=message):
        losses(**fields)
