"""The backend ``inplace``: chains of linear layers, whose backward pass writes into parameters or momentum directly.

See ``neural_network/linear_chain_training.py``. Together with ``fused``, it is the fastest backend for such networks on
a CPU.
"""

from __future__ import annotations

from dataclasses import replace

import torch
from torch import Tensor

from raysim._clients.backends.backend import Backend, mean_loss_report
from raysim._clients.batches import Batches
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.linear_chain_training import LinearChain, multi_model_gradient_sum
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.optimizer_formulas import has_valid_shortcut
from raysim._clients.regularisers import Term
from raysim._clients.training.per_trial_hyperparameters import slice_hyperparameters
from raysim._clients.training.row_arithmetic import add, is_one, is_zero
from raysim._clients.training.training_inputs_and_result import (
    LocalStep,
    LocalTraining,
    LocalTrainingResult,
    Models,
)
from raysim._core.optimizer_interface import Accumulation, Coefficient, Objective, Rows


class InPlace(Backend):
    """Accumulates gradients directly into the optimiser's tensors, without storing them.

    Args:
        network: see ``Backend``.
        objective: see ``Backend``.
        chain: the network as a chain of linear layers, if it is not an ``nn.Sequential``.
    """

    autocasts = False
    shared_by_trials = True
    fast_features = frozenset({"term", "pull", "by_parameter", "factor_CKG", "objective", "augment"})

    def __init__(
        self, network: NetworkFunction, objective: Objective | None = None, chain: LinearChain | None = None
    ) -> None:
        super().__init__(network, objective)
        chain = chain or network.chain
        assert chain is not None  # ``choose_backend`` has checked it
        self.chain = chain

    @classmethod
    def refusal(cls, network: NetworkFunction, device: str) -> str:
        """Return an error message unless the network is a chain of linear layers; "" if it is."""
        if network.chain is not None:
            return ""
        return (
            "Execution.backend 'inplace' needs an nn.Sequential of Flatten, Linear and ReLU, Tanh or Sigmoid layers, "
            "and a loss that has its gradient as a closed form. Use 'auto', 'stacked' or 'loop' for this model."
        )

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Return loss and gradient, accumulated as in training but into a separate buffer."""
        grad_CP = self.gradient_buffer(x_CP)
        loss_C = self.chain.accumulate(self.chain.views(x_CP), self.chain.views(grad_CP), 0, 1, batch)
        return loss_C, grad_CP

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the loss from a forward pass alone."""
        return self.chain.value(self.chain.views(x_CP), batch)

    def outputs(self, x_CP: Tensor, x_CB: Tensor) -> Tensor:
        """Return the outputs of a forward pass, without the loss."""
        return self.chain.outputs(self.chain.views(x_CP), x_CB).mT

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the gradient with respect to the inputs, by a full backward pass."""
        return self.chain.input_gradient(self.chain.views(x_CP), batch)

    def total_gradient(self, x_P: Tensor, batch: Batch, weight_C: Tensor) -> Tensor:
        """Sum the gradients in one pass over all examples, each weighted by its share of its client's weight."""
        return self._weighted_gradient_sum(x_P, batch, weight_C)[0]

    @torch.no_grad()
    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """As ``Backend.train``, with shortcuts for plain SGD that avoid per-client models or copies of the start."""
        if trained := self.try_summed_sgd_step(training):
            return trained
        common = training.change and training.begin.dim() == 1
        total_C = self.try_train_as_deltas(training) if common else None
        if total_C is not None:
            return training.build_result(mean_loss_report(total_C, training.batches))
        return super().train(training)

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Run steps in place if they begin by accumulating the gradient; otherwise use ``Backend.train_steps``."""
        folds = step.term is None or not isinstance(step.term.scale, Tensor)
        if not (
            folds and self.can_use_fast_path(step, batches) and _can_accumulate_in_place(step, x_CP, state)
        ):
            return super().train_steps(x_CP, state, batches, step, start_P)
        chain = self.chain
        total_C = x_CP.new_zeros(len(x_CP))
        singly = ((batches.active(k), range(k, k + 1)) for k in range(batches.steps))
        for C, steps in batches.segments() if step.factor_CKG is None else singly:
            x = x_CP[:C]
            rows = {n: r[:C] for n, r in state.items()}
            now = step.rows(0, C).at(steps[0])
            accumulation = _step_accumulation(now, x, rows)
            assert accumulation is not None
            target, beta, alpha = accumulation
            if now.term is not None and target is x:  # x <- beta x - lr (grad + s x + b)
                beta = beta + alpha * now.term.scale
            weights = chain.views(x)
            targets = chain.views(target)
            for k in steps:
                at = chain.views(start_P.expand(C, -1)) if k == 0 and start_P is not None else weights
                batch = self.perturbed(x, batches.at(k))
                total_C[:C] += chain.accumulate(at, targets, beta, alpha, batch)
                if now.term is not None:
                    _add_regulariser_gradient(now.term, x, target, alpha)
                now.optimizer.settle(x, rows, now.lr)
                if now.pull is not None:
                    now.pull.apply(x)
        return total_C

    def try_train_as_deltas(self, training: LocalTraining) -> Tensor | None:
        """Run all local steps from a common start, and leave the updates in ``x_CP``.

        The first step of plain SGD is written to ``x_CP`` as -lr times the gradient, so that a client with a single
        step never has a row of parameters: this saves three of five passes over memory.

        Returns:
            Each client's summed losses, [C]; None, with nothing done, if the steps are not of plain SGD.
        """
        chain = self.chain
        x_CP = training.x_CP
        batches = training.batches
        step = training.step
        alpha = self._plain_sgd_scale(step, batches, x_CP)
        if alpha is None or int(batches.steps_C[-1]) == 0:
            return None
        start_P = training.begin
        at = chain.views(start_P.expand(len(x_CP), -1))
        total_C = chain.accumulate(at, chain.views(x_CP), 0, alpha, batches.at(0))
        if batches.steps > 1:
            more = x_CP[: batches.active(1)].add_(start_P)
            for C, steps in batches.segments(1):
                weights = chain.views(x_CP[:C])
                scale = slice_hyperparameters(alpha, 0, C)
                for k in steps:
                    total_C[:C] += chain.accumulate(weights, weights, 1, scale, batches.at(k))
            more.sub_(start_P)
        return total_C

    def try_summed_sgd_step(self, training: LocalTraining) -> LocalTrainingResult | None:
        """Return the weighted sum of single plain SGD steps, -lr times the total gradient; None for other steps."""
        start = training.start
        batches = training.batches
        weight_C = training.weight_C
        alpha = self.single_sgd_step_scale(training)
        if alpha is None or weight_C is None:
            return None
        models_VP, ends = start.in_order() if isinstance(start, Models) else (start.unsqueeze(0), [])
        if len(models_VP) == 1:
            total_P, loss_C = self._weighted_gradient_sum(models_VP[0], batches.at(0), weight_C)
        else:
            total_P, loss_C = self._joint_gradient(models_VP, ends, batches.at(0), weight_C)
        return LocalTrainingResult({"train_loss": loss_C}, total_P.mul_(alpha))

    def single_sgd_step_scale(self, training: LocalTraining) -> float | None:
        """Return -lr if only the sum of single plain SGD steps from global models is needed; None otherwise."""
        start = training.start
        if training.weight_C is None or not training.change:
            return None
        if (training.batches.steps_C != 1).any() or (isinstance(start, Tensor) and start.dim() > 1):
            return None
        alpha = self._plain_sgd_scale(training.step, training.batches, training.x_CP[:1])
        return None if isinstance(alpha, Tensor) else alpha

    def _plain_sgd_scale(self, step: LocalStep, batches: Batches, x_CP: Tensor) -> Coefficient | None:
        """Return -lr if the step is exactly x <- x - lr * gradient; None otherwise."""
        if not self.features(step, batches) <= {"augment"} or slice_hyperparameters(
            step.optimizer, 0, 1
        ).init(x_CP[:1]):
            return None
        accumulation = _step_accumulation(step, x_CP, {})
        plain = accumulation is not None and accumulation.target is x_CP and is_one(accumulation.beta)
        return accumulation.alpha if accumulation is not None and plain else None

    def _weighted_gradient_sum(self, x_P: Tensor, batch: Batch, weight_C: Tensor) -> tuple[Tensor, Tensor]:
        """The weighted sum of the clients' gradients, [P], and every client's loss, [C]."""
        chain = self.chain
        C, B = batch.x_CB.shape[:2]
        share_CB = (
            torch.full((C, B), 1 / B, device=x_P.device) if batch.weight_CB is None else batch.weight_CB
        )
        flat = lambda t_CB: t_CB.reshape(1, C * B, *t_CB.shape[2:])
        joint = Batch(flat(batch.x_CB), flat(batch.y_CB), flat(share_CB * weight_C.unsqueeze(1)))
        total_1P = torch.empty_like(x_P).unsqueeze(0)
        loss_CB = chain.accumulate_with_example_losses(
            chain.views(x_P.unsqueeze(0)), chain.views(total_1P), 0, 1, joint
        ).view(C, B)
        return total_1P[0], (loss_CB * share_CB).sum(1)

    def _joint_gradient(
        self, models_VP: Tensor, ends: list[int], batch: Batch, weight_C: Tensor
    ) -> tuple[Tensor, Tensor]:
        """As ``_weighted_gradient_sum``, for clients that are at different models."""
        C, B = batch.x_CB.shape[:2]
        share_CB = batch.weight_CB
        if share_CB is None:
            share_CB = torch.full((C, B), 1 / B, device=models_VP.device)
        share_n = (share_CB * weight_C.unsqueeze(1)).view(-1)
        x_n = batch.x_CB.flatten(0, 1)
        y_n = batch.y_CB.flatten(0, 1)
        total_P, loss_n = multi_model_gradient_sum(
            self.chain, models_VP, [end * B for end in ends], x_n, y_n, share_n
        )
        return total_P, (loss_n.view(C, B) * share_CB).sum(1)


def _can_accumulate_in_place(step: LocalStep, x_CP: Tensor, state: Rows) -> bool:
    """Return whether every step begins by adding the gradient into a tensor, also with per-client learning rates."""
    if step.factor_CKG is not None and (step.factor_CKG != step.factor_CKG[:1]).any():
        step = replace(step, lr=x_CP.new_ones(len(x_CP), 1))
    return _step_accumulation(step, x_CP, state) is not None


def _step_accumulation(step: LocalStep, x_CP: Tensor, state: Rows) -> Accumulation | None:
    """Return the update target <- beta * target + alpha * gradient with which a step begins; None if there is none.

    Optimisers may return it as a plain tuple.
    """
    accumulation = step.optimizer.accumulates(x_CP, state, step.lr)
    return (
        Accumulation(*accumulation)
        if accumulation and has_valid_shortcut(step.optimizer, "accumulates")
        else None
    )


def _add_regulariser_gradient(term: Term, x_CP: Tensor, target_CP: Tensor, alpha: Coefficient) -> None:
    """Add ``alpha`` times the gradient of the regularisation term to the target.

    If the target is ``x_CP`` itself, the caller has already folded the quadratic part into its decay factor.
    """
    if target_CP is not x_CP and not is_zero(term.scale):
        add(target_CP, x_CP, alpha * term.scale)
    if term.linear is not None:
        add(target_CP, term.linear, alpha)
