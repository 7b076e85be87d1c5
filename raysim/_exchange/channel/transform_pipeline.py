"""The transforms and compressor between clients and server. ``downlink.py`` and ``uplink.py`` apply them in a round."""

from __future__ import annotations

import functools
from dataclasses import dataclass, field

import numpy as np
import torch
from torch import Tensor

from raysim._clients.client_kinds import Kinds
from raysim._clients.neural_network.batch_norm_buffers import without_last
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.transform_base_classes import Compressor, Transform, contraction


@dataclass(frozen=True)
class Channel:
    """The transforms and the compressor that an experiment's messages go through.

    Args:
        seed: the experiment's seed.
        uplink: transforms of the rows that clients send, in this order.
        downlink: compressor of the server's messages to all clients; None to send them in full.
        shapes: shapes of the model's parameters.
        statistics: number of running statistics, the last of these parameters. They are never compressed.
        names: names of the parameters.
        group_N: the group whose server each client exchanges with, from 0; None if there is a single server.
        kinds: the columns that each client has; None if all have the whole row.
        own_rule: the rule is the user's, and so may change a tensor in place after it has sent it.
        by_id: the rule sees its clients by increasing id; see ``at_server/sort_cohort_by_id.py``.
    """

    seed: int = 0
    uplink: tuple[Transform, ...] = ()
    downlink: Compressor | None = None
    shapes: tuple[torch.Size, ...] = ()
    statistics: int = 0
    names: tuple[str, ...] = ()
    group_N: np.ndarray | None = field(default=None, compare=False)
    kinds: Kinds | None = field(default=None, compare=False)
    own_rule: bool = False
    by_id: bool = False

    @functools.cached_property
    def group_sizes_G(self) -> np.ndarray:
        """Number of clients in each group."""
        assert self.group_N is not None
        return np.bincount(self.group_N)

    @property
    def P(self) -> int:
        """Length of a row."""
        return sum(shape.numel() for shape in self.shapes)

    @property
    def protects(self) -> bool:
        """True if a transform must see everything that clients send, including running statistics."""
        return any(transform.covers for transform in self.uplink)

    @property
    def trained_shapes(self) -> list[torch.Size]:
        """Shapes of the parameters that compressors see, without running statistics."""
        return NamedShapes(without_last(self.shapes, self.statistics), self.names)

    def cautions(self) -> list[str]:
        """Warnings for the user before a run."""
        compressors = [t for t in self.uplink if isinstance(t, Compressor)]
        texts = [text for c in compressors for text in c.cautions(self.trained_shapes)]
        if self.downlink is not None:
            texts += contraction("Simulation.downlink", self.downlink, self.trained_shapes)
        if (self.uplink or self.downlink) and self.P == 1:
            texts.append(
                "The model is a single number, as are counts and steps that some rules send (FedNova, SharedStep). "
                "Simulation.uplink cannot tell them apart and acts on both."
            )
        return texts


@dataclass(frozen=True)
class Message:
    """A value for all clients with an explicit size: they can derive it from the previous value and ``bits`` bits.

    Args:
        value: the value that client functions receive.
        bits: length that every client of the experiment downloads, even outside the cohort, to stay up to date.
    """

    value: Tensor
    bits: int
