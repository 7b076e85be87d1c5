"""Find the logits or predictions in what a network returns, and check that they fit the targets.

Shapes that do not fit would usually broadcast, so training would run with wrong numbers.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from raysim._clients.neural_network.features_and_head import find_head
from raysim._clients.neural_network.functional_call import NetworkFunction, output_items
from raysim._clients.neural_network.logits_detection import Scores, has_single_output
from raysim._core.common.recognise_torch_losses import (
    is_bce_of_probabilities,
    is_bce_with_logits,
    is_multiclass_loss,
)
from raysim._core.interfaces import Dataset, Loss
from raysim._core.losses import CrossEntropy, OwnLoss, SquaredError, name_of
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait

_ONE_OUTPUT = "With one output, use the loss BinaryCrossEntropy, or after a sigmoid nn.BCELoss()."
LOGITS = "logits"
CHANGE = 1e-6
"""Smallest change of outputs that is not rounding, relative to the largest output."""
TRIED = 8
"""Entries of a parameter to change."""

Call = Callable[[dict[str, Tensor], Tensor], Tensor]
"""(Parameters by name, inputs) -> outputs."""


# ---- several outputs ---------------------------------------------------------------------------------------------


def find_logits_key(out: Any, y_n: Tensor, dataset: Dataset) -> str | int:
    """Return the key, attribute or position of the scores: ``logits``, or the only tensor that fits the targets.

    Args:
        out: what the network returned, which is not a tensor.
        y_n: labels or targets of the same examples.
        dataset: the data.

    Raises:
        ConfigError: no tensor, or several, could be the logits.
    """
    named = output_items(out)
    if isinstance(named.get(LOGITS), Tensor):
        return LOGITS
    able = {
        name: t
        for name, t in named.items()
        if isinstance(t, Tensor) and t.is_floating_point() and t.dim() > 0 and len(t) == len(y_n)
    }
    if not able:
        advice = "Return them from forward, with the examples along the first axis."
        if out is None:
            advice = "End forward with 'return' and the outputs."
        raise ConfigError(
            f"The model must return its scores or predictions, a tensor with an output for each of the {len(y_n)} "
            f"examples, got {describe_output(out)}. {advice}"
        )
    candidates = [name for name, t in able.items() if _matches_target_shape(t, y_n, dataset)] or list(able)
    if len(candidates) > 1:
        shapes = " and ".join(f"{name!r} {list(able[name].shape)}" for name in candidates)
        raise ConfigError(
            f"The model returns {describe_output(out)}, of which {shapes} could be its scores or predictions. "
            f"Choose one: Custom(factory, output={candidates[0]!r})."
        )
    return candidates[0]


def require_output_key(out: Any, output: str | int) -> None:
    """Require that a network returned an output of this key, attribute or position.

    Raises:
        ConfigError: it did not; the message lists its outputs.
    """
    if not isinstance(out, Tensor) and output not in output_items(out):
        raise ConfigError(
            f"The model's output {output!r} was requested, but it returns {describe_output(out)}."
        )


def describe_output(out: Any) -> str:
    """Describe what a network returned, for messages."""
    if isinstance(out, (tuple, list)) and not hasattr(out, "_fields"):
        return f"a {type(out).__name__} of {len(out)}"
    names = ", ".join(map(str, output_items(out)))
    return f"{type(out).__name__}{f' with {names}' if names else ''}"


def _matches_target_shape(out: Tensor, y_n: Tensor, dataset: Dataset) -> bool:
    per_class = dataset.loss.outputs_per_class
    scores = out.shape == (*y_n.shape, dataset.outputs)
    column = lambda t: t.unsqueeze(1) if t.dim() == 1 else t
    return (scores and per_class is not False) or (
        column(out).shape == column(y_n).shape and per_class is not True
    )


# ---- shapes ------------------------------------------------------------------------------------------------------


def require_outputs_fit_loss(out: Any, y_n: Tensor, dataset: Dataset) -> None:
    """Require one tensor of real numbers, with an output for each example, in the shape that the targets need.

    Args:
        out: logits or predictions.
        y_n: labels or targets of the same examples.
        dataset: the data, and the loss.

    Raises:
        ConfigError: it does not fit; the message gives the actual and required shapes, and advice.
    """
    if not isinstance(out, Tensor):
        raise ConfigError(f"The model's logits or predictions must be a tensor, got {describe_output(out)}.")
    if not out.is_floating_point():
        raise ConfigError(
            f"The model must return differentiable real numbers, got {describe_dtype_and_shape(out)}. "
            "Return the logits "
            "themselves, before argmax, comparisons or rounding (for complex ones, the real part or the modulus)."
        )
    if out.dim() == 0 or len(out) != len(y_n):
        raise ConfigError(
            f"The model must return an output for each of the {len(y_n)} examples, [{len(y_n)}, ...], got shape "
            f"{list(out.shape)}. Keep the examples along the first axis: flatten with x.flatten(1), squeeze with "
            "squeeze(-1), create recurrent and attention layers with batch_first=True, and leave the loss to the data."
        )
    _require_output_shape(dataset.loss, out, y_n, dataset)


def _applies_sigmoid(loss: Loss) -> bool:
    if isinstance(loss, OwnLoss):
        return is_bce_with_logits(loss.function)
    return get_component_trait(loss, "applies_sigmoid", inherited=False)


def describe_double_sigmoid(network: NetworkFunction) -> str:
    """Return the fault and its cure if both the network and its loss apply a sigmoid; else ""."""
    if not _applies_sigmoid(network.loss) or find_head(network).scores is not Scores.SIGMOIDS:
        return ""
    return (
        f"The model ends in a sigmoid, and the loss {name_of(network.loss)} applies another, so every example counts "
        "as class 1. Remove the sigmoid, or use loss=nn.BCELoss()."
    )


def check_last_layer_fits_loss(network: NetworkFunction, out: Tensor, y_n: Tensor) -> None:
    """Refuse a last layer that does not fit a cross-entropy: in its number of outputs, or by a sigmoid.

    Raises:
        ConfigError: the message names the loss that fits.
    """
    loss = network.loss
    function = loss.function if isinstance(loss, OwnLoss) else None
    has_labels = y_n.dim() == 1 and not y_n.is_floating_point()
    if has_labels and has_single_output(out) and is_multiclass_loss(function) and y_n.max() > 0:
        raise ConfigError(f"The loss {name_of(loss)} needs an output for each class. {_ONE_OUTPUT}")
    if (
        has_labels
        and not has_single_output(out)
        and (_applies_sigmoid(loss) or is_bce_of_probabilities(function))
    ):
        raise ConfigError(
            f"{name_of(loss)} needs outputs of the targets' shape, "
            f"but the model returns {describe_dtype_and_shape(out)}. Give "
            "its last layer a single output, or use the loss CrossEntropy."
        )
    if is_bce_of_probabilities(function) and (out.min() < 0 or out.max() > 1):
        raise ConfigError(
            f"The loss {name_of(loss)} needs probabilities, but the model returns numbers from {out.min():.3g} to "
            f"{out.max():.3g}. End the network in a sigmoid, or use the loss BinaryCrossEntropy, which takes logits."
        )
    if fault := describe_double_sigmoid(network):
        raise ConfigError(fault)


def describe_dtype_and_shape(t: Tensor) -> str:
    """Return a tensor's dtype and shape, for messages."""
    return f"{str(t.dtype).removeprefix('torch.')} {list(t.shape)}"


