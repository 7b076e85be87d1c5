"""The gradients of a stack by ordinary autograd, after a forward pass under ``vmap``."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import torch
from torch import Tensor

from raysim._clients.neural_network.functional_call import NetworkFunction

Losses = Callable[[dict[str, Tensor]], Sequence[Tensor]]
"""Returns the losses [C] for tensors [C, ...] by name, and the running statistics [C, S] if there are any."""


def unflatten_rows(network: NetworkFunction, x_CP: Tensor) -> dict[str, Tensor]:
    """Return views [C, ...] of rows by the names of their tensors, which autograd takes for separate ones."""
    parts = zip(network.names, x_CP.split(network.sizes, 1), network.shapes, strict=True)
    return {name: part.view(len(x_CP), *shape).detach() for name, part, shape in parts}


def compute_stack_gradients(
    network: NetworkFunction, x_CP: Tensor, losses: Losses
) -> tuple[Tensor, list[Tensor], Tensor | None]:
    """Return the losses [C], the gradient [C, ...] of each parameter, and the running statistics or None.

    Parameters that the losses do not depend on get zeros, and ``network.unused`` names them.
    """
    state = unflatten_rows(network, x_CP)
    trained = [state[name].requires_grad_() for name in network.columns]
    with torch.enable_grad():
        loss_C, *after = losses(state)
        found = torch.autograd.grad(loss_C.sum(), trained, allow_unused=True)
    network.unused = [name for name, gradient in zip(network.columns, found, strict=True) if gradient is None]
    network.has_had_unused |= bool(network.unused)
    gradients = [
        part.new_zeros(part.shape) if g is None else g for part, g in zip(trained, found, strict=True)
    ]
    return loss_C.detach(), gradients, after[0].detach() if after else None


def join_gradients(gradients: list[Tensor], after_CS: Tensor | None, grad_CP: Tensor) -> None:
    """Write such gradients and running statistics into contiguous rows."""
    C = len(grad_CP)
    parts = gradients if after_CS is None else [*gradients, after_CS]
    if 2 * sum(part.numel() for part in parts if not part.is_contiguous()) < grad_CP.numel():
        torch.cat([part.reshape(C, -1) for part in parts], 1, out=grad_CP)
        return
    # Most numbers are in the transposed gradients of linear layers, which flattening would copy once more.
    for place, part in zip(grad_CP.split([part.numel() // C for part in parts], 1), parts, strict=True):
        place.view(part.shape).copy_(part)
