"""The interface of probes, which measure clients and server during a run."""

from __future__ import annotations

from typing import ClassVar

from raysim._core.plugin import MissingMethod, Plugin
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.rule import Rule


class Probe(Plugin):
    """Measures numbers on evaluated rounds, without changing the run or its counted messages.

    Set ``after = True`` to measure the model after the round, which the other metrics of its row describe. Without it
    a probe sees the model that the round starts from, so that it can replay the round's local training.
    """

    after: ClassVar[bool] = False
    """Measure after the round. If False, before it; the probe may then replay the round's local training."""

    any_clients: ClassVar[bool] = False
    """True if any clients will do after the round. Asynchronous rules then allow the probe, on a random cohort."""

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Return numbers by name for the metrics. Every exchange must have ``measure=True``."""
        raise MissingMethod.of(self, "measure")
