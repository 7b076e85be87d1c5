"""Functions as losses, which may write to their arguments."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._core.interfaces import Loss

X = np.random.Generator(np.random.PCG64(3)).standard_normal((30, 4)).astype(np.float32)
Y = np.arange(30) % 3


def trained(y, loss=None, outputs=3, batch_size=5):
    """Return the metrics of a run with fixed initial weights."""
    sim = rs.Simulation(
        data=rs.data.Arrays(X, y, X, y, loss=loss),
        partition=rs.partitions.IID(3),
        model=rs.models.Custom(lambda: nn.Linear(4, outputs)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=batch_size),
        rounds=2,
    )
    return sim.run(None).metrics


def assert_same(given, own):
    """Return whether two runs have the same metrics within rounding."""
    np.testing.assert_allclose(given["loss"], own["loss"], rtol=1e-6)
    np.testing.assert_array_equal(given["accuracy"], own["accuracy"])


def test_torchs_cross_entropy_equals_raysims():
    assert_same(trained(Y, nn.CrossEntropyLoss(reduction="none")), trained(Y))


@pytest.mark.slow
@pytest.mark.parametrize("flat", [False, True])
def test_torchs_squared_error_is_twice_raysims(flat):
    loss = nn.MSELoss(reduction="none")
    given = trained(X[:, 0], (lambda out, y: loss(out, y)[:, 0]) if flat else loss, 1)
    np.testing.assert_allclose(given["loss"][0], 2 * trained(X[:, 0], outputs=1)["loss"][0], rtol=1e-6)


@pytest.mark.parametrize(
    ("loss", "says"),
    [
        (nn.CrossEntropyLoss, "Arrays.loss must be Loss, got <class"),
        (lambda out, y: None, "must return a tensor"),
    ],
)
def test_functions_that_return_no_loss_per_example_are_refused(loss, says):
    with pytest.raises(rs.ConfigError, match=says):
        trained(Y, loss)


@dataclass(frozen=True)
class FromOne(Loss):
    """Cross-entropy of labels from 1, which it changes in place."""

    def per_example(self, out, y):
        y -= 1
        return F.cross_entropy(out, y, reduction="none")

    def hits(self, out, y):
        out *= -1
        y -= 1
        return (out.argmin(1) == y).float()


@pytest.mark.slow
@pytest.mark.parametrize("batch_size", [5, None])
def test_a_loss_may_write_to_its_arguments(batch_size):
    labels = torch.tensor(Y + 1)
    assert_same(trained(labels, FromOne(), batch_size=batch_size), trained(Y, batch_size=batch_size))
    assert torch.equal(labels, torch.tensor(Y + 1))


def test_loaded_arrays_are_copies():
    y = Y.copy()
    rs.data.Arrays(X, y, X, y).load().y_train[:] = 0
    np.testing.assert_array_equal(y, Y)


def test_arrays_may_have_negative_strides():
    turned = rs.data.Arrays(X[::-1], Y[::-1], X[::-1], Y[::-1]).load()
    np.testing.assert_array_equal(turned.y_test, Y[::-1])
    assert torch.from_numpy(turned.y_test).shape == (30,)
