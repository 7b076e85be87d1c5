"""Apply an optimiser's step to a flat model segment by segment, from autograd's per-parameter gradients.

Joining all gradients into a row would take a pass over memory, and a second vector. So a large parameter is a piece of
its own, whose gradient is used where it is. Small ones are joined, since every piece takes some calls of torch.
On a GPU, SGD needs no pieces: it takes each step for all tensors in a few launches, as ``torch.optim`` does.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from raysim._clients.backends.local_step import finish_gradient
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.optimizer_formulas import as_sgd_formula, can_vary_lr_per_step, has_valid_shortcut
from raysim._clients.training.per_layer_optimizer import ByLayer
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.optimizer_calls import (
    call_optimizer_update,
    is_user_optimizer,
)
from raysim._core.optimizer_interface import Rows

LARGE = 1 << 15
LARGE_ON_GPUS = 1 << 19
"""Numbers in a parameter from which copying its gradient takes longer than the calls for another piece."""


class RowSegments:
    """The pieces of a network's rows, with memory for the gradients of those that are joined.

    Args:
        network: the network.
        whole: make a single piece, for an optimiser that needs the whole row.
    """

    def __init__(self, network: NetworkFunction, whole: bool) -> None:
        sizes = network.sizes
        least = LARGE if network.device.type == "cpu" else LARGE_ON_GPUS
        self._hooked = bool(network.hooked)
        self._trained = network.P - network.statistics
        self._large = [] if whole else [i for i, size in enumerate(sizes) if size >= least]
        self._small = [i for i in range(len(sizes)) if i not in self._large]
        cuts = sorted({0, len(sizes), *self._large, *(i + 1 for i in self._large)})
        begins = list(itertools.accumulate(sizes, initial=0))
        self._columns = [slice(begins[a], begins[b]) for a, b in itertools.pairwise(cuts)]
        self._tensors = list(itertools.pairwise(cuts))  # the first of each piece, and the first after it
        self._network = network
        self._joined: list[Tensor | None] = []
        self._places: list[Tensor] = []  # of the small gradients in ``_joined``

    def __len__(self) -> int:
        return len(self._columns)

    def of(self, x_1P: Tensor, state: Rows) -> list[tuple[Tensor, Rows, Rows]]:
        """Return for each piece its part of a row, its part of the state, and the state that is not cut."""
        if len(self._columns) == 1:
            return [(x_1P, state, {})]
        wide = [name for name, rows in state.items() if rows.shape == x_1P.shape]
        others = {name: rows for name, rows in state.items() if name not in wide}
        return [
            (x_1P[:, part], {name: state[name][:, part] for name in wide}, others) for part in self._columns
        ]

    def update(
        self, pieces: list[tuple[Tensor, Rows, Rows]], gradients: Sequence[Tensor], step: LocalStep
    ) -> None:
        """Take a step in what ``of`` returned, with a gradient for each tensor of the row; these may be overwritten."""
        grads = self._join(gradients)
        finish_gradient(step, [x for x, _, _ in pieces], grads, self._trained)
        for (x, state, others), grad, part in zip(pieces, grads, self._columns, strict=True):
            # Every piece must find a step counter as it was before the step.
            if part is not self._columns[-1]:
                others = {name: rows.clone() for name, rows in others.items()}
            call_optimizer_update(step.optimizer, x, grad, state | others if others else state, step.lr)

    def _join(self, gradients: Sequence[Tensor]) -> list[Tensor]:
        """Return the gradient of each piece."""
        network = self._network
        for a, b in () if self._joined else self._tensors:
            sizes = network.sizes[a:b]
            joined_1P = None if a in self._large else torch.empty(1, sum(sizes), device=network.device)
            self._joined.append(joined_1P)
            if joined_1P is not None:
                self._places += map(Tensor.view, joined_1P[0].split(sizes), network.shapes[a:b])
        if self._small:
            torch._foreach_copy_(self._places, [gradients[i] for i in self._small])
        large = iter(_unaliased_gradient_rows([gradients[i] for i in self._large], self._hooked))
        return [next(large) if joined is None else joined for joined in self._joined]


class StackSegments(RowSegments):
    """As ``RowSegments``, for the rows and gradients [C, ...] of a stack."""

    def _join(self, gradients: Sequence[Tensor]) -> list[Tensor]:
        large = iter(_unaliased_gradient_rows([gradients[i] for i in self._large], False, len(gradients[0])))
        small = lambda a, b: torch.cat(
            [gradient.reshape(len(gradient), -1) for gradient in gradients[a:b]], 1
        )
        return [next(large) if a in self._large else small(a, b) for a, b in self._tensors]


class TensorListSgd:
    """As ``RowSegments``, by torch's ``foreach`` functions, for the steps of which ``suits`` holds.

    Args:
        network: the network.
    """

    def __init__(self, network: NetworkFunction) -> None:
        self._network = network

    @staticmethod
    def suits(step: LocalStep) -> bool:
        """Return whether a step is one of SGD with the same numbers for all clients, from the loss's gradient alone."""
        optimizer = step.optimizer
        if (
            step.term is not None
            or step.clip_norm is not None
            or not has_valid_shortcut(optimizer, "formula")
        ):
            return False
        if is_user_optimizer(optimizer) or any(
            isinstance(a, Tensor) for a in (step.lr, *vars(optimizer).values())
        ):
            return False
        return as_sgd_formula(optimizer) is not None and can_vary_lr_per_step(optimizer)

    def of(self, x_1P: Tensor, state: Rows) -> tuple[list[Tensor], list[Tensor], Rows]:
        """Return views of each parameter and of its velocity, if there is one; and the state."""
        network = self._network
        views = lambda rows_1P: list(network.unflatten_parameters(rows_1P[0]).values())[
            : len(network.columns)
        ]
        return views(x_1P), views(state["velocity"]) if "velocity" in state else [], state

    def update(
        self, pieces: tuple[list[Tensor], list[Tensor], Rows], gradients: Sequence[Tensor], step: LocalStep
    ) -> None:
        """See ``RowSegments.update``."""
        parameters, velocities, state = pieces
        formula: Any = step.optimizer.formula(state, step.lr)
        # A single gradient in another memory format would make torch launch a kernel for each tensor.
        gradients = [gradient.contiguous() for gradient in gradients[: len(parameters)]]
        if formula.decay:
            gradients = torch._foreach_add(gradients, parameters, alpha=formula.decay)
        if not velocities:
            torch._foreach_add_(parameters, gradients, alpha=-step.lr)
            return
        torch._foreach_mul_(velocities, formula.momentum)
        torch._foreach_add_(velocities, gradients)
        torch._foreach_add_(parameters, velocities, alpha=-step.lr * formula.velocity)
        if formula.gradient:
            torch._foreach_add_(parameters, gradients, alpha=-step.lr * formula.gradient)


