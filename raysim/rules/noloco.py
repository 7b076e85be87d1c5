"""NoLoCo: gossip with outer momentum."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, ClassVar

from pydantic import Field

from raysim.channel.clients import Clients
from raysim.core.interfaces import Topology
from raysim.core.local import Local
from raysim.core.plugin import BelowOne, Rate, at_round
from raysim.core.server import Server
from raysim.engine.arithmetic import add
from raysim.engine.cohort import Cohort
from raysim.rule import Rule
from raysim.rules.gossip import keep_change
from raysim.rules.own import begin, kept, observed_mean, own
from raysim.topologies.random_pairs import RandomPairs


@dataclass(frozen=True)
class NoLoCo(Rule):
    """NoLoCo: an outer step with momentum, for which each worker hears from one random partner and not from all.

    y_i = local training from x_i;  v_i ← momentum v_i + lr Σ_j w_ij (y_j - x_j) + pull (Σ_j w_ij x_j - x_i), zero at
    first;  x_i ← x_i + v_i.

    Each worker sends two rows, y_i - x_i and x_i. The mean of all x_i is evaluated; no messages are sent for this.

    The update and the defaults follow the authors' code (gensyn-ai/noloco, sparse_optimizer_c.py), whose workers take
    50 steps of Adam in a round. The paper also routes batches at random between the stages of pipelines; here a worker
    holds the whole network.

    Paper: Kolehmainen, Blagoev, Donaghy, Ersoy, Nies, NoLoCo: No-all-reduce Low Communication Training Method for Large
    Models, 2025, https://arxiv.org/abs/2506.10911.

    Args:
        lr: outer step size, above 0, or a schedule over rounds.
        momentum: decay of the outer velocity v_i, in [0, 1).
        pull: strength of the move towards the partners' models, in [0, 1].
        topology: graph and weights w_ij.
    """

    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 5
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    averages: ClassVar[bool] = False
    only_gossips: ClassVar[bool] = True

    lr: Rate = 0.7
    momentum: BelowOne = 0.5
    pull: Annotated[float, Field(ge=0, le=1)] = 0.7
    topology: Topology = RandomPairs()  # noqa: RUF009 (it is frozen)

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check that the topology supports this many clients."""
        self.topology.fit(clients)

    def round(self, clients: Clients, server: Server) -> Server:
        """Train, and send two rows to each partner."""
        begin(clients, server)
        clients.run(offer)
        clients.mix(("change", "mixed"), self.topology.mixing(clients.number, server.round))
        clients.run(outer_step, at_round(self.lr, server.round), self.momentum, self.pull)
        return server.at(observed_mean(clients))


def offer(cohort: Cohort) -> None:
    """Train, and store the update and a copy of the model for mixing."""
    keep_change(cohort)
    kept(cohort, "mixed").copy_(own(cohort))


def outer_step(cohort: Cohort, lr: float, momentum: float, pull: float) -> None:
    """Move each model by its velocity, once the rows are mixed."""
    x_CP = own(cohort)
    velocity_CP = kept(cohort, "velocity").mul_(momentum)
    add(velocity_CP, own(cohort, "change"), lr)
    add(velocity_CP, own(cohort, "mixed").sub_(x_CP), pull)
    x_CP.add_(velocity_CP)
