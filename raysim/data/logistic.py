"""The logistic regression that papers compare decentralised methods on."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core import streams
from raysim._core.interfaces import Data, Dataset
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import Count, NonNegative, Positive


@dataclass(frozen=True)
class Logistic(Data):
    """Binary classification with labels from a different logistic model for each client.

    x ~ N(0, scale I), P(y = 1 | x) = 1 / (1 + exp(-x·w_i)), w_i = w + heterogeneity z_i with w, z_i ~ N(0, I)
    for client i. ``groups`` is the client; the test set is drawn from all clients in turn. The loss is cross-entropy
    over two outputs, whose difference is the logit.

    Args:
        clients: number of clients; partition them with ``ByGroup()``.
        dimension: length of an input.
        examples: training examples per client.
        test: test examples in all.
        scale: variance of each feature, above 0.
        heterogeneity: distance between the clients' models; 0 for one model and IID data.
        seed: random seed for the models and examples.

    Paper: Chen, Yuan, Zhang, Pan, Xu, Yin, Accelerating Gossip SGD with Periodic Global Averaging, 2021,
    https://arxiv.org/abs/2105.09080
    """

    clients: Count = 20
    dimension: Count = 10
    examples: Count = 8000
    test: Count = 2000
    scale: Positive = 10.0
    heterogeneity: NonNegative = 0.0
    seed: int = 0

    def numbers(self) -> float:
        """Return the minimum number of values that ``load()`` computes."""
        return (self.clients * self.examples + self.test) * self.dimension

    @use_torch_defaults()
    def load(self) -> Dataset:
        """Draw the examples, client by client."""
        ids = torch.arange(self.clients)
        w = self._draw_normal("model", torch.tensor(0), self.dimension)
        w_i = w + self.heterogeneity * self._draw_normal("offset", ids, self.dimension)
        x_train, y_train = self._draw_examples("train", w_i, self.examples)
        rounds = -(-self.test // self.clients)
        x_test, y_test = (
            part.transpose(0, 1).flatten(0, 1)[: self.test]
            for part in self._draw_examples("test", w_i, rounds)
        )
        return Dataset(
            x_train=x_train.flatten(0, 1).numpy(),
            y_train=y_train.flatten().numpy(),
            x_test=x_test.numpy(),
            y_test=y_test.numpy(),
            loss=CrossEntropy(),
            outputs=2,
            groups=ids.repeat_interleave(self.examples).numpy(),
        )

    def _draw_normal(self, purpose: str, ids: Tensor, *shape: int) -> Tensor:
        """Draw standard normal numbers; a client's do not depend on the number of clients."""
        return streams.normal(streams.key(self.seed, "logistic", purpose, ids), *shape)

    def _draw_examples(self, part: str, w_i: Tensor, number: int) -> tuple[Tensor, Tensor]:
        """Inputs [clients, number, dimension] and labels [clients, number]."""
        ids = torch.arange(self.clients)
        x = self.scale**0.5 * self._draw_normal(part, ids, number, self.dimension)
        chance = torch.sigmoid(x.double() @ w_i.double()[:, :, None]).squeeze(-1)
        coin = streams.uniform(streams.key(self.seed, "logistic", part, "coin", ids), number)
        return x, (coin < chance).to(torch.int64)
