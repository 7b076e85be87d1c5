"""The backend ``private``: DP-SGD, which clips per-example gradients of a Poisson batch and adds noise.

This is the one place where clients learn from their examples under ``Local.privacy``. Ordinary batches are the
simulator's own measurements, and are computed as in ``loop``; ``Cohort.data`` does not hand them to rules.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.client_loop import Loop
from raysim._clients.dpsgd.batches_and_noise import fill_gaussian_noise
from raysim._clients.dpsgd.clipped_gradients import NUMBERS, TRIED, ClippedGradientSummer
from raysim._clients.dpsgd.poisson_batch import Lot, PoissonBatchSampler, SampledPoissonBatches
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._clients.training.training_inputs_and_result import LocalTraining, LocalTrainingResult
from raysim._core import streams
from raysim._core.interfaces import Loss
from raysim._core.losses import name_of
from raysim._core.machine.torch_internals import BatchNorm
from raysim._core.plugin import ConfigError


class Private(Loop):
    """Trains clients step by step: chains of linear layers all at once, other networks one after the other."""

    _sums: ClippedGradientSummer | None = None

    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """Train by ``gradient`` alone, without the loop's shortcut."""
        return Backend.train(self, training)

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Draw a batch for each client; return its loss, which is not private, and its private gradient."""
        if not isinstance(batch, Lot):
            return super().gradient(x_CP, batch)
        return self._noisy_clipped_gradient(x_CP, batch, None)

    def rule_gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> tuple[Tensor, Tensor]:
        """Likewise for a rule's loss, which sees one example at a time."""
        if not isinstance(batch, Lot):
            return super().rule_gradient(x_CP, batch, loss)
        return self._noisy_clipped_gradient(x_CP, batch, loss)

    def _noisy_clipped_gradient(
        self, x_CP: Tensor, batch: Lot, loss: BlockLoss | None
    ) -> tuple[Tensor, Tensor]:
        self.unused = []  # which parameters a batch reaches is private too, so all get noise
        sampler, grad_CP = batch.sampler, self.gradient_buffer(x_CP)
        drawn, privacy = sampler.draw(batch.place_C), sampler.privacy
        scale_C = torch.from_numpy((1 / drawn.expected_C).astype(np.float32)).to(x_CP.device)
        fill_gaussian_noise(grad_CP, drawn.noise_C, scale_C.unsqueeze(1) * (privacy.sigma * privacy.clip))
        if self.network.chain and not (
            loss or self.network.autocast or sampler.examples.augment or self.objective
        ):
            return self._add_clipped_linear_chain(grad_CP, x_CP, drawn, scale_C, sampler), grad_CP
        losses = [
            self._add_clipped_for_client(grad_CP[c], x_CP[c], drawn, c, sampler, loss)
            for c in range(len(x_CP))
        ]
        return torch.stack(losses) * scale_C, grad_CP

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Refuse the loss of a lot."""
        if isinstance(batch, Lot):
            raise ConfigError(
                "An optimiser asks for the loss on a batch, which Local.privacy does not protect. Use one that only "
                "needs gradients, such as SGD or Adam."
            )
        return super().value(x_CP, batch)

    def rule_value(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> Tensor:
        """Refuse the loss of a lot."""
        return self.value(x_CP, batch) if isinstance(batch, Lot) else super().rule_value(x_CP, batch, loss)

    def perturbed(self, x_CP: Tensor, batch: Batch) -> Batch:
        """Leave a lot as it is: the objective changes its examples once they are drawn."""
        return batch if isinstance(batch, Lot) else super().perturbed(x_CP, batch)

    def _add_clipped_linear_chain(
        self,
        grad_CP: Tensor,
        x_CP: Tensor,
        drawn: SampledPoissonBatches,
        scale_C: Tensor,
        sampler: PoissonBatchSampler,
    ) -> Tensor:
        """Add the clipped gradients of all clients at once, in padded batches; return their scaled losses, [C]."""
        chain, size_C = self.network.chain, np.array([len(index_B) for index_B in drawn.indices])
        assert chain is not None
        real_CB = np.arange(size_C.max()) < size_C[:, None]
        index_CB = np.zeros(real_CB.shape, np.int64)
        index_CB[real_CB] = np.concatenate(drawn.indices)
        weight_CB = torch.from_numpy(real_CB).to(x_CP.device) * scale_C.unsqueeze(1)
        numbers = len(x_CP) * sum(layer.inputs + layer.outputs for layer in chain.layers)
        at_once, loss_C = (
            _microbatch_size(NUMBERS[x_CP.device.type] // numbers, sampler),
            torch.zeros_like(scale_C),
        )
        weights, targets = chain.views(x_CP), chain.views(grad_CP)
        for first in range(0, int(size_C.max()), at_once):
            some = slice(first, first + at_once)
            batch = Batch(*_gather_examples(sampler, index_CB[:, some]), weight_CB[:, some])
            loss_C += chain.add_clipped_gradients(weights, targets, sampler.privacy.clip, batch)
        return loss_C

    def _add_clipped_for_client(
        self,
        grad_P: Tensor,
        x_P: Tensor,
        drawn: SampledPoissonBatches,
        c: int,
        sampler: PoissonBatchSampler,
        of_rule: BlockLoss | None,
    ) -> Tensor:
        """Add the clipped gradients of client c over its expected number of examples; return the sum of its losses."""
        examples, index_B, scale = sampler.examples, drawn.indices[c], 1 / int(drawn.expected_C[c])
        if self._sums is None:
            self._sums = ClippedGradientSummer(
                self.network, *examples.at(torch.arange(TRIED) % len(examples.y))
            )
        at_once, loss = _microbatch_size(self._sums.at_once, sampler), x_P.new_zeros(())
        for first in range(0, len(index_B), at_once):
            (x_B, y_B), key = _gather_examples(sampler, index_B[first : first + at_once]), None
            if of_rule or self.network.draws or examples.augment or self.objective:
                key = streams.key(int(drawn.key_C[c]), first).to(x_P.device)
                x_B = self._perturb_inputs(x_P, Batch(x_B[None], y_B[None], key_C=key[None]), sampler)
            if of_rule:
                assert key is not None
                batch = (x_B, y_B, key)
                loss += self._sums.add_clipped_for_rule_loss(
                    grad_P, x_P, batch, of_rule.of([c]), sampler.privacy.clip, scale
                )
                continue
            own = key if self.network.draws else None
            loss += self._sums.add(grad_P, x_P, x_B, y_B, own, sampler.privacy.clip, scale)
        return loss

    def _perturb_inputs(self, x_P: Tensor, batch: Batch, sampler: PoissonBatchSampler) -> Tensor:
        """Return one client's inputs after augmentation and objective, [B, ...].

        Each example is handed to them as a client of its own, so that they cannot mix examples, as mixup would.
        """
        assert batch.key_C is not None
        x_B1, augment = batch.x_CB.transpose(0, 1), sampler.examples.augment
        keys = lambda purpose, key=batch.key_C[0]: streams.bits(streams.key(key, purpose), len(x_B1))
        if augment:
            x_B1 = augment(x_B1, keys("augment"))
        if self.objective:
            of_client = lambda x_B1: self.input_gradient(x_P[None], replace(batch, x_CB=x_B1.transpose(0, 1)))
            x_B1 = self.objective.inputs(
                lambda x_B1: of_client(x_B1).transpose(0, 1), x_B1, keys("objective")
            )
        return x_B1[:, 0]


def _microbatch_size(fit: int, sampler: PoissonBatchSampler) -> int:
    """Return how many of a client's examples pass the network together, if so many fit into memory."""
    local = sampler.local
    return max(1, min(fit, local.batch_size or fit) if local.accumulate > 1 else fit)


