"""DES-LOC: local Adam whose moments are averaged at periods of their own."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.compressors import Cast
from raysim.parts import (
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    Count,
    Encoded,
    Experiment,
    Local,
    Message,
    Rule,
    Server,
)
from raysim.rules.averaging import local_update
from raysim.rules.engine_internals import mmap_tensor_pool

FIRST, SECOND = ("mean", "velocity"), ("square",)
"""Names of the moments in the state of optimisers."""
SAFE_EPS = 1e-4
"""From this ``eps`` on, a second moment of zero does little harm to clipped gradients."""


@dataclass(frozen=True)
class DESLOC(Rule):
    """DES-LOC: clients average their models in every round, and their optimiser's moments less often.

    y_i = local training from x;  x ← mean of the y_i. After every ``first`` rounds each client's first moment becomes
    the mean of all, and after every ``second`` rounds its second moment does.

    The paper's periods in steps are K_x = ``Local.steps``, K_u = first K_x and K_v = second K_x; the defaults are the
    ratios that it recommends. With both at 1 this is Local Adam. No code of the authors was found, so this follows the
    paper, with all averages taken after a step. The paper clips gradients; use ``Local.clip_norm`` for that.

    The first moment is the state that an optimiser calls ``mean`` or ``velocity``, and the second is ``square``.
    Where a client has had no gradient, as for a token that it has not seen, it then divides the others' first moment
    by its own second moment of zero, and takes a huge step. So a run warns if the first moment is ever averaged
    without the second, unless the optimiser's ``eps`` is at least 1e-4.

    Paper: Iacob, Sani, Safaryan, Giampouras, Horváth, Jovanovic, Kurmanji, Aleksandrov, Shen, Qiu, Lane, DES-LOC:
    Desynced Low Communication Adaptive Optimizers for Training Foundation Models, 2025,
    https://arxiv.org/abs/2505.22549.

    Args:
        first: rounds between averages of the first moment; None for never.
        second: rounds between averages of the second moment; None for never, as an optimiser without one needs.
        compressor: of each client's y_i - x. Moments then follow in a message of their own, in bfloat16, since a
            coarser format would round small second moments to zero. None sends everything in 32 bits.
    """

    has_lasting_workers: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer",)
    everyone: ClassVar[bool] = True
    whole_models: ClassVar[bool] = True
    local_needs: ClassVar[Mapping[str, Any]] = {
        "optimizer": {"name": "Adam", "lr": 0.01, "eps": 1e-3},
        "steps": 3,
        "keep_state": True,
    }
    example_fields = ({"first": 1, "second": 2}, {"first": 1, "second": 2, "compressor": "Cast"})

    first: Count | None = 3
    second: Count | None = 6
    compressor: Compressor | None = None

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require that clients keep the moments that are to be averaged."""
        if local.is_own:
            raise ConfigError(
                "DESLOC averages the moments of raysim's optimisers, and cannot find those of your own training code. "
                "Use an optimiser such as rs.optimizers.AdamW."
            )
        if not local.keep_state:
            raise ConfigError("DESLOC averages the moments that clients keep. Set Local.keep_state=True.")
        state = local.optimizer.init(torch.zeros(1, 4))
        for field, names in (("first", FIRST), ("second", SECOND)):
            if getattr(self, field) and not _moment_tensors(state, names):
                raise ConfigError(
                    f"DESLOC.{field} is {getattr(self, field)}, but {local.optimizer!r} has no {field} moment. Use "
                    f"Adam or AdamW, or {field}=None."
                )

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse layers that stay with the clients."""
        if experiment.keep:
            yield (
                "DESLOC averages the moments of all layers, but those in Simulation.keep stay with the clients. Use "
                "Averaging with Local.keep_state, or leave keep out."
            )

    def warnings_in(self, experiment: Experiment) -> Iterator[str]:
        """Warn if clients may divide the mean first moment by a second moment of their own that is zero."""
        if self.first is None or (self.second is not None and self.first % self.second == 0):
            return
        local = experiment.local
        for optimizer in (local.optimizer, *(entry.optimizer for entry in local.layers)):
            eps = getattr(optimizer, "eps", SAFE_EPS)
            if eps < SAFE_EPS:
                yield (
                    f"DESLOC with first={self.first} and second={self.second} averages the first moment without the "
                    f"second. Where a client has had no gradient, as for a rare token, {type(optimizer).__name__} then "
                    f"divides by its eps of {eps:g} alone, and weights can grow by thousands. Set "
                    f"DESLOC.second={self.first}, or raise eps to {SAFE_EPS:g}."
                )
                return

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x, and send their update with the moments that are due."""
        due = lambda period: period is not None and (server.round + 1) % period == 0
        names = FIRST * due(self.first) + SECOND * due(self.second)
        if self.compressor is not None:
            change_P = clients.mean(local_update, server.x_P, uniform=True, compressor=self.compressor)
            if names:
                _average_in_bfloat16(clients, names)
        elif names:
            change_P, *moments = clients.mean(update_and_moments, server.x_P, names, uniform=True)
            clients.run(adopt_moments, names, *moments)
        else:
            change_P = clients.mean(local_update, server.x_P, uniform=True)
        return server.step(None, mmap_tensor_pool.negative(change_P))


def _average_in_bfloat16(clients: Clients, names: tuple[str, ...]) -> None:
    """Replace the clients' moments with their means, in 16 bits both ways."""
    # With settings by layer only clients know the shapes, so the sums are rounded here and not by the ring.
    means = clients.mean(rounded_moments, names, uniform=True, encoded=Encoded(Cast(), []))
    means = means if isinstance(means, tuple) else (means,)
    clients.run(
        adopt_moments, names, *(Message(mean.bfloat16().float(), bits=16 * len(mean)) for mean in means)
    )


def rounded_moments(cohort: Cohort, names: tuple[str, ...]) -> tuple[Tensor, ...]:
    """Return each client's moments, rounded to bfloat16."""
    moments = _moment_tensors(cohort.optimizer_state(), names)
    bits = 16 * sum(rows.shape[1] for rows in moments)
    cohort.bits_C = torch.full((len(cohort),), bits, dtype=torch.float64)
    return tuple(rows.bfloat16().float() for rows in moments)


def _moment_tensors(state: Mapping[str, Tensor], names: tuple[str, ...]) -> list[Tensor]:
    """Return the rows with these names; with settings by layer, each group has its own."""
    return [rows for name, rows in state.items() if name.rpartition(".")[2] in names]


def update_and_moments(cohort: Cohort, x_P: Tensor, names: tuple[str, ...]) -> tuple[Tensor, ...]:
    """Return each client's update, [C, P], and its moments after the training."""
    return cohort.update(x_P), *_moment_tensors(cohort.optimizer_state(), names)


def adopt_moments(cohort: Cohort, names: tuple[str, ...], *means: Tensor) -> None:
    """Replace the clients' moments with their means."""
    for rows, mean in zip(_moment_tensors(cohort.optimizer_state(), names), means, strict=True):
        rows.copy_(mean)
