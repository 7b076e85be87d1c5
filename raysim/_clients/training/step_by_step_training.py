"""A round's local steps one at a time, for rules whose clients train several models on the same batches."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import torch
from torch import Tensor

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.local_step import apply_post_step_updates, compute_step_gradient
from raysim._clients.batches import Batches
from raysim._clients.client_blocks import PerClientOverrides
from raysim._clients.cohort import Cohort
from raysim._clients.datasets.epoch_position import advance_step_counters, epoch_shuffle_keys
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.regularisers import Term
from raysim._clients.training.per_trial_hyperparameters import slice_hyperparameters
from raysim._clients.training.row_arithmetic import is_zero
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.optimizer_calls import (
    call_optimizer_update,
    state_of_first_clients,
)
from raysim._core.optimizer_interface import Coefficient, Rows

SECOND_DRAW = 1 << 48  # added to the round, for keys that no other round has


class SingleStep:
    """One local step of a block's clients, or of the first of them if the others have finished.

    Methods take rows of the whole block and use those of the clients that take the step.

    Args:
        number: index of the step in its round.
        backend: computes gradients.
        batch: the clients' examples.
        step: their optimiser and learning rate.
    """

    def __init__(self, number: int, backend: Backend, batch: Batch, step: LocalStep) -> None:
        self.number = number
        self.clients = len(batch.y_CB)
        self._backend = backend
        self._batch = batch
        self._step = step
        self.gradients = 0  # computed so far
        self.loss_C = torch.zeros(self.clients, device=batch.y_CB.device)  # at the first point evaluated

    @property
    def lr(self) -> Coefficient:
        """Learning rate: a number, or a column [C, 1]."""
        return self._step.lr

    def of(self, value: Coefficient) -> Coefficient:
        """These clients' part of a column or of rows; a number unchanged."""
        return slice_hyperparameters(value, 0, self.clients)

    @torch.no_grad()
    def gradient(self, at_CP: Tensor, term: Term | None = None) -> Tensor:
        """Gradient of each client's loss on its batch, plus the term's, clipped, [C, P].

        The next call may overwrite it.
        """
        at_CP = at_CP[: self.clients]
        backend = self._backend
        step = self._step if term is None else replace(self._step, term=term.rows(0, self.clients))
        loss_C, grad_CP, _ = compute_step_gradient(
            backend, at_CP, backend.perturbed(at_CP, self._batch), step
        )
        if not self.gradients:
            self.loss_C = loss_C
        self.gradients += 1
        return grad_CP

    @torch.no_grad()
    def move(self, x_CP: Tensor, grad_CP: Tensor, state: Rows) -> None:
        """Take a step of the local optimiser in ``x_CP`` and in its state; ``grad_CP`` may be overwritten."""
        first = state_of_first_clients(state, self.clients)
        x_CP = x_CP[: self.clients]
        optimizer = self._step.optimizer
        # These gradients mix several models' and terms, so only weight decay is a reason to skip parameters.
        decays = not is_zero(getattr(optimizer, "weight_decay", 0.0))
        skipped = self._backend.without_gradient(optimizer, x_CP, first) if decays else ()
        call_optimizer_update(optimizer, x_CP, grad_CP[: self.clients], first, self.lr)
        apply_post_step_updates(self._step, x_CP, skipped, None)


def _second_draw(cohort: Cohort) -> Batches:
    first = cohort.batches(0, len(cohort))
    worker = cohort.worker
    if worker.local.privacy or not worker.local.shuffle:  # each gradient draws its own batch, or none does
        return first
    draws = PerClientOverrides(draw_C=cohort.tasks.draw_C)
    key_C = worker.client_random_keys_on_cpu(cohort.round + SECOND_DRAW, cohort.ids_C, draws)
    sequences = cohort.sequences("" if first.full else "second draw")
    second = Batches(
        worker.local,
        first.examples,
        cohort.ids_C,
        key_C,
        worker.width,
        first.keys,
        first.draws,
        first.steps_C,
        sequences,
    )
    if sequences or not worker.local.keeps_place:
        return second
    round_C = cohort.tasks.rounds(cohort.round, len(cohort))
    first_C = advance_step_counters(cohort.state, round_C, cohort.steps_C, cohort.device)
    order_C = epoch_shuffle_keys(worker.seed, cohort.ids_C, "second draw")
    return second.from_batch(worker.local, worker.examples.shards.start_N[cohort.ids_C], first_C, order_C)


def single_steps(cohort: Cohort, other_batches: bool = False) -> Iterator[SingleStep]:
    """The round's local steps, one after the other, on the batches of ``Cohort.train`` or on a second draw."""
    batches = _second_draw(cohort) if other_batches else cohort.batches(0, len(cohort))
    worker = cohort.worker
    total_C = torch.zeros(len(cohort), device=cohort.device)
    most = 0
    for k in range(batches.steps):
        step = SingleStep(
            k, worker.backend, batches.at(k), cohort.scheduled_step.rows(0, batches.active(k)).at(k)
        )
        yield step
        total_C[: step.clients] += step.loss_C
        most = max(most, step.gradients)
    if most:  # gradients from ``Cohort.gradient`` are counted there
        objective = worker.local.objective
        cohort.work.rounds += most * (1 + (objective.gradients if objective else 0))
        cohort.report("train_loss", total_C / torch.from_numpy(batches.steps_C).to(total_C))
