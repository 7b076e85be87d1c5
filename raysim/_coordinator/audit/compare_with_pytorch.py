"""Train one client for a few steps in the run's backend and in plain PyTorch, and compare the results.

The steps have the client's real batches. The optimiser is of the run's kind, with a learning rate at which a wrong
gradient stands out from rounding. Rounding is measured where it matters: in deep networks with batch normalisation it
changes gradients by half.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends import Backend
from raysim._clients.backends.batches_in_client_order import iter_batches_by_client
from raysim._clients.backends.gradient_accumulation import iter_client_microbatches
from raysim._clients.batches import Batches
from raysim._clients.client_blocks import ALIKE
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.batch_norm_buffers import PARTS
from raysim._clients.neural_network.checks.explain_layer_errors import error_summary_line
from raysim._clients.neural_network.checks.plain_pytorch_steps import (
    PyTorchReference,
    StepBatch,
    uses_half_precision,
)
from raysim._clients.neural_network.functional_call import DRAWN
from raysim._clients.training.training_inputs_and_result import LocalStep, LocalTraining
from raysim._clients.worker import ClientWorker
from raysim._coordinator.audit.reference_optimizer import ReferenceOptimizer
from raysim._core.optimizer_interface import Velocity
from raysim._core.plugin import ConfigError

STEPS = 2
SAME, SAME_IN_HALF = 5e-4, 5e-2
"""Relative difference between two updates of a parameter, or two losses, that is always rounding; in 16 bits."""
NUDGE = 1e-5
"""Relative change of the parameters, about a hundred times their rounding, whose effect counts as rounding too."""
ELSEWHERE = 1e-3
"""Relative change of the parameters after which a fault must show again. Rounding would not."""


def perturb_weights(x_P: Tensor, share: float) -> Tensor:
    """Return a row whose numbers are changed by up to this share of their size."""
    factors = 1 + share * torch.arange(DRAWN, device=x_P.device).cos()
    return factors.repeat(-(-len(x_P) // DRAWN))[: len(x_P)].mul_(x_P)


class _TrainingResult(NamedTuple):
    """The client's mean loss, and the change of its row, [P]."""

    loss: Tensor
    change_P: Tensor


