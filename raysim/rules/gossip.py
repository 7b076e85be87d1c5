"""Gossip: clients train their own models and average them with their neighbours, or occasionally with all clients."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar, Literal

import torch
from torch import Tensor

from raysim.parts import Clients, Cohort, ConfigError, Count, CountOrZero, Local, Rule, Server, Topology
from raysim.rules.client_models import adapt, average_all_models, begin, kept, lazy_mean_model, own
from raysim.rules.local_checks import require_training_losses


@dataclass(frozen=True)
class Gossip(Rule):
    """Gossip SGD, also known as D-PSGD: clients train their own models and average them with their neighbours'.

    With y_i the local training from x_i:
    adapt-then-combine: x_i ← Σ_j w_ij y_j;
    combine-then-adapt: x_i ← Σ_j w_ij x_j + (y_i - x_i), which allows sending the models while training. Simulated time
    does not use this: in both orders, clients send after their steps.

    With a period H this is Gossip-PGA: in every H-th round each x_i becomes the mean of all y_j.

    All clients start from one model, which each receives once. The mean of all x_i is evaluated; no messages are sent
    for this. On the complete graph, or with period 1, gossip is ``Averaging`` with uniform weights. Without links it is
    local training, or Local SGD if it has a period. With a ``warmup`` too it is post-local SGD (Lin, Stich, Patel,
    Jaggi, Don't Use Large Mini-Batches, Use Local SGD, 2020, https://arxiv.org/abs/1808.07217).

    Paper: Lian, Zhang, Zhang, Hsieh, Zhang, Liu, Can Decentralized Algorithms Outperform Centralized Algorithms?
    (D-PSGD: combine-then-adapt), 2017, https://arxiv.org/abs/1705.09056; Chen, Yuan, Zhang, Pan, Xu, Yin,
    Accelerating Gossip SGD with Periodic Global Averaging (Gossip-PGA: adapt-then-combine), 2021,
    https://arxiv.org/abs/2105.09080.

    Args:
        topology: graph and weights w_ij; None for no links, which needs a period.
        order: "adapt-then-combine" or "combine-then-adapt".
        period: H, rounds between global averagings; None for none. For adapt-then-combine only.
        warmup: first rounds, all of which end with a global averaging. The first period begins after them.
    """

    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 3
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    sends_after_training: ClassVar[bool] = True
    example_fields = (
        {"topology": "Ring", "period": 3},
        {"topology": "StaticExponential", "order": "combine-then-adapt"},
        {"topology": "OnePeerExponential"},
    )

    topology: Topology | None
    order: Literal["adapt-then-combine", "combine-then-adapt"] = "adapt-then-combine"
    period: Count | None = None
    warmup: CountOrZero = 0

    def check(self) -> None:
        """Refuse a period with combine-then-adapt, for which global averaging is not defined."""
        if self.period is None and (self.warmup or self.topology is None):
            raise ConfigError(
                f"Gossip {'with a warmup' if self.warmup else 'without a topology'} needs a period of global "
                "averagings. Add one, such as period=8."
            )
        if self.period is not None and self.order != "adapt-then-combine":
            raise ConfigError(
                f"Gossip.period needs order='adapt-then-combine', got period={self.period} with {self.order!r}. Leave "
                "one of them out."
            )

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check that the topology supports this many clients."""
        if self.topology is not None:
            self.topology.fit(clients)

    @property
    def only_gossips(self) -> bool:  # type: ignore[override]  # it depends on a field
        """True without global averaging."""
        return self.period is None

    def round(self, clients: Clients, server: Server) -> Server:
        """Train, and send one row to each neighbour; with global averaging, one row to the server and back."""
        begin(clients, server)
        if self.order == "combine-then-adapt":
            clients.run(keep_change)
            self._mix(clients)
            clients.run(add_change)
            return server.at(lazy_mean_model(clients))
        mean_P = clients.observed_model(adapt)
        since_warmup = server.round + 1 - self.warmup
        if self.period and (since_warmup <= 0 or since_warmup % self.period == 0):
            return server.at(average_all_models(clients))
        self._mix(clients)
        return server.at(mean_P)  # mixing does not change the mean

    def _mix(self, clients: Clients) -> None:
        if self.topology is not None:
            clients.mix("model", self.topology.mixing(clients.number, clients.round))

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The models that are combined: y_i, or with combine-then-adapt x_i."""
        if self.order == "combine-then-adapt":
            return cohort.state.rows("model", server.x_P)
        return super().models(cohort, server)


@dataclass(frozen=True)
class GossipAGA(Rule):
    """Gossip-AGA: gossip with global averaging, whose period grows as the training loss decreases.

    Rounds are those of ``Gossip`` with adapt-then-combine. After H rounds, the mean of all models replaces mixing, and
    with F the mean training loss of that round: F₀ ← (F₀ + F) / 2 in the first ``warmup`` rounds, then
    H ← ⌈(F₀ / F) H₀⌉. At the first averaging F₀ = F, which the paper leaves open.

    Paper: Chen, Yuan, Zhang, Pan, Xu, Yin, Accelerating Gossip SGD with Periodic Global Averaging, 2021,
    https://arxiv.org/abs/2105.09080.

    Args:
        topology: graph and weights w_ij.
        period: H₀, rounds until the first averaging of all models.
        warmup: rounds that determine F₀, with a constant period.
    """

    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 2
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    sends_after_training: ClassVar[bool] = True
    example_fields = ({"topology": "Ring", "period": 2},)

    topology: Topology
    period: Count = 4
    warmup: CountOrZero = 0

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check the topology, and that there is a training loss."""
        self.topology.fit(clients)
        if local.steps == 0:
            raise ConfigError(
                "GossipAGA adapts its period to the training loss, but Local.steps is 0, so there is none. Use at "
                "least one step, or Gossip with a fixed period."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """A round of Gossip-PGA with the current period."""
        begin(clients, server)
        mean_P = clients.observed_model(adapt)
        period = server.state.get("period", torch.tensor(self.period))
        counter = server.state.get("counter", torch.tensor(0)) + 1
        clients.note("period", period.item())
        if counter < period:
            clients.mix("model", self.topology.mixing(clients.number, server.round))
            return server.at(mean_P, period=period, counter=counter)
        loss = float(require_training_losses(clients.reports, "GossipAGA").astype(float).mean())
        first = float(server.state.get("first_loss", loss))
        if server.round < self.warmup:
            first = (first + loss) / 2
        elif loss > 0 and math.isfinite(first / loss):  # otherwise the loss is zero or has diverged
            period = torch.tensor(math.ceil(first / loss * self.period))
        kept = {"first_loss": torch.tensor(first, dtype=torch.float64), "period": period}
        return server.at(average_all_models(clients), counter=torch.tensor(0), **kept)


def keep_change(cohort: Cohort) -> None:
    """Store the local update, to add it after mixing."""
    kept(cohort, "change").copy_(cohort.update(own(cohort)))


def add_change(cohort: Cohort) -> None:
    """Add the stored update to the mixed models."""
    own(cohort).add_(own(cohort, "change"))
