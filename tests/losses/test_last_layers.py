"""Each usual pair of last layer and loss trains, measures and predicts as in plain PyTorch, or names its cure."""

import copy

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn import metrics
from torch import nn

import raysim as rs

X = torch.randn(160, 3, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] + 0.5 * X[:, 1] ** 2 > 0.8).long()
STEPS = 12
ENDS = {  # the outputs, the last layers, and what turns their outputs into the probability of class 1
    "logit": (1, [], lambda out: out[:, 0].sigmoid()),
    "sigmoid": (1, [nn.Sigmoid()], lambda out: out[:, 0]),
    "flat sigmoid": (1, [nn.Sigmoid(), nn.Flatten(0)], lambda out: out),
    "logits": (2, [], lambda out: out.softmax(1)[:, 1]),
    "softmax": (2, [nn.Softmax(1)], lambda out: out[:, 1]),
    "log-softmax": (2, [nn.LogSoftmax(1)], lambda out: out[:, 1].exp()),
}
LOSSES = {  # as given to raysim, and in PyTorch
    "default": (None, nn.CrossEntropyLoss()),
    "CrossEntropyLoss": (nn.CrossEntropyLoss(),) * 2,
    "NLLLoss": (nn.NLLLoss(),) * 2,
    "BinaryCrossEntropy": (rs.losses.BinaryCrossEntropy(), nn.BCEWithLogitsLoss()),
    "BCEWithLogitsLoss": (nn.BCEWithLogitsLoss(),) * 2,
    "BCELoss": (nn.BCELoss(),) * 2,
}


def network(outputs, last):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(3, 8), nn.Tanh(), nn.Linear(8, outputs), *last)


def trained(net, loss, y):
    """The test outputs and loss after plain gradient descent."""
    net = copy.deepcopy(net)
    optimizer = torch.optim.SGD(net.parameters(), 0.5)
    shaped = lambda y, out: y.float().reshape(out.shape) if y.numel() == out.numel() else y
    for _ in range(STEPS):
        optimizer.zero_grad()
        out = net(X[:100])
        loss(out, shaped(y[:100], out)).backward()
        optimizer.step()
    out = net(X[100:]).detach()
    return out, loss(out, shaped(y[100:], out)).item()


def experiment(net, loss, data=None, **evaluation):
    rows = pd.DataFrame(X.numpy(), columns=list("abc")).assign(y=Y.numpy())
    return rs.Simulation(
        data=data or rs.data.Table(rows[:100], "y", test=rows[100:], standardize="none"),
        partition=rs.partitions.IID(2),
        model=net,
        loss=loss,
        local=rs.Local(rs.optimizers.SGD(0.5), steps=1),
        evaluation=rs.Evaluation(**evaluation),
        rounds=STEPS,
        evaluate_every=STEPS,
    )


def cure(end, loss):
    if ENDS[end][0] == 2:
        return "a single output" if loss.startswith("B") else None
    if not loss.startswith("B"):
        return "BinaryCrossEntropy, or after a sigmoid nn.BCELoss"
    if loss == "BCELoss":
        return "End the network in a sigmoid" if end == "logit" else None
    return None if end == "logit" else "Remove the sigmoid, or use loss=nn.BCELoss"


PAIRS = [(end, loss) for end in ENDS for loss in LOSSES]


@pytest.mark.slow
@pytest.mark.parametrize(("end", "loss"), [pair for pair in PAIRS if cure(*pair)])
def test_pairs_that_do_not_fit_name_their_cure(end, loss):
    with pytest.raises(rs.ConfigError, match=cure(end, loss)):
        experiment(network(*ENDS[end][:2]), LOSSES[loss][0]).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(("end", "loss"), [pair for pair in PAIRS if not cure(*pair)])