def _gather_examples(sampler: PoissonBatchSampler, index: np.ndarray) -> tuple[Tensor, Tensor]:
    """Return the inputs and targets at some positions, in memory that the next call may overwrite."""
    examples, flat = sampler.examples, torch.from_numpy(index.flatten())
    x, y = examples.take(flat.to(examples.device) if examples.in_memory else flat)
    return x.view(*index.shape, *x.shape[1:]), y.view(*index.shape, *y.shape[1:])


def require_independent_examples(network: NetworkFunction) -> None:
    """Refuse layers and losses through which one example changes the gradients of others.

    ``checks/purity.py`` has already refused all other networks that mix the examples of a batch.
    """
    network.train(True)
    for name, layer in network.module.named_modules():
        mixes = isinstance(layer, BatchNorm) and (layer.training or layer.running_mean is None)
        if mixes or name in network.running.names:
            raise ConfigError(
                f"The model's layer '{name}' ({type(layer).__name__}) computes statistics over several examples, "
                "which Local.privacy cannot protect. Use nn.GroupNorm or nn.LayerNorm (norm='group' in raysim's "
                "models), or .eval() on a pretrained layer."
            )
    if network.loss.of_batch:
        raise ConfigError(
            f"The loss {name_of(network.loss)} is one number for a whole batch, but Local.privacy clips the gradient "
            "of each example. Use a loss of single examples."
        )
    if _is_class_balanced_loss(network.loss):
        raise ConfigError(
            "ClassWeights.weights 'balanced' counts the labels of all training examples, which Local.privacy does not "
            "protect. Give the weights as numbers."
        )


def _is_class_balanced_loss(loss: Loss) -> bool:
    inner = (part for part in vars(loss).values() if isinstance(part, Loss))
    return getattr(loss, "_balances", False) or any(map(_is_class_balanced_loss, inner))
