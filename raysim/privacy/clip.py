"""Clip the rows that clients send."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field
from torch import Tensor

from raysim._core import streams
from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.plugin import MissingMethod, NonNegative, Positive
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Privacy
from raysim._exchange.channel.transform_server_context import ServerContext

_EXPONENT = 700.0  # larger ones overflow in exp


class Clipping(Privacy):
    """Scales rows by min(1, S / ||x_i||). Mechanisms that add noise ask it for S."""

    def limit(self, known: Mapping[str, Tensor]) -> float:
        """Return S from the server's state, or from what the server sent to clients."""
        raise MissingMethod.of(self, "limit")

    def shorten(self, rows_CP: Tensor, sender: Sender) -> Tensor:
        """Scale longer rows to length S in place, and return the original lengths, [C]."""
        limit = self.limit(sender.known)
        measured = rescale_for_safe_norm(rows_CP)
        length_C = (measured.size * measured.unit).squeeze(1)
        sender.report("clipped", (length_C > limit).float())
        torch.mul(measured.rows, measured.clipping_factor(limit), out=rows_CP)
        return length_C

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Scale longer rows to length S."""
        self.shorten(rows_CP, sender)
        return rows_CP, None


@dataclass(frozen=True)
class Clip(Clipping):
    """Clipping: x_i min(1, S / ||x_i||), so that no client's row has a norm above S. Clipping alone gives no privacy.

    The metric "clipped" is the share of clients with a longer row. With several clippings, it describes the last.

    Paper: McMahan, Ramage, Talwar, Zhang, Learning Differentially Private Recurrent Language Models, 2018,
    https://arxiv.org/abs/1710.06963.

    Args:
        norm: S, the largest L2 norm of a row.
    """

    example_fields = ({"norm": 0.5},)

    norm: Positive

    def limit(self, known: Mapping[str, Tensor]) -> float:
        """Return S."""
        return self.norm


@dataclass(frozen=True)
class AdaptiveClip(Clipping):
    """Clipping to an L2 norm that follows a quantile of the rows' norms. Clipping alone gives no privacy.

    x_i ← x_i min(1, S / ||x_i||);  b = (number of clients of the cohort with ||x_i|| <= S, + N(0, noise²)) / cohort;
    S ← S exp(-rate (b - quantile)) after the round, with S = initial at first.

    All clients have equal weight in b, whatever their weight in means. If clients send several rows per round
    (SCAFFOLD), all are clipped to the same S, and b counts the last. The metric "clip_norm" is the round's S,
    "clipped" the share of clients with a longer row. The one bit that each client reports about its row is not
    counted as traffic; S is.

    Paper: Andrew, Thakkar, McMahan, Ramaswamy, Differentially Private Learning with Adaptive Clipping, 2021,
    https://arxiv.org/abs/1905.03871.

    Args:
        initial: S in the first round.
        quantile: the share of rows to leave unclipped, above 0 and below 1.
        rate: how fast S adapts; it changes by a factor of at most about exp(rate) per round.
        noise: standard deviation of the noise on the number of clients, in clients; 0 reveals the exact number.
    """

    example_fields = ({"initial": 0.5},)

    initial: Positive
    quantile: Annotated[float, Field(gt=0, lt=1)] = 0.5
    rate: Positive = 0.2
    noise: NonNegative = 0.0

    @property
    def adds_privacy_noise(self) -> bool:  # type: ignore[override]
        """True if the number of short rows is hidden."""
        return self.noise > 0

    def limit(self, known: Mapping[str, Tensor]) -> float:
        """Return S as a float32, of which every client downloads 32 bits."""
        return float(known["norm"] if "norm" in known else torch.tensor(self.initial))

    def told(self, context: ServerContext) -> dict[str, Tensor]:
        """Send S to the clients."""
        return {"norm": torch.tensor([self.limit(context.state)])}

    def settle(self, context: ServerContext) -> None:
        """Compute S for the next round."""
        if "clipped" not in context.reports:  # no client sent anything
            return
        limit = self.limit(context.state)
        context.note("clip_norm", limit)
        short = context.number - float(context.reports["clipped"].sum())
        noise = float(streams.normal(streams.key(context.key, "quantile"))) if self.noise else 0.0
        b = (short + self.noise * noise) / context.number
        if context.expected:  # centred, so that a client more or less changes the count by a half
            b = (short - context.number / 2 + self.noise * noise) / context.expected + 0.5
        context.state["norm"] = torch.tensor(
            [limit * math.exp(min(-self.rate * (b - self.quantile), _EXPONENT))]
        )