def test_two_classes(end, loss):
    net = network(*ENDS[end][:2])
    sim = experiment(
        net, LOSSES[loss][0], metrics=[rs.metrics.MacroF1(), rs.metrics.AUROC(), rs.metrics.Perplexity()]
    )
    result = sim.run(None)
    plain = LOSSES[loss][1]
    if (end, loss) == ("softmax", "default"):  # torch's module applies a second softmax, here as anywhere
        plain = lambda p, y: nn.NLLLoss()(p.log(), y)
    out, value = trained(net, plain, Y)
    p, y = ENDS[end][2](out).numpy(), Y[100:].numpy()
    right = {
        "loss": value,
        "accuracy": metrics.accuracy_score(y, p > 0.5),
        "macro_f1": metrics.f1_score(y, p > 0.5, average="macro"),
        "auroc": metrics.roc_auc_score(y, p),
        "perplexity": np.exp(metrics.log_loss(y, p)),
    }
    if (end, loss) == ("logits", "NLLLoss"):  # a mistake in PyTorch too: the probabilities round to 0 and 1
        del right["auroc"], right["perplexity"]
    assert result.metrics.iloc[-1][list(right)].to_dict() == pytest.approx(right, rel=1e-3)
    predicted = result.predict(pd.DataFrame(X[100:].numpy(), columns=list("abc")))
    assert np.array_equal(predicted.filter(like="predicted").iloc[:, 0], p > 0.5)
    np.testing.assert_allclose(predicted.iloc[:, -1], np.maximum(p, 1 - p), atol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("last", "loss", "form"),
    [
        (nn.Softmax(1), None, "fused"),
        (nn.Softmax(1), rs.losses.LabelSmoothing(0.1), "stacked"),
        (nn.Softmax(1), rs.losses.ClassWeights(), "own"),
        (nn.Sigmoid(), None, "auto"),
    ],
)
def test_cross_entropies_train_as_without_the_last_layer(last, loss, form, tmp_path):
    plain = experiment(network(2, []), loss).run(None)
    sim = experiment(network(2, [last]), loss).replaced(execution=rs.Execution(form=form))
    sim.replaced(rounds=2).run(tmp_path)
    resumed = rs.resume(tmp_path, sim)
    torch.testing.assert_close(resumed.x_P, plain.x_P, rtol=1e-4, atol=1e-5)
    assert resumed.metrics["loss"].iloc[-1] == pytest.approx(plain.metrics["loss"].iloc[-1], rel=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("outputs", [1, 3])
@pytest.mark.parametrize("loss", [nn.BCELoss(), nn.MSELoss(), nn.L1Loss(), nn.SmoothL1Loss()], ids=str)
def test_targets_that_are_floats(loss, outputs):
    net, y, is_binary = (
        network(outputs, [nn.Sigmoid()]),
        (X[:, :outputs] > 0.3).float(),
        isinstance(loss, nn.BCELoss),
    )
    data = rs.data.Arrays(X[:100], y[:100], X[100:], y[100:])
    row = (
        experiment(net, loss, data, metrics=[rs.metrics.MacroF1()] if is_binary else [])
        .run(None)
        .metrics.iloc[-1]
    )
    out, value = trained(net, loss, y)
    assert row["loss"] == pytest.approx(value, rel=1e-4)
    if is_binary:
        assert row["macro_f1"] == pytest.approx(metrics.f1_score(y[100:], out > 0.5, average="macro"))


def test_clients_are_measured_as_without_the_sigmoid():
    evaluation = {"metrics": [rs.metrics.MacroF1()], "test": 0.3, "models": ("server", "tuned")}
    pairs = (network(1, [nn.Sigmoid()]), nn.BCELoss()), (network(1, []), rs.losses.BinaryCrossEntropy())
    ours, theirs = (experiment(*pair, **evaluation).run(None).metrics.filter(like="f1") for pair in pairs)
    pd.testing.assert_frame_equal(ours, theirs)


@pytest.mark.slow
@pytest.mark.parametrize(("end", "loss"), [("sigmoid", nn.BCELoss()), ("softmax", None)])
def test_a_saved_program_predicts_alike(end, loss, tmp_path):
    experiment(network(*ENDS[end][:2]), loss).run(None).save(tmp_path / "program")  # it compares with predict
    assert (tmp_path / "program" / "model.onnx").exists()
