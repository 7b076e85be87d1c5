"""Checks the loss that raysim guesses from the targets when clients train with a function, whose loss it cannot see."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core.losses import HIDDEN, CrossEntropy, MarkedCrossEntropy, SquaredError, Standardized
from raysim._core.machine.torch_internals import Norm
from raysim._core.traits import get_component_trait
from raysim.models.custom import has_user_network

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment
    from raysim._experiment.simulation import Simulation

_LOSSES = ("loss", "perplexity")
_EXAMPLES = 2  # the outputs of a language model are large


class GuessedLossCaveat(NamedTuple):
    """A warning about the guessed loss, and the metrics that are left out because of it."""

    warning: str = ""
    left_out: tuple[str, ...] = ()


def is_loss_guessed(simulation: Simulation) -> bool:
    """Return whether clients train with a function, and neither the experiment nor its data name a loss."""
    if simulation.evaluation.function is not None:
        return False
    if simulation.local.train is None or get_component_trait(simulation.data, "defines_loss"):
        return False
    return simulation.loss is None and getattr(simulation.data, "loss", None) is None


def check_guessed_loss(prepared: PreparedExperiment) -> GuessedLossCaveat:
    """Return a warning if the loss guessed from the targets may be wrong, and the metrics to leave out.

    Nothing does for labels and a network that returns logits or log-probabilities: their cross-entropy is the
    negative log-likelihood, whichever loss trains them.
    """
    if prepared.simulation.evaluation.function is not None:
        return GuessedLossCaveat()
    if reason := prepared.network.facts.uncalled:
        return GuessedLossCaveat(
            "The run has no test loss or accuracy, and stop rules on them never apply. To measure the model, give "
            f"Evaluation(function=test). {reason}"
        )
    if has_cross_example_dependence(prepared):
        return _cross_example_caveat(prepared.simulation)
    if not is_loss_guessed(prepared.simulation):
        return GuessedLossCaveat()
    data = prepared.setup.dataset
    if type(data.loss) in (SquaredError, Standardized):
        return _float_targets_caveat(data.y_test)
    if type(data.loss) not in (CrossEntropy, MarkedCrossEntropy):
        return GuessedLossCaveat()
    x_n = as_tensor(data.x_test[:_EXAMPLES])
    y_n = as_tensor(data.y_test[:_EXAMPLES])
    if any(_are_targets_copies_of_inputs(tokens, y_n) for tokens in prepared.network.inputs(x_n).values()):
        return _unsuitable_loss_caveat(
            "the targets repeat the inputs, so the function probably shifts them",
            "give the next tokens as targets, or set Simulation.loss, such as ModelLoss",
            (*_LOSSES, "accuracy"),
        )
    if has_user_network(prepared.simulation.model) and _has_probability_outputs(prepared, x_n):
        return _unsuitable_loss_caveat(
            "the network returns probabilities, where cross-entropy needs logits",
            "return logits, or set Simulation.loss to a function (out, y) -> loss of each example",
        )
    return GuessedLossCaveat()


def has_cross_example_dependence(prepared: PreparedExperiment) -> bool:
    """Return whether the user's network, called with the examples first, lets one example's outputs depend on others.

    That is not asked of a network that normalises by the batch even in evaluation: it means to.
    """
    network, data = prepared.network, prepared.setup.dataset
    if not (prepared.local.is_own and has_user_network(prepared.simulation.model)):
        return False  # other training has checked this
    if network.facts.uncalled or data.loss.of_network:
        return False
    if any(isinstance(layer, Norm) and layer.running_mean is None for layer in network.module.modules()):
        return False
    last = len(data.x_test) - 1
    middle = last // 2
    x_P = _perturbed_weights(network)
    outputs = []
    for rows in ([0, middle, last], [middle] * 3):
        with global_random_generators.seed_generators_inside("across examples"), torch.no_grad():
            out_n = network.eval_outputs(x_P, as_tensor(data.x_test[rows]))
        outputs.append(out_n[1].float())
    is_coarse = any(p.dtype.itemsize < 4 for p in network.module.parameters())
    gap = (outputs[0] - outputs[1]).abs().max()
    return bool(gap > (0.03 if is_coarse else 1e-4) * outputs[0].abs().max())


def _perturbed_weights(network: NetworkFunction) -> Tensor:
    """Return a row near the initial one. A layer that begins at zero would hide what comes before it."""
    x_P = network.initial().clone()
    with global_random_generators.seed_generators_inside("across examples"):
        parameters_P = x_P[: network.P - network.statistics]
        parameters_P.add_(torch.randn_like(parameters_P), alpha=0.01)
    return x_P


def _cross_example_caveat(simulation: Simulation) -> GuessedLossCaveat:
    found = (
        "raysim calls the network with the examples as the first axis, and the outputs of one example then depend on "
        "the others. The network may take time as the first axis, as torch's LSTM does without batch_first=True."
    )
    if simulation.local.train is None:
        return GuessedLossCaveat(
            f"{found} If so, it trains and is measured across examples: transpose inside its forward."
        )
    return GuessedLossCaveat(
        f"{found} So the run has no test loss, accuracy or metrics, and stop rules on them never apply. To measure the "
        "model, give Evaluation(function=test), or transpose inside the network's forward.",
        (*_LOSSES, "accuracy", *(metric.column for metric in simulation.evaluation.metrics)),
    )


def _float_targets_caveat(y_n: np.ndarray) -> GuessedLossCaveat:
    if np.isin(y_n, (0, 1)).all() or np.isin(y_n, (-1, 1)).all():
        return _unsuitable_loss_caveat(
            "the targets are floats that look like labels",
            "set Simulation.loss: BinaryCrossEntropy for logits, SquaredError, or a function (out, y) -> loss of each "
            "example",
        )
    return GuessedLossCaveat(
        "raysim cannot see the loss in Local.train. The column loss is a guess: half the squared error between outputs "
        "and targets. Set Simulation.loss to SquaredError to confirm it, or to the loss that you train on."
    )


def _unsuitable_loss_caveat(reason: str, cure: str, left_out: tuple[str, ...] = _LOSSES) -> GuessedLossCaveat:
    names = " or ".join(name for name in left_out if name != "perplexity")
    return GuessedLossCaveat(
        f"raysim cannot see the loss in Local.train, and {reason}. So the run has no test {names}, and stop rules on "
        f"it never apply. Rules and selections that compute losses still use a guess. To measure it, {cure}.",
        left_out,
    )


def _are_targets_copies_of_inputs(tokens: Tensor, y_n: Tensor) -> bool:
    """Return whether targets equal an input of several different tokens, wherever they count."""
    if y_n.dim() != 2 or tokens.shape != y_n.shape:
        return False
    counted = y_n != HIDDEN
    return bool((tokens == y_n)[counted].all()) and len(y_n[counted].unique()) > 2


def _has_probability_outputs(prepared: PreparedExperiment, x_n: Tensor) -> bool:
    out_n = prepared.network.eval_outputs(prepared.network.initial(), x_n).float()
    return bool((out_n >= 0).all()) and torch.allclose(out_n.sum(-1), out_n.new_ones(()), atol=1e-4)
