"""A cohort whose size the global model must not reveal, as the privacy accounting of Poisson sampling assumes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np

from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.requests_and_replies import Exchange, Partial, result_as_tuple
from raysim._exchange.channel.transform_base_classes import Compressor


class SecretCohort(Clients):
    """Clients whose means are noised sums over ``RoundPlan.expected``, however many have come."""

    def mean(self, function: Callable[..., Any], *shared: Any, **options: Any) -> Any:
        """As ``Clients.mean``. With equal weights, rows of the model's length and their noise are rescaled."""
        mean = super().mean(function, *shared, **options)
        if options.get("measure") or not options.get("uniform"):
            return mean
        factor = self.number / self.plan.expected
        parts = tuple(part * factor if part.shape == (self._P,) else part for part in result_as_tuple(mean))
        return parts if isinstance(mean, tuple) else parts[0]


class EmptyCohort(SecretCohort):
    """A cohort whose sums are only noise. Rules need a client, so it has a placeholder, whose rows are dropped."""

    def asked(self, exchange: Exchange, compressor: Compressor | None, sends: bool) -> Exchange:
        """Return the request as a measurement, so that the placeholder keeps nothing."""
        return replace(super().asked(exchange, compressor, sends), measure=True)

    def exchange(
        self, exchange: Exchange, compressor: Compressor | None = None, sends: bool = True
    ) -> list[Partial]:
        """Return zeros for all rows of the model's length."""
        (reply,) = super().exchange(exchange, compressor, sends)
        for part in reply.parts:
            if part.shape == (self._P,):
                part.zero_()
        for reports in self.stage_reports.values():
            if "clipped" in reports:  # which adds nothing to the centred count of AdaptiveClip
                reports["clipped"] = np.array([0.5])
        return [reply]
