"""Let a network of transformers skip most of a batch's padding, by computing texts of similar length together.

The texts of a data set are padded to the longest, and most are far shorter. Cutting a batch to its own longest text
would save little, since nearly every batch has a long one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from types import MethodType
from typing import Any

import torch
from torch import Tensor, nn

_CALL = 64  # tokens that take as long as one more call of the network
_ALONE = (
    4  # so few texts are computed one by one: the checks of a network allow them no rounding by other texts
)


class _NoDropout(nn.Dropout):
    """Stands for dropout with probability 0. Raysim needs a fixed number of calls of torch's own layer."""

    def forward(self, input: Tensor) -> Tensor:
        return input


def forward(
    network: nn.Module, input_ids: Any = None, *args: Any, attention_mask: Any = None, **others: Any
) -> Any:
    """Replace the method of a network that returns ``logits`` for each text. Pickle needs it to have the same name."""
    whole, sizes = type(network).forward, None if args or others else _sizes(attention_mask)
    if not sizes:
        mask = {} if attention_mask is None else {"attention_mask": attention_mask}
        return whole(network, input_ids, *args, **mask, **others)
    order = sorted(range(len(sizes)), key=lambda i: -sizes[i])
    groups = [[i] for i in order] if len(order) <= _ALONE else _group_by_length(order, sizes)
    places = [(group, slice(sizes[group[0]])) for group in groups]
    outs = [whole(network, input_ids[at], attention_mask=attention_mask[at]) for at in places]
    return type(outs[0])(logits=torch.cat([out.logits for out in outs])[torch.tensor(order).argsort()])


def enable_padding_skipping(network: nn.Module) -> None:
    """Change a network without dropout so that it skips padding on a CPU. Its outputs change only by rounding."""
    for layer in network.modules():
        for name, child in layer._modules.items():
            if type(child) is nn.Dropout:
                layer._modules[name] = _NoDropout(0.0)
    network.forward = MethodType(forward, network)


def _sizes(mask_BL: Tensor | None) -> list[int] | None:
    """Return where each text ends; None if the batch is to be computed as a whole."""
    if mask_BL is None or mask_BL.dim() != 2 or mask_BL.device.type != "cpu":  # a GPU would have to wait
        return None
    if torch.compiler.is_compiling() or torch.jit.is_tracing():
        return None
    try:
        return (mask_BL.shape[1] - (mask_BL != 0).flip(1).long().argmax(1)).tolist()
    except RuntimeError:  # a stack of clients has no values of its own
        return None


def _group_by_length(order: Sequence[int], sizes: Sequence[int]) -> Iterator[Sequence[int]]:
    """Divide texts, the longest first, wherever the padding that this saves is worth another call."""
    saved = lambda at: (sizes[order[0]] - sizes[order[at]]) * (len(order) - at)
    at = max(range(len(order)), key=saved)
    if saved(at) <= _CALL:
        yield order
    else:
        yield from _group_by_length(order[:at], sizes)
        yield from _group_by_length(order[at:], sizes)
