"""An attack that stays within the spread of honest updates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from statistics import NormalDist

from torch import Tensor

from raysim._core.plugin import NonNegative
from raysim._exchange.channel.sender_state import Hostile
from raysim._exchange.channel.transform_base_classes import Attack


@dataclass(frozen=True)
class LittleIsEnough(Attack):
    """A little is enough: all Byzantine clients send μ - z σ, which is closer to the mean than many honest rows.

    μ and σ are the mean and standard deviation (divided by n, not n - 1) of each number that the honest clients of
    the cohort send, unweighted and before any transform.

    z=None uses the largest z that the paper expects to stay unnoticed. If m of the n clients in the cohort are
    hostile, they need s = ⌊n/2 + 1⌋ - m honest clients that are further from μ than they are, so z = Φ⁻¹((n - m -
    s)/(n - m)), which is slightly negative for a single Byzantine client and even n. If that is not finite: a hostile
    majority uses s = 1, with one honest client z = 0, and in a cohort without honest clients the Byzantine ones send
    zeros.

    σ is computed from the mean of squares in float32. It is inaccurate where honest rows agree to three digits or
    more, but then it is far smaller than μ.

    The attack knows what a real attacker could not: rounds with a Byzantine client train every client twice.

    Paper: Baruch, Baruch, Goldberg, A Little Is Enough: Circumventing Defenses For Distributed Learning, 2019,
    https://arxiv.org/abs/1902.06156.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        z: standard deviations from the mean, at least 0; None computes it from the numbers of clients.
    """

    example_fields = ({"hostile": 0.3}, {"hostile": 0.3, "z": 1.5})

    watches = ("mean", "std")

    hostile: Hostile
    z: NonNegative | None = None

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return the honest mean minus z standard deviations, the same for all."""
        z = max_unnoticed_z(*known["count"].tolist()) if self.z is None else self.z
        return (known["mean"] - z * known["std"]).expand_as(rows_HP)


def max_unnoticed_z(honest: int, clients: int) -> float:
    """Return the largest shift z, in standard deviations of honest updates, that is expected to stay unnoticed."""
    if honest <= 1:
        return 0.0
    supporters = max(1, clients // 2 + 1 - (clients - honest))
    return NormalDist().inv_cdf((honest - supporters) / honest)
