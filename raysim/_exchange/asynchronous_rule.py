"""Base class of asynchronous rules, whose server updates the model whenever clients finish."""

from __future__ import annotations

from typing import ClassVar

import numpy as np
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.cohort import Cohort
from raysim._core.local_training_settings import Local
from raysim._core.plugin import MissingMethod
from raysim._core.server_state import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.rule import Rule, local_update


class Asynchronous(Rule):
    """An asynchronous rule.

    ``Simulation.cohort`` clients train at any time. When one finishes, the server may update its model, and an idle
    client (or the same one, if all clients always train) starts from the current model. A round is one update of the
    global model. The staleness of a client's result is the number of updates since the client started.

    A subclass defines ``arrive``, and ``work`` if clients send something other than their update. With
    ``Arrivals.assign`` it sets the steps of each task.

    ``Simulation.devices`` sets how long clients take. Without it, every client takes a second for a local step.
    """

    averages: ClassVar[bool] = False
    waits: ClassVar[bool] = False

    @property
    def arrivals(self) -> int:
        """Return the number of client results per update."""
        return 1

    @property
    def grace_time(self) -> int:
        """Return how long the server waits for further results once it has ``arrivals`` of them, in nanoseconds."""
        return 0

    def local_steps(self, local: Local, speed_N: np.ndarray) -> np.ndarray | None:
        """Return each client's number of local steps, given its speed; None to use that of ``Local``."""
        return None

    def work(self, cohort: Cohort, starts: Table, *, weight_C: Tensor | None = None) -> Tensor:
        """Train on the clients, and return each one's trained model minus the model that it received, [C, P].

        An override may omit the parameter ``weight_C``. If it accepts it and weights are given, it must return the
        weighted sum of the updates, [P].
        """
        return local_update(cohort, starts, weight_C=weight_C)

    def arrive(self, arrivals: Arrivals, server: Server) -> Server:
        """Return the server's state after one update from the results that arrived. Unread results are discarded."""
        raise MissingMethod.of(self, "arrive")

    def round(self, clients: Arrivals, server: Server) -> Server:  # type: ignore[override]  # see ``waits``
        """Update the global model once."""
        return self.arrive(clients, server)
