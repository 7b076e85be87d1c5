"""The interface of aggregation rules.

Shape letters as in ``_core/interfaces.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.cohort import Cohort
from raysim._core.client_kinds import Kind
from raysim._core.interfaces import RuleTraits
from raysim._core.plugin import MissingMethod
from raysim._core.server_state import Server
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.clients_api import Clients

ClientGroups = int | str | tuple[int | str, ...] | dict[str | int, int | str]
"""A number of groups, a column of the data that names each client's group, or each client's group: in a list,
or by the clients' names."""
Kept = Callable[[str, Tensor], Tensor]
"""Returns the row that one client keeps under a name, or else the given row."""


class Rule(RuleTraits):
    """An aggregation rule: what clients and server compute and exchange in a round.

    A rule defines ``round``. The attributes of ``RuleTraits`` tell raysim what it needs and what to refuse.

    A row ends with the running statistics of batch normalisation, at 32 bits each. Terms, compressors and your
    optimisers never see them. Gradients and updates have zeros there: raysim averages the clients' changes with the
    weights of the exchange (equal ones for ``sum`` and ``rows``), and writes them into ``server.x_P`` after the round.
    Trained rows have their own statistics, which are mixed and fetched like weights. See also ``several_models``.

    Within an exchange, each step's batch changes the statistics once. If a client trains several times, only the last
    training counts, unless it continues from the result of ``Cohort.train``. A gradient on all examples changes those
    of the global model only in a round without steps. They carry over from exchange to exchange.
    """

    ignores_local_lr: ClassVar[bool] = False
    """True if the learning rate of ``Local.optimizer`` has no effect, so that tuning leaves it out."""
    keeps_head: ClassVar[bool] = False
    """The last linear layer stays with each client, unless ``Simulation.keep`` names other layers."""

    @property
    def two_level_groups(self) -> ClientGroups | None:
        """The groups whose servers clients report to, for ``Clients.groups``; None if there is a single server."""
        return None

    def round(self, clients: Clients, server: Server) -> Server:
        """Run one round, and return the server after it.

        Args:
            clients: the cohort of this round.
            server: the server before the round.
        """
        raise MissingMethod.of(self, "round")

    def informed(self, clients: Clients, server: Server) -> Server:
        """Return the server with the extra values that ``models`` needs, such as a mean gradient.

        They come from a separate exchange, which is for measuring only: its messages are not counted.
        """
        return server

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """Return each client's model before the server combines them, [C, P], for probes."""
        if self.own_models:
            return cohort.train(cohort.state.rows("model", server.x_P))
        return cohort.train(server.x_P)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """Return the model that each client uses between rounds, [C, P], or [P] if it is the server's.

        It may compute, as with ``Cohort.loss`` or ``train``. This takes no simulated time and changes no state.
        """
        return cohort.state.rows("model", server.x_P) if self.own_models else server.x_P

    def weight_factors(self, kind: Kind) -> Tensor | None:
        """Return the factors, [K], by which clients of a kind multiply their row in training; None if there are none.

        Their network is then measured and returned with the products as its weights.
        """
        return None

    def predict(self, z_BD: Tensor, out_BK: Tensor, server: Server, kept: Kept) -> Tensor:
        """Return one client's logits, [B, K], for the evaluation of its own model and for ``Result.model``.

        It also applies in a saved ``.pt2`` or ``.onnx`` program. An override must keep these parameter names.

        Args:
            z_BD: the features that enter the head of its model.
            out_BK: the model's logits.
            server: the server, with its state.
            kept: ``kept(name, default)`` is the client's row of ``cohort.state``.
        """
        return out_BK


def has_custom_predict(rule: Rule | None) -> bool:
    """Return whether a rule has its own way to predict."""
    return rule is not None and get_component_trait(rule, "predict").__func__ is not Rule.predict


def local_update(cohort: Cohort, start: Tensor | Table, *, weight_C: Tensor | None = None) -> Tensor:
    """Train the cohort's C clients from ``start``, and return each trained model minus its start, [C, P].

    With ``weight_C``, return the weighted sum of these updates instead, [P].
    """
    return cohort.update(start, weight_C=weight_C)
