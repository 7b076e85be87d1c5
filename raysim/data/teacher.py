"""Teacher-student regression."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core import streams
from raysim._core.interfaces import Data, Dataset
from raysim._core.losses import SquaredError
from raysim._core.plugin import Count, NonNegative


@dataclass(frozen=True)
class Teacher(Data):
    """Regression on the outputs of a random two-layer ReLU network, the teacher.

    y = (1/√width) Σ_j a_j max(0, w_j·x) + noise, with unit vectors w_j of uniform direction and a_j = ±1.

    Args:
        dimension: length of an input.
        width: hidden neurons of the teacher.
        examples: training examples.
        test: test examples; their targets have no noise.
        noise: standard deviation of the Gaussian noise on the training targets.
        sphere: inputs uniform on the unit sphere instead of N(0, I).
        positive: all a_j = 1, for students with non-negative output weights.
        seed: random seed for the teacher and the examples.

    Paper: Zhou, Ge, Jin, A Local Convergence Theory for Mildly Over-Parameterized Two-Layer Neural Network,
    2021, https://arxiv.org/abs/2102.02410
    """

    defines_loss: ClassVar[bool] = True

    dimension: Count = 20
    width: Count = 5
    examples: Count = 2000
    test: Count = 1000
    noise: NonNegative = 0.0
    sphere: bool = False
    positive: bool = False
    seed: int = 0

    def network(self) -> tuple[Tensor, Tensor]:
        """Return the teacher's weights: w [width, dimension] and a [width] without the 1/√width, both float64."""
        w = streams.normal(streams.key(self.seed, "teacher", "neurons"), self.width, self.dimension).double()
        sign = 2.0 * streams.integers(streams.key(self.seed, "teacher", "signs"), 2, self.width).double() - 1
        return w / w.norm(dim=-1, keepdim=True), torch.ones_like(sign) if self.positive else sign

    def numbers(self) -> float:
        """Return the minimum number of values that ``load()`` computes."""
        return (self.examples + self.test) * max(self.dimension, self.width) + self.width * self.dimension

    @use_torch_defaults()
    def load(self) -> Dataset:
        """Draw inputs and compute the teacher's outputs, [n, 1]."""
        x_train, y_train = self._draw_examples("train", self.examples)
        x_test, y_test = self._draw_examples("test", self.test)
        y_train += self.noise * streams.normal(streams.key(self.seed, "teacher", "noise"), self.examples, 1)
        arrays = (part.numpy() for part in (x_train, y_train, x_test, y_test))
        return Dataset(*arrays, loss=SquaredError(), outputs=1)

    def _draw_examples(self, part: str, number: int) -> tuple[Tensor, Tensor]:
        x = streams.normal(streams.key(self.seed, "teacher", part), number, self.dimension)
        if self.sphere:
            x = x / x.norm(dim=-1, keepdim=True)
        w, a = self.network()
        y = (x.double() @ w.T).relu() @ a / self.width**0.5
        return x, y.float().unsqueeze(-1)
