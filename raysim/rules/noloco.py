"""NoLoCo: gossip with outer momentum."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import numpy as np
import torch
from pydantic import Field

from raysim.parts import (
    FLOAT,
    BelowOne,
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    Local,
    Rate,
    Rule,
    Sender,
    Server,
    Topology,
    at_round,
)
from raysim.rules.client_models import begin, kept, lazy_mean_model, own
from raysim.rules.engine_internals import row_arithmetic
from raysim.rules.gossip import keep_change
from raysim.topologies import RandomPairs


@dataclass(frozen=True)
class NoLoCo(Rule):
    """NoLoCo: an outer step with momentum, for which each client hears from one random partner and not from all.

    y_i = local training from x_i;  v_i ← momentum v_i + lr Σ_j w_ij (y_j - x_j) + pull (Σ_j w_ij x_j - x_i), zero at
    first;  x_i ← x_i + v_i.

    Each client sends two rows, y_i - x_i and x_i. The mean of all x_i is evaluated; no messages are sent for this.
    A compressor C changes both rows, and the pull becomes Σ_j w_ij C(x_j) - C(x_i), which still leaves the mean alone.

    The update and the defaults follow the authors' code (gensyn-ai/noloco, sparse_optimizer_c.py), whose clients take
    50 steps of Adam in a round. The paper also routes batches at random between the stages of pipelines; here a client
    holds the whole network.

    Paper: Kolehmainen, Blagoev, Donaghy, Ersoy, Nies, NoLoCo: No-all-reduce Low Communication Training Method for Large
    Models, 2025, https://arxiv.org/abs/2506.10911.

    Args:
        lr: outer learning rate, above 0, or a schedule over rounds.
        momentum: decay of the outer velocity v_i, in [0, 1).
        pull: strength of the move towards the partners' models, in [0, 1].
        topology: graph and weights w_ij.
        compressor: C, which must send every number and have no memory, such as ``Cast``; None sends 32 bits a number.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log", "momentum": "complement"}
    neutral_values: ClassVar[dict[str, Any]] = {"lr": 1.0}
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 5
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer", "model", "velocity")
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    averages: ClassVar[bool] = False
    only_gossips: ClassVar[bool] = True
    example_fields = ({}, {"compressor": "Cast"})

    lr: Rate = 0.7
    momentum: BelowOne = 0.5
    pull: Annotated[float, Field(ge=0, le=1)] = 0.7
    topology: Topology = RandomPairs()  # noqa: RUF009 (it is frozen)
    compressor: Compressor | None = None

    def check(self) -> None:
        """Refuse compressors that are meant for updates alone."""
        if self.compressor is not None and (self.compressor.remembers or not self.compressor.dense):
            raise ConfigError(
                f"NoLoCo.compressor also writes whole models, so it must send every number and have no memory, got "
                f"{self.compressor!r}. Use Cast or BlockFloat."
            )

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check that the topology supports the clients of a round."""
        self.topology.fit(cohort)

    def round(self, clients: Clients, server: Server) -> Server:
        """Train, and send two rows to each partner."""
        begin(clients, server)
        clients.run(offer, self.compressor)
        bits_C = None if self.compressor is None else clients.sent_bits_C[np.argsort(clients.ids)]
        clients.mix(("change", "mixed"), self.topology.mixing(clients.number, server.round), bits_C)
        clients.run(outer_step, at_round(self.lr, server.round), self.momentum, self.pull, self.compressor)
        return server.at(lazy_mean_model(clients))


def offer(cohort: Cohort, compressor: Compressor | None = None) -> None:
    """Train, and store the update and a copy of the model for mixing."""
    keep_change(cohort)
    kept(cohort, "mixed").copy_(own(cohort))
    if compressor is None:
        return
    cohort.bits_C = torch.zeros(len(cohort), dtype=torch.float64, device=cohort.device)
    for name in ("change", "mixed"):
        sent_CP, bits = compressor.apply(own(cohort, name).clone(), Sender.of(cohort, name))
        own(cohort, name).copy_(sent_CP)
        cohort.bits_C += FLOAT * sent_CP.shape[1] if bits is None else bits


def outer_step(
    cohort: Cohort, lr: float, momentum: float, pull: float, compressor: Compressor | None = None
) -> None:
    """Move each model by its velocity, once the rows are mixed."""
    x_CP = sent_CP = own(cohort)
    if compressor is not None:  # the same key gives the same message, which saves a row for each client
        sent_CP, _ = compressor.apply(x_CP.clone(), Sender.of(cohort, "mixed"))
    velocity_CP = kept(cohort, "velocity").mul_(momentum)
    row_arithmetic.add(velocity_CP, own(cohort, "change"), lr)
    row_arithmetic.add(velocity_CP, own(cohort, "mixed").sub_(sent_CP), pull)
    x_CP.add_(velocity_CP)
