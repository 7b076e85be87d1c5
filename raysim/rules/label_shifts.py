"""The experiment's loss on logits that are shifted according to a client's label counts, as in FedLC and FedRoD."""

from __future__ import annotations

import functools
from collections.abc import Callable

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim.parts import ConfigError, Net
from raysim.rules.engine_internals import class_labels

SURE = 15.0
"""With this logit for the label and its negative for all others, cross-entropy has no gradient in float32."""
TRIED = 64  # labels on which a loss is tried
LossOfLogits = Callable[[Tensor, Tensor], Tensor]


def logit_shifted_loss(
    net: Net, x_B: Tensor, y_B: Tensor, shift_K: Tensor, share_K: Tensor, rule: str
) -> Tensor:
    """Return each example's loss, [B], with ``shift_K`` added to the network's logits.

    Label smoothing asks for a probability of s / K for every other label. It would raise the logit of a rare label
    until the shift is undone, and the network would then predict that label. So label k gets s ``share_K[k]`` instead.
    The loss may be any function: s / K is read from its gradient at logits that are sure and right.

    Args:
        net: the client's network.
        x_B: inputs.
        y_B: labels.
        shift_K: of each class's logit.
        share_K: of each class in the smoothing, which add up to 1.
        rule: its name, for messages.
    """
    out_B = net(x_B)
    logit_BK = net.scores.logits(out_B)
    K = len(shift_K)
    if logit_BK.shape[1:] != (K,):
        raise ConfigError(f"{rule} needs a model with exactly one score for each of the {K} classes.")
    loss_of = lambda logit_BK, y_B: net.loss(net.scores.outputs(logit_BK, out_B), y_B)
    logit_BK = logit_BK + shift_K
    if not net.checked_once(
        "smooths labels", functools.partial(is_label_smoothing_loss, loss_of, y_B, K, rule)
    ):
        return loss_of(logit_BK, y_B)
    is_label_BK = class_labels(y_B)[:, None] == torch.arange(K, device=y_B.device)
    sure_BK = torch.where(is_label_BK, SURE, -SURE)
    target_BK = -torch.func.grad(lambda logit_BK: loss_of(logit_BK, y_B).sum())(sure_BK)
    surplus_BK = torch.where(is_label_BK, 0, target_BK * (1 - K * share_K))
    # For a label without a share or a probability, the two terms cancel up to rounding, which Adam would amplify.
    least_B1 = logit_BK.detach().amax(1, keepdim=True) - 2 * SURE
    logit_BK = torch.where(share_K > 1e-12, logit_BK, logit_BK.maximum(least_B1))
    return loss_of(logit_BK, y_B) + (surplus_BK * logit_BK.log_softmax(1)).sum(1)


@torch.no_grad()
def is_label_smoothing_loss(loss_of: LossOfLogits, y_B: Tensor, K: int, rule: str) -> bool:
    """Return whether a loss raises the logits of other labels however low they are.

    Raises:
        ConfigError: shifts have no meaning under this loss.
    """
    label_L = torch.arange(min(K, TRIED), device=y_B.device)
    y_L = label_L.to(y_B.dtype).view(-1, *y_B.shape[1:])
    is_label_LK = F.one_hot(label_L, K).bool()

    def loss_at(label: float, others: float) -> float:
        return float(loss_of(torch.where(is_label_LK, label, others), y_L).mean())

    differ = lambda a, b: abs(a - b) > 1e-4 * max(abs(a), abs(b))
    even = loss_at(0.0, 0.0)
    smooths = loss_at(SURE, -2 * SURE) - loss_at(SURE, -SURE) > 1e-4 * abs(even)
    by_differences = not differ(even, loss_at(2.0, 2.0))
    if not by_differences and not differ(even, loss_at(0.0, 2.0)):
        raise ConfigError(
            f"{rule} shifts the logits of the classes against each other, but the loss reads only that of the label, "
            "as NLLLoss does. Use cross-entropy, or end the model with log_softmax."
        )
    if smooths and not by_differences:
        raise ConfigError(
            f"{rule} lowers the logits of labels that a client lacks, but the loss pulls every logit to a target, as a "
            "squared error does, and would raise them by as much. Use cross-entropy, or another rule, such as FedProx."
        )
    return smooths
