"""One value for selected clients, and another for all others."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from torch import Tensor

from raysim._core.plugin import ConfigError, Positive
from raysim._core.values_by_client_name import ClientList
from raysim._exchange.clock.base_classes import Distribution


@dataclass(frozen=True)
class Chosen(Distribution):
    """``value`` for some clients and ``others`` for the rest, for example one slow worker.

    Paper: none.

    Args:
        clients: the selected clients, by number or by name.
        value: the value for the selected clients.
        others: the value for all other clients.
    """

    example_fields = ({"clients": [0], "value": 0.1},)
    known: ClassVar[bool] = True

    clients: ClientList
    value: Positive
    others: Positive = 1.0

    def fit(self, clients: int) -> None:
        """Refuse clients that do not exist."""
        unknown = [i for i in self.clients if not isinstance(i, str) and i >= clients]
        if unknown:
            raise ConfigError(
                f"Chosen.clients names client {unknown[0]}, but the {clients} clients are numbered 0 to {clients - 1}. "
                "Give numbers among them, or names as text."
            )

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """Return one of the two values for each client."""
        return np.where(np.isin(ids_C, self.clients), self.value, self.others)
