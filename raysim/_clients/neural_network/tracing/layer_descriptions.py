"""Stages: the layers that the backend ``fused`` trains, as plain sizes and positions.

A stage takes the numbers of an example in torch's order, whatever their shape, so reshaping needs none. Parameters are
given by their first column in a client's row. Frozen ones and other constants have columns from ``FROZEN`` down.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from torch import Tensor

NONE = -1
"""The column of a parameter that a layer does not have, and a pixel outside an image."""
FROZEN = -2
"""A constant that begins at position k of the graph's constants has the column ``FROZEN - k``."""


@dataclass(frozen=True)
class LinearStage:
    """y = W x + b."""

    inputs: int
    outputs: int
    weight: int
    bias: int

    @property
    def products(self) -> int:
        """Multiplications for one example."""
        return self.inputs * self.outputs


@dataclass(frozen=True, eq=False)
class Convolution:
    """A convolution.

    Args:
        channels: number of input channels.
        outputs: number of output channels.
        padded: pixels of the input with its padding.
        inside_N: where each pixel of the input is among them.
        window_Q: the first of them that the filters read, at each place of the output.
        kernel_RK: the pixels that they read from there, for each row of a filter.
        across: places in a row of the output.
        weight: column of the filters.
        bias: column of the bias.
        groups: number of equal shares of the channels, each of which only its share of the outputs reads.
    """

    channels: int
    outputs: int
    padded: int
    inside_N: np.ndarray
    window_Q: np.ndarray
    kernel_RK: np.ndarray
    across: int
    weight: int
    bias: int
    groups: int = 1

    @property
    def is_depthwise(self) -> bool:
        """True if there are several channels, and each has one filter of its own."""
        return 1 < self.groups == self.channels == self.outputs

    @property
    def weights(self) -> int:
        """Numbers in its filters."""
        return self.outputs * self.channels // self.groups * self.kernel_RK.size

    @property
    def products(self) -> int:
        """Multiplications for one example."""
        return self.weights * len(self.window_Q)


@dataclass(frozen=True, eq=False)
class Pooling:
    """The largest number or the mean in windows of each channel.

    Args:
        channels: their number.
        pixels: of the input.
        window_QK: the pixels of each window, ``NONE`` where it reaches beyond the image.
        share_Q: for a mean, the factor of each window's sum; None for the largest number.
    """

    channels: int
    pixels: int
    window_QK: np.ndarray
    share_Q: np.ndarray | None


@dataclass(frozen=True)
class Normalisation:
    """(x - mean) / sqrt(variance + eps) in groups of channels, then a gain and a bias for each channel.

    Args:
        channels: their number; layer normalisation has one for each number.
        groups: their number.
        eps: added to the variance.
        weight: column of the gains.
        bias: column of the biases.
        running: for batch normalisation, the place of the running means among the row's statistics, which the variances
            follow; ``NONE`` if each example has its own mean and variance.
        momentum: share of a batch in the running statistics.
    """

    channels: int
    groups: int
    eps: float
    weight: int
    bias: int
    running: int = NONE
    momentum: float = 0.0


@dataclass(frozen=True)
class Activation:
    """A function of each number alone.

    Args:
        name: of the function in ``_clients/numba_kernels/layers/activations.py``.
        a: its first constant.
        b: its second.
        rising: whether it never falls, so that max pooling may come before it.
    """

    name: str
    a: float = 0.0
    b: float = 0.0
    rising: bool = True


@dataclass(frozen=True)
class Dropout:
    """Dropout with the masks of ``keyed_random_functions.py``.

    Args:
        p: probability of dropping.
        channels: number of channels if these are dropped as a whole; 0 for single numbers.
        purposes: the key of the mask is ``streams.key(key, *purpose)`` for one purpose after the other, from the step's
            key.
    """

    p: float
    channels: int
    purposes: tuple[tuple[int | str, ...], ...]


@dataclass(frozen=True)
class Softmax:
    """The softmax of all numbers of an example, or its logarithm."""

    log: bool


@dataclass(frozen=True, eq=False)
class TokenShift:
    """Adds the same integers to every example's tokens, [tokens]."""

    offset: np.ndarray


@dataclass(frozen=True)
class Embedding:
    """A vector for each token.

    Args:
        number: different tokens.
        width: numbers in a vector.
        weight: column of the vectors.
        padding: a token whose vector gets no gradient, or ``NONE``.
    """

    number: int
    width: int
    weight: int
    padding: int


@dataclass(frozen=True, eq=False)
class Gather:
    """Numbers of the input in another order, some perhaps twice or not at all.

    Args:
        index: where each output is in the input; ``NONE`` for a zero.
        channels: of the output.
    """

    index: np.ndarray
    channels: int


@dataclass(frozen=True, eq=False)
class BinaryOpStage:
    """A function of each number and of one of a second operand.

    Args:
        name: of the function in ``_clients/numba_kernels/layers/binary_operations.py``.
        index: for each number, where the other one is in the second operand.
        weight: column of the second operand; ``NONE`` if it is the stage's second input.
        a: the function's first constant.
        b: its second.
    """

    name: str
    index: np.ndarray
    weight: int = NONE
    a: float = 1.0
    b: float = 1.0


@dataclass(frozen=True, eq=False)
class Concatenation:
    """The numbers of several inputs together.

    Args:
        place: where they are in the output, one input after the other.
        channels: of the output.
    """

    place: np.ndarray
    channels: int


Stage = (
    LinearStage | Convolution | Pooling | Normalisation | Activation | Dropout | Softmax | TokenShift | Embedding
    | Gather | BinaryOpStage | Concatenation
)  # fmt: skip


class Node(NamedTuple):
    """A stage and the results that it takes. Result 0 is the example, and k + 1 is of node k."""

    stage: Stage
    inputs: tuple[int, ...]


@dataclass(frozen=True, eq=False)
class Graph:
    """A network as stages. All results lead to the last one, which is the network's.

    Args:
        nodes: in the order of the forward pass.
        constants: the frozen parameters and buffers that they read.
    """

    nodes: list[Node]
    constants: list[Tensor]

    @property
    def stages(self) -> list[Stage]:
        """The stages of all nodes."""
        return [node.stage for node in self.nodes]

    def result_use_counts(self) -> Counter[int]:
        """Return how often each result is taken."""
        return Counter(result for node in self.nodes for result in node.inputs)

    def split_into_chains(self) -> list[list[Node]]:
        """Cut the nodes into runs in which each takes only the result of the one before, and no other node does."""
        uses = self.result_use_counts()
        chains: list[list[Node]] = []
        for k, node in enumerate(self.nodes):
            if not chains or node.inputs != (k,) or uses[k] > 1:
                chains.append([])
            chains[-1].append(node)
        return chains


def window_pixel_indices(axes: Sequence[np.ndarray], size: Sequence[int]) -> np.ndarray:
    """Return the pixels of an image's windows, [places, pixels in a window]; ``NONE`` for those outside.

    Args:
        axes: for each axis of the image, the coordinates that each place reads, [places, kernel].
        size: the image's length along each axis.
    """
    pixel_QK = np.zeros((1, 1), np.int64)
    for at_qk, length in zip(axes, size, strict=True):
        before, at = pixel_QK[:, None, :, None], at_qk[None, :, None, :]
        pixels = np.where((before != NONE) & (at >= 0) & (at < length), before * length + at, NONE)
        pixel_QK = pixels.reshape(math.prod(pixels.shape[:2]), -1)
    return pixel_QK
