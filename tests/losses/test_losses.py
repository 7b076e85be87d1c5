"""Losses equal the papers' formulas in numpy, have correct gradients, and train in every form."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import losses
from raysim._clients.backend_choice import choose_backend
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.neural_network.linear_chain_training import has_analytic_gradient
from raysim._coordinator.prepare import prepare
from raysim._core.interfaces import Loss
from tests.support.experiments import arrays, as_swept, digits

RNG = np.random.Generator(np.random.PCG64(5))
SCORES, LABELS = 3 * RNG.standard_normal((40, 4)), RNG.integers(0, 4, 40)
TARGETS, TAGS = 2 * RNG.standard_normal((40, 4)), RNG.integers(0, 2, (40, 4)).astype(float)
WEIGHTS = (0.5, 1.0, 2.0, 0.0)


def log_p(z):
    """Return the logarithm of softmax."""
    return z - np.log(np.exp(z).sum())


def smoothed(z, y, s=0.3):
    wanted = np.full(len(z), s / len(z))
    wanted[y] += 1 - s
    return -(wanted * log_p(z)).sum()


def focal(z, y, gamma):
    return -((1 - np.exp(log_p(z)[y])) ** gamma) * log_p(z)[y]


def huber(z, y, delta=0.7):
    e = np.abs(z - y)
    return sum(a**2 / 2 if a <= delta else delta * (a - delta / 2) for a in e)


def binary(z, y):
    p = 1 / (1 + np.exp(-z))
    return -np.mean(y * np.log(p) + (1 - y) * np.log(1 - p))


CASES = {
    "smoothing": (losses.LabelSmoothing(0.3), LABELS, smoothed),
    "focal": (losses.Focal(2.0), LABELS, lambda z, y: focal(z, y, 2.0)),
    "focal, a root": (losses.Focal(0.5), LABELS, lambda z, y: focal(z, y, 0.5)),
    "focal of nothing": (losses.Focal(0.0), LABELS, lambda z, y: -log_p(z)[y]),
    "huber": (losses.Huber(0.7), TARGETS, huber),
    "binary": (losses.BinaryCrossEntropy(), TAGS, binary),
    "weighted": (losses.ClassWeights(WEIGHTS), LABELS, lambda z, y: -WEIGHTS[y] * log_p(z)[y]),
    "weighted focal": (
        losses.ClassWeights(WEIGHTS, losses.Focal(1.0)),
        LABELS,
        lambda z, y: WEIGHTS[y] * focal(z, y, 1.0),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_losses_equal_their_formulas(case):
    loss, y, formula = CASES[case]
    found = loss.per_example(torch.tensor(SCORES), torch.tensor(y))
    np.testing.assert_allclose(found, [formula(*pair) for pair in zip(SCORES, y, strict=True)], rtol=1e-6)


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("scale", [1.0, 200.0])
def test_gradients_equal_autograds(case, scale):
    """Also for predictions close to certainty."""
    loss, y, _ = CASES[case]
    out_CBO = torch.tensor(scale * SCORES).view(4, 10, 4).requires_grad_()
    y_CB = torch.tensor(y).view(4, 10, *y.shape[1:])
    expected = torch.stack([loss.per_example(*pair) for pair in zip(out_CBO, y_CB, strict=True)])
    expected.sum().backward()
    loss_CB, grad_COB = loss.with_gradient(out_CBO.detach().mT, y_CB)
    torch.testing.assert_close(loss_CB, expected.detach(), rtol=1e-6, atol=1e-9)
    torch.testing.assert_close(grad_COB.mT, out_CBO.grad, rtol=1e-6, atol=1e-9)
    assert grad_COB.isfinite().all()


@pytest.mark.parametrize(
    ("loss", "formula"),
    [(losses.LabelSmoothing(0.3), smoothed), (losses.Focal(2.0), lambda z, y: focal(z, y, 2.0))],
)
def test_losses_of_tokens_are_averaged(loss, formula):
    z, y = SCORES.reshape(8, 5, 4), LABELS.reshape(8, 5)
    expected = [
        np.mean([formula(*pair) for pair in zip(a, b, strict=True)]) for a, b in zip(z, y, strict=True)
    ]
    np.testing.assert_allclose(loss.per_example(torch.tensor(z), torch.tensor(y)), expected, rtol=1e-6)


def test_binary_cross_entropy_of_a_single_logit():
    z, y = torch.tensor(SCORES[:, :1]), torch.tensor(TAGS[:, 0]).long()
    loss = losses.BinaryCrossEntropy()
    expected = F.cross_entropy(F.pad(z, (1, 0)), y, reduction="none")
    for out in (z, z[:, 0]):
        torch.testing.assert_close(loss.per_example(out, y), expected)
        assert torch.equal(loss.hits(out, y), ((z[:, 0] > 0) == (y == 1)).float())


@pytest.mark.parametrize("case", CASES)
def test_nan_outputs_have_nan_losses(case):
    loss, y, _ = CASES[case]
    out = torch.tensor(SCORES)
    out[3] = torch.nan
    found = loss.per_example(out, torch.tensor(y))
    assert found.isnan().nonzero().tolist() == [[3]]


# ---- in training ---------------------------------------------------------------------------------------------------

FEATURES = RNG.standard_normal((90, 5)).astype(np.float32)
SAID = {
    "labels": RNG.integers(0, 3, 90),
    "two labels": (FEATURES[:, 0] + 0.3 * RNG.standard_normal(90) > 0.4).astype(np.int64),
    "targets": 3 * FEATURES[:, :2],
    "several labels": (FEATURES[:, :3] > 0).astype(np.float32),
}
TRAINED = {
    "smoothing": (losses.LabelSmoothing(), "labels"),
    "focal": (losses.Focal(), "labels"),
    "balanced": (losses.ClassWeights(), "labels"),
    "balanced, binary": (losses.ClassWeights(loss=losses.BinaryCrossEntropy()), "two labels"),
    "huber": (losses.Huber(), "targets"),
    "binary": (losses.BinaryCrossEntropy(), "two labels"),
    "several": (losses.BinaryCrossEntropy(), "several labels"),
}


def sim_of(loss, kind, form="auto", **changes):
    x, y = FEATURES, SAID[kind]
    fields = {
        "data": rs.data.Arrays(x[:70], y[:70], x[70:], y[70:]),
        "partition": rs.partitions.Explicit([np.arange(0, 31), np.arange(31, 40), np.arange(40, 70)]),
        "cohort": None,
        "rounds": 2,
        "execution": rs.Execution(form=form, block=2),
    }
    return digits(loss=loss, **(fields | changes))


@pytest.mark.slow
@pytest.mark.parametrize("case", TRAINED)
def test_all_forms_agree(case):
    loop, *others = (
        sim_of(*TRAINED[case], form).run(None) for form in ("loop", "stacked", "inplace", "fused")
    )
    for run in others:
        torch.testing.assert_close(run.x_P, loop.x_P, rtol=1e-4, atol=1e-5)
        np.testing.assert_allclose(run.metrics["loss"], loop.metrics["loss"], rtol=1e-4)
    assert loop.metrics["loss"].iloc[-1] < loop.metrics["loss"].iloc[0]


@pytest.mark.parametrize("case", ["focal", "several"])
def test_a_chain_with_a_closed_form_needs_no_autograd(case):
    ready = prepare(sim_of(*TRAINED[case]))
    examples = load_training_set(ready.setup.dataset, ready.shards)
    local = ready.simulation.local
    assert choose_backend(rs.Execution(), ready.network, examples, "cpu", local, 1e15) == "inplace"


@pytest.mark.slow
@pytest.mark.parametrize("case", TRAINED)
def test_one_step_equals_torch(case):
    """One client takes one step of SGD on all of its data."""
    local = rs.Local(rs.optimizers.SGD(lr=0.5), steps=1)
    sim = sim_of(*TRAINED[case], local=local, rounds=1, partition=rs.partitions.IID(1))
    data, _ = sim.load()
    net = sim.initial_model(data)
    data.loss.per_example(net(torch.tensor(data.x_train)), torch.tensor(data.y_train)).mean().backward()
    expected = torch.cat([(p - 0.5 * p.grad).detach().reshape(-1) for p in net.parameters()])
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=1e-5, atol=1e-6)


def test_accuracy_is_reported_except_for_regression():
    for case, (loss, kind) in TRAINED.items():
        metrics = sim_of(loss, kind, rounds=1).run(None).metrics
        assert ("accuracy" in metrics and metrics["accuracy"].notna().all()) == (case != "huber")


def test_balanced_weights_are_those_of_the_training_set():
    from sklearn.utils.class_weight import compute_class_weight

    y = np.repeat([0, 1, 3], [30, 6, 4])
    data = rs.data.Arrays(FEATURES[:40], y, FEATURES[:5], np.arange(5) % 4)
    loss = (
        digits(data=data, partition=rs.partitions.IID(2), cohort=None, loss=losses.ClassWeights())
        .load()[0]
        .loss
    )
    expected = compute_class_weight("balanced", classes=np.array([0, 1, 3]), y=y)
    np.testing.assert_allclose(loss.weights, np.insert(expected, 2, 1.0))
    assert np.mean(np.array(loss.weights)[y]) == pytest.approx(1)


def test_a_function_is_a_loss_for_any_data():
    own = digits(loss=nn.CrossEntropyLoss(reduction="none"), rounds=1).run(None).metrics
    plain = digits(rounds=1).run(None).metrics
    np.testing.assert_allclose(own["loss"], plain["loss"], rtol=1e-5)
    np.testing.assert_array_equal(own["accuracy"], plain["accuracy"])


def test_a_function_learns_whether_targets_are_labels():
    loss = lambda out, y: (out - y).abs().sum(1)
    metrics = sim_of(loss, "targets").run(None).metrics
    assert metrics["loss"].iloc[-1] < metrics["loss"].iloc[0]


def test_the_optimum_is_unknown_for_another_loss():
    data = rs.data.Quadratic(clients=4)
    sim = digits(
        data=data, partition=rs.partitions.ByGroup(), cohort=None, model=rs.models.Linear(bias=False)
    )
    assert sim.load()[0].optimum is not None
    assert sim.replaced(loss=losses.Huber()).load()[0].optimum is None


@dataclass(frozen=True)
class Own(Loss):
    """Cross-entropy of labels that start at 1, with its gradient; both write to the labels."""

    def per_example(self, out, y):
        y -= 1
        return F.cross_entropy(out, y, reduction="none")

    def with_gradient(self, out_COB, y_CB):
        y_CB -= 1
        return losses.CrossEntropy().with_gradient(out_COB, y_CB)


@dataclass(frozen=True)
class Doubled(losses.Focal):
    """It overrides the loss but not the gradient."""

    def per_position(self, out, y):
        return 2 * super().per_position(out, y)


def test_a_users_loss_with_a_gradient_trains_in_place():
    data = rs.data.Arrays(FEATURES, SAID["labels"] + 1, FEATURES, SAID["labels"] + 1)
    local = rs.Local(
        rs.optimizers.Armijo(lr=1.0), steps=3, batch_size=8
    )  # which looks at a batch several times
    runs = [sim_of(Own(), "labels", form, data=data, local=local).run(None) for form in ("loop", "inplace")]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-4, atol=1e-5)
    assert not has_analytic_gradient(Doubled())
    assert not has_analytic_gradient(losses.ClassWeights(loss=Doubled()))
    assert not has_analytic_gradient(losses.OwnLoss(F.cross_entropy))


# ---- beside other parts --------------------------------------------------------------------------------------------


def test_two_classes_with_one_output_work_with_flips_and_figures():
    from raysim._report.figures.client_figures import label_counts

    flip = rs.attacks.LabelFlip(hostile=[0])
    sim = sim_of(losses.BinaryCrossEntropy(), "two labels", uplink=(flip,))
    honest, data = sim.replaced(uplink=()).load()[0], sim.load()[0]
    assert data.outputs == 1
    np.testing.assert_array_equal(data.y_train[:31], 1 - honest.y_train[:31])
    np.testing.assert_array_equal(data.y_train[31:], honest.y_train[31:])
    assert label_counts(data, 2, lambda client: np.arange(70 if client else 1)).shape == (2, 2)


TEXT = """
data: Digits
partition: {name: IID, clients: 4}
model: MLP
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1}
"""


def test_yaml():
    sim = rs.Simulation.from_yaml(TEXT + "loss: {name: ClassWeights, loss: {name: Focal, gamma: 1.5}}")
    assert sim.loss == losses.ClassWeights("balanced", losses.Focal(1.5))
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert rs.Simulation.from_yaml(TEXT + "loss: LabelSmoothing").loss == losses.LabelSmoothing(0.1)
    assert rs.Simulation.from_yaml(TEXT).loss is None
    with pytest.raises(rs.ConfigError, match=r"loss: .*'Focl'.*'Focal'"):
        rs.Simulation.from_yaml(TEXT + "loss: Focl")
    assert "name: torch.nn.functional:cross_entropy" in sim.replaced(loss=F.cross_entropy).to_yaml()
    with pytest.raises(rs.ConfigError, match=r"file: loss\.function"):
        sim.replaced(loss=lambda out, y: F.cross_entropy(out, y, reduction="none")).to_yaml()


@pytest.mark.parametrize(
    ("loss", "kind", "says"),
    [
        (losses.Huber(), "labels", "Huber.*labels"),
        (losses.SquaredError(), "labels", "SquaredError.*labels"),
        (losses.Focal(), "targets", "Focal.*SquaredError or Huber"),
        (losses.ClassWeights(), "targets", "ClassWeights.*SquaredError or Huber"),
        (losses.BinaryCrossEntropy(), "labels", "0 to 2.*CrossEntropy"),
        (losses.BinaryCrossEntropy(), "targets", "SquaredError or Huber"),
        (losses.ClassWeights((1.0, 2.0)), "labels", "2 numbers.*3 classes"),
        (losses.ClassWeights(loss=losses.BinaryCrossEntropy()), "several labels", r"ClassWeights.*\[n\]"),
    ],
)
def test_losses_that_do_not_fit_the_targets_are_refused(loss, kind, says):
    with pytest.raises(rs.ConfigError, match=says):
        sim_of(loss, kind).run(None)


def test_invalid_class_weights_are_refused():
    with pytest.raises(rs.ConfigError, match=r"ClassWeights\.loss is Huber"):
        losses.ClassWeights(loss=losses.Huber())
    with pytest.raises(rs.ConfigError, match="weights"):
        losses.ClassWeights((1.0, -1.0))


def test_wrong_outputs_are_explained_through_weights():
    model = rs.models.Custom(lambda: nn.Sequential(nn.Flatten(), nn.Linear(5, 2)))
    with pytest.raises(rs.ConfigError, match=r"2 logits.*at least 3"):
        sim_of(losses.ClassWeights(loss=losses.Focal()), "labels", model=model).run(None)


def test_resuming_with_another_loss_is_refused(tmp_path):
    sim = digits(loss=losses.Focal(), rounds=1)
    sim.run(tmp_path / "run")
    for other in (losses.Focal(1.0), None):
        with pytest.raises(rs.ConfigError, match="loss"):
            rs.resume(tmp_path / "run", sim.replaced(loss=other, rounds=2))
    assert rs.resume(tmp_path / "run", sim.replaced(rounds=2)).metrics["round"].iloc[-1] == 2


@pytest.mark.slow
def test_trials_of_a_sweep_keep_their_own_losses():
    """Those with the same loss train as one stack."""
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    sim = as_swept(digits(data=arrays(), partition=rs.partitions.IID(4), cohort=None, local=local, rounds=2))
    weighted, plain = losses.ClassWeights(loss=losses.Focal()), losses.Focal()
    over = {"local.optimizer.lr": [0.1, 0.3], "loss": [weighted, plain]}
    runs = rs.tuning.sweep(sim, over, metric="accuracy", folder=None, progress=False).runs
    assert len(runs) == 4
    for run in runs:
        loss = weighted if "ClassWeights" in run.values["loss"] else plain
        alone = sim.replaced(run.values | {"loss": loss}).run(None).metrics["loss"]
        np.testing.assert_allclose([row["loss"] for row in run.rows], alone, rtol=1e-4)
