"""The settings of DP-SGD. ``backends/dpsgd.py`` trains with them, and ``example_accounting.py`` computes ε."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import Field

from raysim._core.plugin import ConfigError, NonNegative, Plugin, Positive


@dataclass(frozen=True)
class DPSGD(Plugin):
    """DP-SGD, for ``Local.privacy``: whatever a client sends reveals little about any one of its examples.

    A client with n examples draws each of them with probability q = min(1, B / n), where B is the batch size of
    ``Local``, and computes g = (Σ_i g_i min(1, S / ||g_i||) + N(0, σ² S² I)) / (q n) from the gradients g_i of the
    drawn examples. Optimiser and rule use g in place of the gradient of a batch. Every g has its own batch and its own
    noise, also where a step takes several, as with ``SAM`` or ``Ditto``.

    Each client pays for its own gradients at its own q. The accountant adds them up, for data sets
    that differ by adding or removing one example. The metric "example_epsilon" is the ε of the client that lost most.

    ``Local.epochs`` only sets the number of steps. Augmentations and objectives apply to each example before clipping.
    A rule that needs all clients ends when the first has no budget left. With asynchronous rules or "equal time" the
    noise is planned for equally fast clients; a round in which a faster one would overspend is undone and ends the run.

    A batch takes one backward pass if all parameters are in linear layers, convolutions without groups, embeddings,
    ``LayerNorm`` and ``GroupNorm``. In other networks each example passes alone, which is several times slower.

    Paper: Abadi, Chu, Goodfellow, McMahan, Mironov, Talwar, Zhang, Deep Learning with Differential Privacy, 2016,
    https://arxiv.org/abs/1607.00133

    Args:
        clip: S, largest norm of an example's gradient, of all layers together; above 0.
        noise_multiplier: σ, at least 0; 0 only clips, and gives no privacy. None for the least noise with which no
            client exceeds ``epsilon`` in the planned rounds.
        epsilon: budget of each client, above 0. A client stops before a round that would exceed it. None for no limit.
        delta: δ at which ε is stated, in (0, 1). Choose it well below one over a client's number of examples.
        accountant: "rdp" for Rényi differential privacy, or "pld" for privacy loss distributions, which give a smaller
            ε. They need the package dp-accounting, and time for each size of client.
    """

    example_fields = ({"clip": 1.0, "noise_multiplier": 1.0}, {"clip": 1.0, "epsilon": 3.0})

    clip: Positive
    noise_multiplier: NonNegative | None = None
    epsilon: Positive | None = None
    delta: Annotated[float, Field(gt=0, lt=1)] = 1e-5
    accountant: Literal["rdp", "pld"] = "rdp"

    def check(self) -> None:
        """Require noise, or a budget from which it follows."""
        if self.noise_multiplier is None and self.epsilon is None:
            raise ConfigError(
                "DPSGD needs noise_multiplier, or epsilon to find the noise for a privacy budget."
            )
        if self.noise_multiplier == 0 and self.epsilon is not None:
            raise ConfigError(
                f"DPSGD.noise_multiplier is 0, with which a single step exceeds epsilon={self.epsilon:g}. Leave one of "
                "the two out."
            )

    @property
    def sigma(self) -> float:
        """The noise multiplier, as given or as found for the budget before the run."""
        assert self.noise_multiplier is not None
        return self.noise_multiplier
