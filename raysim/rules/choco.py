"""CHOCO-SGD: gossip with compressed messages."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import numpy as np
import torch
from pydantic import Field

from raysim.parts import Clients, Cohort, Compressor, ConfigError, Local, Rule, Sender, Server, Topology
from raysim.rules.client_models import adapt, begin, kept, lazy_mean_model, own
from raysim.rules.engine_internals import compress_in_place, row_arithmetic


@dataclass(frozen=True)
class ChocoSGD(Rule):
    """CHOCO-SGD: gossip in which clients estimate their neighbours' models from compressed messages.

    x_i ← local training of x_i;  x_i ← x_i + γ (s_i - x̂_i);  q_i = C(x_i - x̂_i), sent to the neighbours;
    x̂_i ← x̂_i + q_i;  s_i ← s_i + Σ_j w_ij q_j.

    x̂_i is the neighbours' estimate of x_i, zero at first, and s_i = Σ_j w_ij x̂_j. The order of the steps is that of
    the authors' code (epfml/ChocoSGD, parallel_choco_v); the first paper compresses before it averages. As in both
    papers' algorithms, C gets the whole model. That code compresses each layer separately, as ``Sign()`` and
    ``TopK(fraction, per_layer=True)`` do.

    Without a compressor and with γ = 1 this is ``Gossip`` with combine-then-adapt.

    Paper: Koloskova, Stich, Jaggi, Decentralized Stochastic Optimization and Gossip Algorithms with Compressed
    Communication, 2019, https://arxiv.org/abs/1902.00340; Koloskova, Lin, Stich, Jaggi, Decentralized Deep Learning
    with Arbitrary Communication Compression, 2020, https://arxiv.org/abs/1907.09356.

    Args:
        topology: graph and weights w_ij, the same in every round.
        compressor: C, which must be a contraction, or the estimates diverge; None sends x_i - x̂_i uncompressed.
        consensus: γ, in (0, 1]. Strong compression needs a small γ; 0.9 is the default of the authors' code.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"consensus": "log"}
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 6
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    only_gossips: ClassVar[bool] = True
    example_fields = (
        {"topology": "Ring", "compressor": {"name": "TopK", "fraction": 0.1}, "consensus": 0.3},
    )

    topology: Topology
    compressor: Compressor | None = None
    consensus: Annotated[float, Field(gt=0, le=1)] = 0.9

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check topology and compressor: s_i needs fixed weights."""
        self.topology.fit(clients)
        if self.compressor is not None and self.compressor.remembers:
            raise ConfigError(
                "ChocoSGD compresses x - x̂, which already holds what earlier messages left out; "
                f"{type(self.compressor).__name__} would add it again. Use its inner compressor directly."
            )
        if self.topology.varies:
            raise ConfigError(
                f"ChocoSGD needs the same mixing matrix in every round, but {type(self.topology).__name__} "
                "changes it. Choose a static topology."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients send one compressed row to each neighbour."""
        begin(clients, server)
        clients.run(correct, self.compressor, self.consensus)
        bits_C = None if self.compressor is None else clients.sent_bits_C[np.argsort(clients.ids)]
        clients.mix("message", self.topology.mixing(clients.number, server.round), bits_C)
        clients.run(receive)
        return server.at(lazy_mean_model(clients))


def correct(cohort: Cohort, compressor: Compressor | None, consensus: float) -> None:
    """Train, move towards the neighbours' estimates, and compute the correction q_i of each client's own estimate."""
    adapt(cohort)
    x_CP = own(cohort)
    estimate_CP = kept(cohort, "estimate")
    message_CP = kept(cohort, "message")
    torch.sub(kept(cohort, "mixed"), estimate_CP, out=message_CP)
    row_arithmetic.add(x_CP, message_CP, consensus)
    torch.sub(x_CP, estimate_CP, out=message_CP)
    if compressor is not None:
        cohort.bits_C = compress_in_place(cohort, compressor, message_CP, Sender.of(cohort, "compressor"))
    estimate_CP.add_(message_CP)


def receive(cohort: Cohort) -> None:
    """Add the mixed corrections to s_i."""
    own(cohort, "mixed").add_(own(cohort, "message"))