class TrainingAudit:
    """Some steps of one client.

    Args:
        worker: where it trains.
        ids_C: the client, after another with at least as many steps, which shares its stack.
        round: whose batches it takes.
        like: the run's step if it is one of SGD.
    """

    def __init__(self, worker: ClientWorker, ids_C: np.ndarray, round: int, like: Velocity | None) -> None:
        self._worker = worker
        network = self._network = worker.network
        backend = worker.backend.eager_backend()
        self._backend: Backend = type(backend)(network) if backend.objective else backend
        ids_C = ids_C if backend.stacks else ids_C[-1:]
        self._batches = _sample_round_batches(worker, ids_C, round)
        own = self._batches.part(len(ids_C) - 1, len(ids_C))
        self._steps = [
            StepBatch(x_B.clone(), y_B.clone(), key) for x_B, y_B, key in iter_batches_by_client(own)
        ]
        self._optimizer = ReferenceOptimizer(like)
        self._in_half = False

    def find_fault(self, x_P: Tensor) -> str:
        """Return how the backend differs from PyTorch at a row; "" if it does not.

        Raises:
            StateChanged: the network changes a tensor that rows do not hold.
        """
        are_copies = (len(x_B) > 1 and bool((x_B == x_B[0]).all()) for x_B, _, _ in self._steps)
        if self._network.statistics and any(are_copies):  # normalised, they would be nothing but rounding
            return ""
        return self._find_mismatch_at_weights(x_P) and self._find_mismatch_at_weights(
            perturb_weights(x_P, ELSEWHERE)
        )

    def _find_mismatch_at_weights(self, x_P: Tensor) -> str:
        expected = self._train_with_plain_torch(x_P)
        if expected is None:
            return ""
        try:
            off_L = torch.stack(
                [self._result_distances(expected, end) for end in self._train_with_backend(x_P)]
            ).amax(0)
        except ConfigError:  # a refusal, which the run itself gives if it meets such a batch
            return ""
        except Exception as error:  # PyTorch trained the network, so the backend is the cause
            if is_out_of_memory(error):
                raise
            return error_summary_line(error)
        limit_L = least_L = self._minimum_tolerances(x_P, expected)
        for nudge in (NUDGE, -NUDGE):  # a ReLU at its kink switches in one of two directions
            if (off_L <= limit_L).all():
                return ""
            other = self._train_with_plain_torch(perturb_weights(x_P, nudge))
            if other is None:
                return ""
            limit_L = torch.maximum(limit_L, least_L + 3 * self._estimate_rounding_error(expected, other))
        excess_L = (off_L / limit_L).nan_to_num(torch.inf)
        # A wrong gradient spoils those of the layers before it, and after a step all others a little.
        worst = int(excess_L[1:].argmax())
        if excess_L[1 + worst] > 1:
            return f"'{self._network.names[worst]}' has other values after local steps"
        return "the loss differs" if excess_L[0] > 1 else ""

    def _minimum_tolerances(self, x_P: Tensor, expected: _TrainingResult) -> Tensor:
        """Return the distances that are rounding in any network."""
        network = self._network
        moved = expected.change_P[: network.P - network.statistics].norm()
        # A parameter whose gradient is zero in theory has only the rounding of the others.
        share_L = torch.tensor([0, *network.sizes], device=x_P.device).div(network.P).sqrt()
        size_L = self._lengths(expected) + 0.1 * share_L * moved
        # A small loss is a difference of large logits.
        start_L = self._lengths(_TrainingResult(x_P.new_tensor(10.0), x_P))
        after = network.unflatten_parameters(x_P + expected.change_P) if network.statistics else {}
        for layer in network.running.names:  # a mean of zero has the rounding of the values that cancel in it
            mean, variance = (f"{layer}.{part}".lstrip(".") for part in PARTS)
            start_L[1 + network.names.index(mean)] += 10 * after[variance].abs().sum().sqrt()
        return (SAME_IN_HALF if self._in_half else SAME) * size_L + 1e-6 * start_L + 1e-7

    def _estimate_rounding_error(self, expected: _TrainingResult, other: _TrainingResult) -> Tensor:
        """Return the distances between two results of PyTorch. Where one tensor is uncertain, others may be too."""
        off_L = self._result_distances(expected, other)
        size_L = self._lengths(expected)
        trained = slice(1, 1 + len(self._network.columns))
        share = off_L[trained].norm() / size_L[trained].norm().clamp(min=1e-30)
        return torch.maximum(off_L, share * size_L)

    def _lengths(self, end: _TrainingResult) -> Tensor:
        """Return the size of the loss, then the length of each tensor of a row, [1 + tensors]."""
        return torch.stack([end.loss.abs(), *torch._foreach_norm(end.change_P.split(self._network.sizes))])

    def _result_distances(self, one: _TrainingResult, other: _TrainingResult) -> Tensor:
        return self._lengths(_TrainingResult(one.loss - other.loss, one.change_P - other.change_P))

    def _train_with_plain_torch(self, x_P: Tensor) -> _TrainingResult | None:
        """Train a plain copy; None if PyTorch cannot, or if the result is not finite."""
        modules = self._worker.modules
        module, tensors = modules.new(x_P)
        self._network.running.follow(module)
        plain = PyTorchReference(module, self._network)
        losses = []
        with (
            torch.enable_grad(),
            global_random_generators.seed_generators_inside("audit"),
            self._optimizer.temporary_state(),
        ):
            for step in self._steps:
                loss = self._backward_on_batch(plain, step)
                if loss is None or not self._optimizer.step(tensors):
                    return None
                losses.append(loss)
        modules.check_unfrozen_parameters(module)
        module.zero_grad()
        modules.check_untracked_changes(module)
        change_P = torch.empty_like(x_P)
        modules.read(modules.tensors(module), change_P)
        end = _TrainingResult(torch.stack(losses).mean(), change_P.sub_(x_P))
        return end if bool((end.loss + end.change_P.sum()).isfinite()) else None

    def _backward_on_batch(self, plain: PyTorchReference, step: StepBatch) -> Tensor | None:
        """Give the module's parameters the gradient of a step, and return its loss; None if that fails."""
        plain.module.zero_grad()
        losses = []
        try:
            for x_B, y_B, key, share in iter_client_microbatches(
                self._network, *step, self._batches.at_once or len(step.y_B)
            ):
                loss = share * plain.loss(StepBatch(x_B, y_B, key))
                self._in_half = self._in_half or uses_half_precision(loss)
                loss.backward()
                losses.append(loss.detach())
        except Exception as error:  # a user's network may raise anything
            if is_out_of_memory(error):
                raise
            return None
        return torch.stack(losses).sum()

    def _train_with_backend(self, x_P: Tensor) -> Iterator[_TrainingResult]:
        """Train as ``Averaging`` does: with a sum of the changes, where rows allow that.

        A sum with a factored layer takes other loops than rows do, so then both are tried.
        """
        same = self._optimizer.same
        step = LocalStep(same, same.lr, device=x_P.device)
        sums = self._worker.layout.plain
        yield self._train(x_P, step, sums)
        if sums and self._backend.factors(self._batches, step):
            yield self._train(x_P, step, sums=False)

    def _train(self, x_P: Tensor, step: LocalStep, sums: bool) -> _TrainingResult:
        clients = len(self._batches.steps_C)
        weight_C = None
        if sums:
            weight_C = x_P.new_zeros(clients)
            weight_C[-1] = 0.5
        training = LocalTraining(
            x_CP=self._worker.buffer(clients),
            start=x_P,
            batches=self._batches,
            step=step,
            change=True,
            weight_C=weight_C,
        )
        with global_random_generators.seed_generators_inside("audit"):
            reports, total_P = self._backend.train(training)
        change_P = training.x_CP[-1] if total_P is None else total_P.mul_(2)
        return _TrainingResult(reports["train_loss"][-1], change_P)


def _sample_round_batches(worker: ClientWorker, ids_C: np.ndarray, round: int) -> Batches:
    """Return a few consecutive batches of a round, which end with the last client's short one if it has one."""
    network = worker.network
    key_C = worker.keys(round, ids_C, ALIKE)
    width = worker.largest_batch() if worker.backend.stacks else None  # as beside larger clients
    steps_C = worker.local.steps_of(worker.examples.shards.sizes_N[ids_C])
    sequences = worker.sequences(worker.local, round, ids_C, steps_C)
    batches = Batches(
        worker.local,
        worker.examples,
        ids_C,
        key_C,
        width,
        network.needs_rng_keys,
        network.draws,
        steps_C,
        sequences,
    )
    batches.augment = None  # a user's transform would draw other numbers the second time
    batches.trials = (
        1000  # so that a first layer is factored if it can be, though that pays only for more clients
    )
    steps = int(batches.steps_C[-1])
    size = int(batches.in_epoch_C[-1])
    in_epoch = -(-size // (worker.local.examples_per_step or size))
    first = max(0, min(in_epoch, steps) - STEPS)
    return batches.during(range(first, min(first + STEPS, steps)))
