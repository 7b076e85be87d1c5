"""Torch's losses that divide by the weights of a batch's labels train and measure as in a plain loop."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from tests.support.plain import X, assert_as_in_torch, by_hand, data, sim

Y = torch.arange(60) ** 2 % 7 % 3
WEIGHTS = 1 / Y.bincount()


def build():
    return nn.Sequential(nn.Linear(6, 3), nn.LogSoftmax(1))


@pytest.mark.slow
@pytest.mark.parametrize(
    "loss",
    [
        nn.CrossEntropyLoss(WEIGHTS),
        nn.CrossEntropyLoss(WEIGHTS, label_smoothing=0.1),
        nn.NLLLoss(WEIGHTS, ignore_index=1),
        nn.CrossEntropyLoss(ignore_index=0),
    ],
)
def test_modules_work_as_they_are(loss):
    assert_as_in_torch(build, X, Y, loss, given=loss)


def test_accuracy_is_unweighted_and_leaves_the_ignored_class_out():
    result = sim(build, data(X, Y), loss=nn.CrossEntropyLoss(WEIGHTS, ignore_index=1)).run(None)
    right = (result.model()(X).argmax(1) == Y)[Y != 1].float().mean().item()
    assert result.metrics["accuracy"].iloc[-1] == pytest.approx(right)


def test_the_cure_for_a_function_keeps_its_loss():
    def weighted(out, y):
        return F.cross_entropy(out, y, WEIGHTS)

    with pytest.raises(rs.ConfigError, match=r"Class weights.*BatchLoss\(loss, measure=CrossEntropy"):
        sim(build, data(X, Y), loss=weighted).run(None)
    cured = rs.losses.BatchLoss(weighted, measure=rs.losses.CrossEntropy())
    trained = sim(build, data(X, Y), loss=cured).run(None).model()
    assert weighted(trained(X), Y).item() == pytest.approx(by_hand(build, X, Y, weighted)[-1], rel=1e-5)
