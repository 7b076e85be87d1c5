"""The interface of a backend: a way to compute local training. All backends give the same numbers, within rounding."""

from __future__ import annotations

from dataclasses import replace
from typing import ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends import gradient_accumulation
from raysim._clients.backends.gradient_backend import GradientBackend
from raysim._clients.backends.local_step import BatchObjective
from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.optimizer_formulas import has_variable_pass_count
from raysim._clients.skipped_work import IDLE
from raysim._clients.training.training_inputs_and_result import LocalStep, LocalTraining, LocalTrainingResult
from raysim._clients.work_counts import PASSES
from raysim._core import streams
from raysim._core.optimizer_calls import (
    init_optimizer_state,
    is_user_optimizer,
    state_of_first_clients,
)
from raysim._core.optimizer_interface import Objective, Optimizer, Rows


class Backend(GradientBackend):
    """Base class of backends, which compute gradients and run local training for a block of clients.

    A backend defines ``gradient``, ``value`` and ``input_gradient``, from which the common path takes any step. It may
    override ``train`` or ``train_steps`` with a faster path, for the steps for which ``can_use_fast_path`` holds.

    Args:
        network: the network and its loss.
        objective: changes the inputs of every batch; None for no change.
    """

    stacks: ClassVar[bool] = True
    """True if clients go through the network all at once."""
    fixed_width: ClassVar[bool] = False
    """True if all batches must be as wide as the widest."""
    block_scale: ClassVar[int] = 1
    """Factor for the block size on a CPU."""
    autocasts: ClassVar[bool] = True
    """False if it computes without torch's layers, and so in float32 only."""
    shared_by_trials: ClassVar[bool] = False
    """True if the trials of a sweep can train in it as one vectorised batch."""
    fallback: ClassVar[str] = ""
    """The backend to use instead, with a warning, if ``refusal`` rejects a network; "" to raise an error."""
    fast_features: ClassVar[frozenset[str]] = frozenset()
    """The ``features`` that its fast path can do."""

    def __init__(self, network: NetworkFunction, objective: Objective | None = None) -> None:
        super().__init__(network)
        self.objective = objective
        self._passes_C: Tensor | None = None  # network passes so far, if their number depends on the data
        self._idle_CK: Tensor | None = None  # steps in which a user's optimiser computed no loss

    @classmethod
    def refusal(cls, network: NetworkFunction, device: str) -> str:
        """Return why this backend cannot train a network on "cpu" or "cuda", as a message; "" if it can."""
        return ""

    def features(self, step: LocalStep, batches: Batches) -> set[str]:
        """Return ``LocalStep.features``, and "objective", "augment" and "accumulate" if the training has them."""
        others = {"objective": self.objective, "augment": batches.augment, "accumulate": batches.at_once}
        return step.features | {name for name, value in others.items() if value is not None}

    def can_use_fast_path(self, step: LocalStep, batches: Batches) -> bool:
        """Return whether this backend's fast path supports every feature that this training uses."""
        return self.features(step, batches) <= self.fast_features

    def perturbed(self, x_CP: Tensor, batch: Batch) -> Batch:
        """A step's batch with its inputs changed by the objective at the parameters ``x_CP``.

        All evaluations within the step use this batch. A batch without keys (all data) is not changed.
        """
        if self.objective is None or batch.key_C is None:
            return batch
        gradient = lambda x_CB: gradient_accumulation.input_gradient(self, x_CP, replace(batch, x_CB=x_CB))
        key_C = streams.key(batch.key_C, "objective")
        x_CB = (
            batch.x_CB.clone() if contains_user_code(self.objective) else batch.x_CB
        )  # it may be a view of the data
        return replace(batch, x_CB=self.objective.inputs(gradient, x_CB, key_C))

    # ---- local training --------------------------------------------------------------------------------------

    def factors(self, batches: Batches, step: LocalStep) -> bool:
        """Return whether this backend would sum these updates from a common start with a factored first layer.

        See ``factored_first_layer.py``.
        """
        return False

    def unpadded_gradient(
        self, at: Tensor, examples: ShardedTrainingSet, ids_C: np.ndarray, weight_C: Tensor | None
    ) -> Tensor | None:
        """Return the gradients on all examples of unequal clients; None if the backend needs a padded batch for that.

        Args:
            at: the point, [P] or [C, P], without running statistics.
            examples: the training set, which is not augmented.
            ids_C: the clients.
            weight_C: return the weighted sum, [P]; None for new rows, [C, P].
        """
        return None

    def eager_backend(self) -> Backend:
        """Return this backend, or an equivalent that does not compile, for optimisers that last only one round."""
        return self

    @torch.no_grad()
    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """Train a block of clients; the models are left in ``training.x_CP``, unless only their sum is needed."""
        x_CP = training.x_CP
        step = training.step
        begin = training.begin
        if not training.in_place:
            x_CP.copy_(begin)
        state = init_optimizer_state(step.optimizer, x_CP) if training.kept is None else training.kept
        for name in step.optimizer.counted:
            state[name].zero_()
        shared_P = begin if begin.dim() == 1 else None
        self._passes_C = self._idle_CK = None
        total_C = self.train_steps(x_CP, state, training.batches, step, shared_P)
        if training.change:
            x_CP.sub_(begin)
        reported = {
            name: state[name].reshape(len(x_CP), -1)[:, 0].clone() for name in step.optimizer.reported
        }
        reported |= self._pass_count_report(step.optimizer, training.batches)
        return training.build_result(self._loss_report(total_C, training.batches) | reported)

    def _loss_report(self, total_C: Tensor, batches: Batches) -> dict[str, Tensor]:
        """Return the mean loss of the steps that clients took, and ``IDLE`` if they could skip some."""
        if self._idle_CK is None:
            return mean_loss_report(total_C, batches)
        taken_C = torch.from_numpy(batches.steps_C).to(total_C) - self._idle_CK.sum(1)
        return {"train_loss": total_C / taken_C.clamp(min=1), IDLE: self._idle_CK}

    def _pass_count_report(self, optimizer: Optimizer, batches: Batches) -> dict[str, Tensor]:
        """Return the report ``PASSES`` if ``train_steps`` has counted the clients' passes; else an empty dict."""
        if self._passes_C is None:
            return {}
        more = self.objective.gradients if self.objective else 0
        each_C = self._passes_C / torch.from_numpy(batches.steps_C).to(self._passes_C)
        return {PASSES: (each_C + more) / (optimizer.gradients + more)}

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Run all local steps in order with ``local_step.py``. This is the common path, which supports everything.

        Args:
            x_CP: where each client starts; overwritten with where it ends.
            state: optimiser state, overwritten likewise.
            batches: the clients' batches.
            step: the local step.
            start_P: the row that all of ``x_CP`` are equal to; None where they differ.

        Returns:
            Each client's losses summed over its steps, [C], without the term.
        """
        total_C = x_CP.new_zeros(len(x_CP))
        passes_C = (
            torch.zeros_like(total_C, dtype=torch.float64)
            if has_variable_pass_count(step.optimizer)
            else None
        )
        self._passes_C = passes_C
        may_skip = passes_C is not None and is_user_optimizer(step.optimizer)
        self._idle_CK = total_C.new_zeros(len(x_CP), batches.steps, dtype=torch.bool) if may_skip else None
        for k in range(batches.steps):
            C = batches.active(k)
            on_batch = BatchObjective(self, self.perturbed(x_CP[:C], batches.at(k)), step.rows(0, C).at(k))
            if passes_C is not None:
                on_batch.passes = passes_C, torch.arange(C, device=x_CP.device)
            before_A = passes_C[:C].clone() if passes_C is not None and may_skip else None
            loss_A = on_batch.take_step(x_CP[:C], state_of_first_clients(state, C))
            if passes_C is not None and self._idle_CK is not None:
                self._idle_CK[:C, k] = passes_C[:C] == before_A
                loss_A = torch.where(self._idle_CK[:C, k], 0, loss_A)
            total_C[:C].add_(loss_A)
        return total_C


def mean_loss_report(total_C: Tensor, batches: Batches) -> dict[str, Tensor]:
    """Return ``{"train_loss": ...}`` with each client's summed loss divided by its number of steps, [C]."""
    return {"train_loss": total_C / torch.from_numpy(batches.steps_C).to(total_C)}
