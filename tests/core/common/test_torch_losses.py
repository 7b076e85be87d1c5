"""The usual losses of torch have an accuracy."""

import functools

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._core.losses import OwnLoss
from tests.support.experiments import digits

SCORES = torch.tensor([[2.0, -1.0], [0.3, 0.2], [-1.0, 0.4]])
LABELS = torch.tensor([0, 1, 1])
MARKS = F.one_hot(LABELS).float()


@pytest.mark.parametrize(
    ("loss", "out", "y", "hits"),
    [
        (nn.MultiMarginLoss(), SCORES, LABELS, [1, 0, 1]),
        (functools.partial(F.nll_loss, reduction="none"), SCORES.log_softmax(1), LABELS, [1, 0, 1]),
        (nn.CrossEntropyLoss(), SCORES, 0.8 * MARKS + 0.1, [1, 0, 1]),
        (nn.BCEWithLogitsLoss(), SCORES[:, 1], MARKS[:, 1:], [1, 1, 1]),
        (nn.BCELoss(), SCORES[:, :1].sigmoid(), MARKS[:, :1], [1, 0, 1]),
        (nn.SoftMarginLoss(), SCORES[:, :1], 2 * MARKS[:, :1] - 1, [1, 0, 1]),
        (nn.MultiLabelSoftMarginLoss(), SCORES, MARKS, [1, 0.5, 1]),
    ],
)
def test_hits(loss, out, y, hits):
    assert OwnLoss(loss).hits(out, y).tolist() == hits


def test_other_losses_have_none():
    assert OwnLoss(nn.MSELoss()).hits(SCORES, MARKS) is None


def test_a_run_has_the_column():
    model = lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.LogSoftmax(1))
    sim = digits(model=model, loss=nn.NLLLoss(reduction="none"), rounds=1, execution=rs.Execution())
    result, data = sim.run(None), sim.load()[0]
    right = result.model()(torch.as_tensor(data.x_test)).argmax(1).numpy() == data.y_test
    assert result.metrics["accuracy"].iloc[-1] == pytest.approx(right.mean())