def _require_output_shape(loss: Loss, out: Tensor, y_n: Tensor, dataset: Dataset) -> None:
    """Check the shapes for raysim's own losses, also inside others. A user's loss may take any shape."""
    for part in vars(loss).values():
        if isinstance(part, Loss):
            _require_output_shape(part, out, y_n, dataset)
    one_hot = isinstance(loss, SquaredError) and loss.outputs_per_class and not y_n.is_floating_point()
    if one_hot or type(loss).per_example is CrossEntropy.per_example:
        _require_logits_shape(out, y_n, dataset)
    elif type(loss).per_example is SquaredError.per_example:
        _require_prediction_shape(out, y_n)


def _require_logits_shape(out: Tensor, y_n: Tensor, dataset: Dataset) -> None:
    """Require a logit for each class, for each example or position."""
    largest = max(int(y.max()) for y in (dataset.y_train, dataset.y_test) if y.size)
    fits = out.dim() == y_n.dim() + 1 and out.shape[:-1] == y_n.shape
    if fits and out.shape[-1] > largest:
        return
    what, axes = (
        ("labels", "[examples, classes]") if y_n.dim() == 1 else ("tokens", "[examples, length, classes]")
    )
    binary = ""
    if largest == 1 and out.numel() == len(y_n):
        binary = f" {_ONE_OUTPUT}"
    if fits:
        raise ConfigError(
            f"The model returns {out.shape[-1]} logits, {describe_dtype_and_shape(out)}, "
            f"but the {what} go up to {largest}, "
            f"which needs at least {largest + 1}. Give its last layer {dataset.outputs} outputs.{binary}"
        )
    advice = "Flatten the remaining axes with x.flatten(1), or average over them, before the last layer."
    if y_n.dim() == 2 and out.dim() == 3 and out.shape[2] == y_n.shape[1]:
        advice = "Return out.transpose(1, 2): classes are the last axis here, not the second as in F.cross_entropy."
    elif y_n.dim() == 2 and out.dim() == 2:
        advice = "Return logits at every position, and do not merge positions and examples."
    elif out.dim() == 1:
        advice = (
            "Two classes need two logits, so give the last layer two outputs; or give the labels as floats to predict "
            "them as numbers."
        )
    raise ConfigError(
        f"The loss of {what} {list(y_n.shape)} needs logits {axes}, here {[*y_n.shape, dataset.outputs]}, but the "
        f"model returns {describe_dtype_and_shape(out)}. {advice}{binary}"
    )


