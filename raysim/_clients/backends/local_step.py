"""One local step: batch gradient, the rule's regulariser (``Term``), clipping, the optimiser's update, and ``Pull``.

All backends and all rules' gradients go through here. Only torch's own optimisers (``user_training/training_loop.py``)
and the Numba loops (``_clients/numba_kernels/full_gradient_optimizer_steps.py``) reimplement it, for the features that
their backends list.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import torch
from torch import Tensor
from torch.linalg import vector_norm

from raysim._clients.backends import gradient_accumulation
from raysim._clients.backends.gradient_backend import GradientBackend, Saved
from raysim._clients.dpsgd.poisson_batch import Lot
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.regularisers import Term
from raysim._clients.training.row_arithmetic import is_zero
from raysim._clients.training.training_inputs_and_result import LocalStep, freeze_columns
from raysim._clients.work_counts import FORWARD
from raysim._core import streams
from raysim._core.optimizer_calls import (
    call_optimizer_step,
)
from raysim._core.optimizer_interface import Optimizer, Rows

_ADDED = 1e-6  # epsilon added to a gradient's norm, as in PyTorch


def compute_step_gradient(
    backend: GradientBackend, x_CP: Tensor, batch: Batch, step: LocalStep
) -> tuple[Tensor, Tensor, Tensor | None]:
    """Compute the gradient that an optimiser gets at ``x_CP``.

    Returns:
        The loss without the term, [C]; the gradient, [C, P], which is zero for running statistics and which the next
        call may overwrite; and the running statistics after the batch, [C, S], or None if there are none.
    """
    network = backend.network
    loss_C, grad_CP = gradient_accumulation.gradient(backend, x_CP, batch, step.loss)
    after_CS = network.without_statistics(grad_CP)
    finish_gradient(step, [x_CP], [grad_CP], network.P - network.statistics)
    return loss_C, grad_CP, after_CS


def finish_gradient(
    step: LocalStep,
    pieces: Sequence[Tensor],
    gradients: list[Tensor],
    T: int,
    join: Callable[[list[Tensor]], list[Tensor]] | None = None,
) -> list[Tensor]:
    """Add the term to the loss's gradient and clip the sum, in place; return its pieces.

    Args:
        step: the local step.
        pieces: consecutive columns of the clients' rows, [C, any width] each.
        gradients: the same columns of the gradient.
        T: number of trained columns. The others are running statistics, to which no term applies.
        join: regroups the pieces as the optimiser takes them.
    """
    if step.term is not None:
        _add_regulariser_gradient(step.term, pieces, gradients, T)
    for columns in step.frozen or ():
        (grad_CP,) = gradients  # only the common path freezes layers, and it has whole rows
        grad_CP[:, columns] = 0
    if join is not None:
        gradients = join(gradients)
    if step.clip_norm is not None:
        _clip_gradient_norms(gradients, step.clip_norm)
    return gradients


def _add_regulariser_gradient(
    term: Term, pieces: Sequence[Tensor], gradients: Sequence[Tensor], T: int
) -> None:
    """Add the regularisation term's gradient to the first ``T`` columns, which are the trained ones, in place."""
    first = 0
    for x, gradient in zip(pieces, gradients, strict=True):
        width = min(x.shape[1], T - first)
        if width == T == x.shape[1]:  # whole rows, for which slicing would only take time
            term.add_gradient(x, gradient)
        elif width > 0:
            term.in_columns(first, width).add_gradient(x[:, :width], gradient[:, :width])
        first += x.shape[1]


def _clip_gradient_norms(gradients: Sequence[Tensor], largest: float) -> None:
    """Limit the norm of each client's gradient as ``clip_grad_norm_`` does, without waiting for a GPU."""
    norms = [vector_norm(piece, dim=1, keepdim=True) for piece in gradients]
    norm_C1 = norms[0] if len(norms) == 1 else vector_norm(torch.cat(norms, 1), dim=1, keepdim=True)
    factor_C1 = (largest / (norm_C1 + _ADDED)).clamp_(max=1)
    for piece in gradients:
        piece.mul_(factor_C1)


def apply_post_step_updates(step: LocalStep, x_CP: Tensor, skipped: Saved, after_CS: Tensor | None) -> None:
    """After the optimiser's update, restore parameters without a gradient, set running statistics, apply the pull."""
    for view, values in skipped:
        view.copy_(values)
    if after_CS is not None:
        x_CP[:, -after_CS.shape[-1] :] = after_CS
    if step.pull is not None:
        step.pull.apply(x_CP)


def can_skip_unused_parameters(optimizer: Optimizer, term: Term | None) -> bool:
    """Return whether a step leaves out the parameters that have no gradient.

    As in ``torch.optim``, neither weight decay nor momentum moves them. A term is a gradient for all parameters, and
    only weight decay is a reason to leave them out even then.
    """
    return term is None or not is_zero(getattr(optimizer, "weight_decay", 0.0))