class PerLayerSegments:
    """As ``RowSegments``, for settings by layer: the optimiser has its own parts, and takes the gradients as they are.

    Args:
        network: the network.
        optimizer: the settings.
    """

    def __init__(self, network: NetworkFunction, optimizer: ByLayer) -> None:
        self._hooked = bool(network.hooked)
        self._optimizer = optimizer

    def of(self, x_1P: Tensor, state: Rows) -> tuple[list[Tensor], list[tuple[list[Tensor], Rows]]]:
        """Return views of each parameter, and the optimiser's parts."""
        return [x_1P[:, part] for part in self._optimizer.columns], self._optimizer.cut(x_1P, state)

    def update(
        self,
        pieces: tuple[list[Tensor], list[tuple[list[Tensor], Rows]]],
        gradients: Sequence[Tensor],
        step: LocalStep,
    ) -> None:
        """See ``RowSegments.update``."""
        views, parts = pieces
        optimizer = self._optimizer
        grads = _unaliased_gradient_rows(gradients[: len(views)], self._hooked)
        joined = finish_gradient(
            step, views, grads, optimizer.columns[-1].stop, optimizer.concat_gradients_by_group
        )
        optimizer.take(parts, joined, step.lr)


def _unaliased_gradient_rows(gradients: Sequence[Tensor], hooked: bool, rows: int = 1) -> list[Tensor]:
    """Return gradients as rows that share no memory.

    Autograd returns one tensor for both parameters of a sum, and a hook may keep the one that it has seen.
    """
    memories = [g.untyped_storage().data_ptr() for g in gradients]
    shared = hooked or len(set(memories)) < len(memories)
    return [
        (g.clone(memory_format=torch.contiguous_format) if shared else g.contiguous()).view(rows, -1)
        for g in gradients
    ]