def _require_prediction_shape(out: Tensor, y_n: Tensor) -> None:
    """Require a prediction for each target; [n] fits [n, 1]."""
    column = y_n.unsqueeze(1) if y_n.dim() == 1 else y_n
    if (out.unsqueeze(1) if out.dim() == 1 else out).shape == column.shape:
        return
    advice = (
        f"Give its last layer {math.prod(column.shape[1:])} outputs, and return them as {list(column.shape)}."
    )
    if out.dim() == 2 and column.shape[1:] == (1,) and bool((y_n == y_n.round()).all()):
        advice += " If the targets are class labels, give them as integers: np.asarray(y, np.int64)."
    raise ConfigError(
        f"The model returns {describe_dtype_and_shape(out)}, "
        f"but the targets are {describe_dtype_and_shape(column)}, and squared error "
        f"compares them one by one. {advice}"
    )


# ---- classes before positions ------------------------------------------------------------------------------------


def require_class_axis_last(call: Call, named: dict[str, Tensor], x_n: Tensor, length: int) -> None:
    """Refuse a sequence model that returns [n, classes, length], where both are equally long and shapes cannot tell.

    Torch's cross-entropy takes [n, classes, length], raysim [n, length, classes]. Over the wrong axis a network trains
    without an error and learns nothing. Changing some inputs changes only some positions if the network reads from left
    to right; changing some weights of the last layer changes only some classes.

    Args:
        call: the network.
        named: its parameters.
        x_n: tokens [n, length], possibly followed by other inputs.
        length: number of positions, and of classes.

    Raises:
        ConfigError: the classes are the second axis.
    """
    if _is_class_axis_first(call, named, x_n, length):
        raise ConfigError(
            "The model returns logits [examples, classes, length], as F.cross_entropy takes them, but raysim needs "
            f"[examples, length, classes]; both are {length} here, so it would train on the wrong axis. Return "
            "out.transpose(1, 2)."
        )


def _is_class_axis_first(call: Call, named: dict[str, Tensor], x_n: Tensor, length: int) -> bool:
    out = call(named, x_n)
    for position in (length - 1, 0, length // 2):
        other = x_n.clone()
        other[:, position] = torch.where(x_n[:, position] == x_n.min(), x_n.max(), x_n.min())
        changed = _changed_entries(out, call(named, other))
        first, second = changed.any(1).sum(), changed.any(0).sum()
        if first != second:  # fewer positions than classes change
            return bool(first > second)
    return _is_class_first_by_parameters(call, named, x_n, out)


def _is_class_first_by_parameters(call: Call, named: dict[str, Tensor], x_n: Tensor, out: Tensor) -> bool:
    """Decide by the parameters with an entry per class, if every output depends on every input.

    Other parameters may have an entry per position. If they disagree, or none decides, the order counts as right.
    """
    verdicts = set()
    for name, value in named.items():
        if value.dim() == 0 or len(value) != out.shape[1]:
            continue
        for k in range(min(TRIED, len(value))):
            moved = value.clone()
            moved[k] += 0.1 * (1 + value.abs().max())
            changed = _changed_entries(out, call(named | {name: moved}, x_n))
            if int(changed.sum()) == len(value) and (changed[k].all() or changed[:, k].all()):
                verdicts.add(bool(changed[k].all()))
    return verdicts == {True}


def _changed_entries(out: Tensor, other: Tensor) -> Tensor:
    """Return which entries of the last two axes differ in any example."""
    return (other - out).abs().amax(0) > CHANGE * out.abs().max()
