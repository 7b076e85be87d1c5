"""An attack in which Byzantine clients copy an honest one."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from torch import Tensor

from raysim._exchange.channel.sender_state import Hostile
from raysim._exchange.channel.transform_base_classes import Attack


@dataclass(frozen=True)
class Mimic(Attack):
    """All Byzantine clients send the row of one honest client: the one with the lowest number in the cohort.

    No row is unusual, so no rule can identify them; but if clients' data differ, the copied client gets too much
    weight. The paper chooses the client along the direction in which honest rows differ most; this is the simplest
    form, which chooses any. If all clients take part in every round, it is always the same one. Its row is taken
    before any transform. In a cohort without honest clients, Byzantine ones send zeros.

    The attack knows what a real attacker could not: rounds with a Byzantine client train every client twice.

    Paper: Karimireddy, He, Jaggi, Byzantine-Robust Learning on Heterogeneous Datasets via Bucketing, 2022,
    https://arxiv.org/abs/2006.09365.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
    """

    example_fields = ({"hostile": 0.3},)

    watches = ("row",)

    hostile: Hostile

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return the honest client's row."""
        return known["row"].expand_as(rows_HP)