@dataclass
class BatchObjective:
    """The clients' losses on one step's batch, as optimisers see them.

    Args:
        backend: computes them.
        batch: the step's examples.
        step: the local step, with its own learning rate.
    """

    backend: GradientBackend
    batch: Batch
    step: LocalStep
    loss_C: Tensor | None = None  # at the first point evaluated, without the term: this is reported
    after_CS: Tensor | None = None  # running statistics after the batch, at that point
    moving: tuple[Optimizer, Tensor, Rows] | None = None  # the step that is being taken
    skipped: Saved = ()  # its parameters and state that have no gradient, as they were
    passes: tuple[Tensor, Tensor] | None = None  # pass counts of all clients, and these clients' indices
    picks: list[tuple[Tensor, BatchObjective]] = field(
        default_factory=list
    )  # subsets from ``picked``, made before a gradient was taken for all clients

    def _count_passes(self, passes: float) -> None:
        """Add ``passes`` to these clients' counts of network passes, if they are being counted."""
        if self.passes is not None:
            passes_C, index_A = self.passes
            passes_C[index_A] += passes

    def take_step(self, x_CP: Tensor, state: Rows) -> Tensor:
        """Take the step in place, and return the loss before it, [C], without the term."""
        optimizer = self.step.optimizer
        if can_skip_unused_parameters(optimizer, self.step.term):
            self.moving = (optimizer, x_CP, state)
        with contextlib.ExitStack() as stack:
            if self.step.frozen:  # the state too, which may hold another point, as in schedule-free methods
                for rows in (x_CP, *state.values()):
                    stack.enter_context(
                        freeze_columns(rows, self.step.frozen if rows.shape == x_CP.shape else ())
                    )
            loss_C = call_optimizer_step(optimizer, self, x_CP, state, self.step.lr)
            if self.loss_C is None:
                self._merge_subset_results(x_CP)
            apply_post_step_updates(self.step, x_CP, self.skipped, self.after_CS)
        return loss_C if self.loss_C is None else self.loss_C

    def _merge_subset_results(self, x_CP: Tensor) -> None:
        """Collect losses and running statistics if the optimiser took gradients only for subsets of the clients.

        Each client gets those of its first gradient.
        """
        for index_A, some in reversed(self.picks):
            if some.loss_C is None:
                continue
            loss_C = x_CP.new_zeros(len(x_CP)) if self.loss_C is None else self.loss_C
            self.loss_C = loss_C.index_put((index_A,), some.loss_C)
            if some.after_CS is not None:
                x_CP[index_A, -some.after_CS.shape[1] :] = some.after_CS

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        """Loss [C] and gradient [C, P] at ``x_CP``."""
        self._count_passes(1)
        loss_C, grad_CP, after_CS = compute_step_gradient(self.backend, x_CP, self.batch, self.step)
        if self.loss_C is None:
            self.loss_C = loss_C
            self.after_CS = after_CS
            self.skipped = self.backend.without_gradient(*self.moving) if self.moving else ()
        if isinstance(self.batch, Lot):  # its loss is not private, so optimisers do not learn it
            return torch.full_like(loss_C, torch.nan), grad_CP
        return self._loss_with_regulariser(loss_C, x_CP), grad_CP

    def value(self, x_CP: Tensor) -> Tensor:
        """Loss [C] at ``x_CP``."""
        self._count_passes(FORWARD)
        return self._loss_with_regulariser(
            gradient_accumulation.value(self.backend, x_CP, self.batch, self.step.loss), x_CP
        )

    def key(self, purpose: str) -> Tensor:
        """A random key for each client, [C], for one purpose in this step."""
        assert self.batch.key_C is not None, "``Cohort`` gives keys to the steps of a user's own optimiser"
        return streams.key(self.batch.key_C, "optimizer", purpose)

    def _loss_with_regulariser(self, loss_C: Tensor, x_CP: Tensor) -> Tensor:
        """Return the loss plus the regularisation term, [C].

        The term's constants are included only for optimisers that use the loss's value, rather than compare losses.
        """
        term = self.step.term
        if term is None:
            return loss_C
        statistics = self.backend.network.statistics
        x_CT = x_CP[:, :-statistics] if statistics else x_CP
        return loss_C + (term.whole_value(x_CT) if self.step.optimizer.reads else term.value(x_CT))

    def picked(self, index_A: Tensor) -> BatchObjective:
        """The losses of the clients ``index_A`` (int64, increasing) alone, on the same examples and random keys."""
        if len(index_A) == len(self.batch.y_CB):
            return self
        passes = self.passes and (self.passes[0], self.passes[1][index_A])
        some = BatchObjective(
            self.backend, self.batch.picked(index_A), self.step.picked(index_A), passes=passes
        )
        if self.loss_C is None:
            self.picks.append((index_A, some))
        return some
