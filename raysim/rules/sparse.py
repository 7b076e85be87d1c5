"""SparseLoCo and DeMo: clients send the top entries of a decaying error buffer, each averaged over its senders."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Literal

import torch
from torch import Tensor

from raysim.compressors import DCT, Bins, Feedback, TileTopK
from raysim.parts import (
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    InBasis,
    Local,
    NonNegative,
    OverSenders,
    Probability,
    Rate,
    Rule,
    Server,
    at_round,
)
from raysim.rules.averaging import local_update
from raysim.rules.engine_internals import is_plain
from raysim.rules.local_checks import require_one_gradient


@dataclass(frozen=True)
class SparseLoCo(Rule):
    """SparseLoCo: DiLoCo with sparse messages, whose error feedback takes the place of the outer momentum.

    y_i = local training from x;  e_i ← decay e_i + (y_i - x), zero at first;  q_i = C(e_i);  e_i ← e_i - q_i;
    x ← x + lr q, where each number of q is the mean over the clients whose q_i is not zero there.

    C sends 128 of the 4,096 numbers of each tile, with 12 bits for the position and 2 for the number: a 73rd of a
    dense message. The authors' clients take 15 steps of AdamW with clipped gradients, and keep its state::

        rule: SparseLoCo
        local:
          optimizer: {name: AdamW, lr: 1e-3, beta2: 0.95, weight_decay: 0.1}
          steps: 15
          clip_norm: 1.0

    The defaults and the mean over senders follow the authors' code. With ``mean="all"``, steps are up to M times
    shorter for M clients. That code multiplies by its learning rate η twice, before and after C: use lr = η² to follow
    it. It also counts a zero that is among a tile's largest numbers as sent.

    Updates pass the experiment's uplink before they are added to e_i. A server sends x in full.

    Paper: Sarfi, Thérien, Lidin, Belilovsky, Communication Efficient LLM Pre-training with SparseLoCo, 2025,
    https://arxiv.org/abs/2508.15706.

    Args:
        lr: outer learning rate, above 0, or a schedule over rounds.
        decay: the share of e_i that is left in the next round, in [0, 1].
        compressor: C, without ``Feedback``.
        mean: divide each number by its "senders", or by "all" clients of the round.
    """

    has_lasting_workers: ClassVar[bool] = True
    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log"}
    compresses: ClassVar[bool] = True
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer",)

    lr: Rate = 1.0
    decay: Probability = 0.95
    compressor: Compressor = TileTopK(fraction=1 / 32, values=Bins())  # noqa: RUF009 (it is frozen)
    mean: Literal["senders", "all"] = "senders"

    def check(self) -> None:
        """Refuse a second memory."""
        _reject_stateful_compressor("SparseLoCo", self.compressor)

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send q_i."""
        _require_plain_statistics("SparseLoCo", clients, server)
        compressor = with_error_feedback(self.compressor, self.decay)
        if self.mean == "senders":
            q_P = clients.sum(local_update, server.x_P, compressor=OverSenders(compressor))
        else:
            q_P = clients.mean(local_update, server.x_P, uniform=True, compressor=compressor)
        return server.at(torch.add(server.x_P, q_P, alpha=at_round(self.lr, server.round), out=q_P))


@dataclass(frozen=True)
class DeMo(Rule):
    """DeMo, decoupled momentum: at every step clients send the largest cosine coefficients of their own momentum.

    m_i ← decay m_i - η g_i(x), zero at first;  q_i = C(m_i);  m_i ← m_i - q_i;
    x ← (1 - η weight_decay) x + η sign(q), where each coefficient of q is the mean over the clients that sent it.

    C sends the 32 largest coefficients of each tile of 64 by 64, with 12 bits for the position and 32 for the number:
    a 93rd of a dense message. g_i is the gradient on the batch of a single local step, and η the learning rate of
    ``Local.optimizer``, which must be plain SGD. Every parameter moves by η, so choose it as for Adam::

        rule: {name: DeMo, weight_decay: 0.1}
        local: {optimizer: {name: SGD, lr: 1e-3}, steps: 1, batch_size: 8}

    This follows the authors' code, with its defaults. That code takes only vectors and matrices, sends positions in
    64 bits, counts a zero that is among a tile's largest coefficients as sent, and takes the sign of rounding errors
    where q is zero.

    -η g_i passes the experiment's uplink before it is added to m_i. A server sends x in full.

    Paper: Peng, Quesnelle, Kingma, DeMo: Decoupled Momentum Optimization, 2024, https://arxiv.org/abs/2411.19870.

    Args:
        decay: the share of m_i that is left at the next step, in [0, 1].
        weight_decay: all parameters shrink by η times this in every step, at least 0.
        compressor: C, without ``Feedback``.
    """

    has_lasting_workers: ClassVar[bool] = True
    compresses: ClassVar[bool] = True
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer",)
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 1}

    decay: Probability = 0.999
    weight_decay: NonNegative = 0.0
    compressor: Compressor = DCT(TileTopK(k=32))  # noqa: RUF009 (it is frozen)

    def check(self) -> None:
        """Refuse a second memory."""
        _reject_stateful_compressor("DeMo", self.compressor)

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require a single gradient in a round, and plain SGD, whose other settings would be ignored."""
        require_one_gradient("DeMo", local)
        if not is_plain(local.optimizer):
            raise ConfigError(
                f"DeMo takes only the learning rate from Local.optimizer, and would ignore the rest of "
                f"{local.optimizer!r}. Use SGD(lr=...), and DeMo.weight_decay for weight decay."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send q_i."""
        _require_plain_statistics("DeMo", clients, server)
        compressor = OverSenders(with_error_feedback(self.compressor, self.decay))
        q_P, lr = clients.sum(gradient_step, server.x_P, compressor=compressor), clients.lr
        if not q_P.sum().isfinite() and not q_P.isfinite().all():  # a sign would hide it
            return server.at(q_P)
        x_P = q_P.sign_().mul_(lr).add_(server.x_P, alpha=1 - lr * self.weight_decay)
        return server.at(x_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """Each client's own step, x - η g_i, since clients have no models."""
        return server.x_P + gradient_step(cohort, server.x_P)


def gradient_step(cohort: Cohort, x_P: Tensor) -> Tensor:
    """-η g_i on the batch of each client's single local step, [C, P]."""
    return cohort.gradient(x_P, step=0).mul_(-cohort.lr)


def with_error_feedback(compressor: Compressor, decay: float) -> Compressor:
    """Add error feedback. A basis is linear, so the memory may hold coefficients, and needs no transform back."""
    if isinstance(compressor, InBasis):
        return replace(compressor, compressor=Feedback(compressor.compressor, decay))  # type: ignore[type-var]
    return Feedback(compressor, decay)


def _reject_stateful_compressor(rule: str, compressor: Compressor) -> None:
    if compressor.remembers:
        raise ConfigError(
            f"{rule} adds error feedback itself, but {rule}.compressor is {compressor!r}, which has its own. Use the "
            f"compressor inside it, and {rule}.decay."
        )


def _require_plain_statistics(rule: str, clients: Clients, server: Server) -> None:
    if server.statistics and clients.protects:
        raise ConfigError(
            f"With a privacy mechanism, running statistics travel like parameters, and {rule} would not average them. "
            "Use nn.GroupNorm instead of batch normalisation, or another rule."
        )
