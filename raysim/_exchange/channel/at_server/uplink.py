"""The server's side of the uplink in one round; ``client_uplink.py`` is the clients' side."""

from __future__ import annotations

import functools
import itertools
from collections import ChainMap
from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from raysim._clients.client_blocks import RoundPlan
from raysim._core import streams
from raysim._core.common.safe_norms import SHORT, UNIT
from raysim._core.machine.portable_kernels import square_root
from raysim._core.plugin import ConfigError
from raysim._core.seeds import secret_seed
from raysim._core.server_state import Server, ServerState
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.at_server.downlink import Downlink
from raysim._exchange.channel.at_server.shared_factors import PriceOfFactors, compress_sum, has_shared_factors
from raysim._exchange.channel.client_uplink import warn_transforms_skipped
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.privacy_read_tracking import EPSILON, WatchedReports, epsilons_voided_by_report
from raysim._exchange.channel.requests_and_replies import (
    Partial,
    Reduce,
    UplinkStage,
    require_rows_fit_memory,
)
from raysim._exchange.channel.round_ledger import RoundLedger
from raysim._exchange.channel.sender_state import MODEL, hostile_ids
from raysim._exchange.channel.sign_abstention import with_default_abstention
from raysim._exchange.channel.sparse_mean import OverSenders
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, Transform, check_watches
from raysim._exchange.channel.transform_pipeline import Channel
from raysim._exchange.channel.transform_server_context import ServerContext

Watch = Callable[[np.ndarray, float, Reduce], tuple[Tensor, ...]]
"""(weight_C, squares, reduce) -> weighted means or rows of what clients are about to send; see ``honest_rows``."""


class Uplink:
    """Runs the server's side of the uplink transforms (attacks, privacy, compressors) for one round.

    Args:
        channel: has the transforms.
        plan: the cohort.
        total: number of clients in the experiment.
        state: the server's state before the round.
        ledger: has the clients' reports, and takes the transforms' metrics.
        late_C: clients that began the round, but are not counted.
    """

    def __init__(
        self,
        channel: Channel,
        plan: RoundPlan,
        total: int,
        state: ServerState,
        ledger: RoundLedger,
        late_C: np.ndarray,
    ) -> None:
        self.channel, self.ids_C, self.total = channel, plan.ids_C, total
        self._plan = plan
        self.server: Server | None = None  # before the round, for transforms that watch its model
        self.used = False
        """True once clients have been asked to send something."""
        self._rows, self._numbers, self._equal, self._keeps = 0, 0, True, False
        self._over_senders: OverSenders | None = None  # of the exchange that was announced last
        self._summed: str | None = None  # likewise
        self._contexts = [
            ServerContext(
                round=plan.round,
                number=len(plan.ids_C),
                total=total,
                state=dict(state.uplink.get(i, {})),
                reports=_privacy_tracked_reports(channel.uplink, i, ledger),
                note=ledger.note,
                key=streams.key(secret_seed(channel.seed, "uplink"), plan.round, "uplink", i),
                ids_C=plan.ids_C,
                uniform=plan.uniform,
                expected=plan.expected,
                late_C=late_C,
                withdraw=functools.partial(ledger.withdraw, (EPSILON,)),
            )
            for i in range(len(channel.uplink))
        ]

    @property
    def state(self) -> dict[int, dict[str, Tensor]]:
        """What the transforms keep at the server, by their position."""
        return {i: context.state for i, context in enumerate(self._contexts) if context.state}

    @property
    def shares_factors(self) -> bool:
        """True if clients compress their rows together; see ``shared_factors.py``."""
        return any(map(has_shared_factors, self.channel.uplink))

    @property
    def _shapes(self) -> NamedShapes:
        """The shapes of the parameters that transforms change."""
        channel = self.channel
        return NamedShapes(channel.shapes if channel.protects else channel.trained_shapes, channel.names)

    def announce(
        self, last: Compressor | None, downlink: Downlink, watched: Watch, summed: str | None = None
    ) -> tuple[UplinkStage, ...]:
        """Return the transforms of an exchange's rows, with the values that clients need for them.

        Args:
            last: the rule's own compressor, after the experiment's transforms.
            downlink: counts the values.
            watched: for attacks that observe the honest clients, which costs no bits.
            summed: the message's name, if the server adds the rows of the whole cohort.
        """
        stages, self.used = [], True
        self._summed = summed
        self._over_senders = last if isinstance(last, OverSenders) else None
        if last is not None:
            check_watches(last)
            check_order((*self.channel.uplink, last))
        for transform, context in zip(self.channel.uplink, self._contexts, strict=True):
            if self._is_inactive_attack(transform):
                stages.append(UplinkStage(transform, {}))
                continue
            if isinstance(transform, Compressor) and has_shared_factors(transform):
                bits = transform.bits_if_shared(self._shapes) or 0.0
                stages.append(
                    UplinkStage(PriceOfFactors(bits, summed is not None and not self.channel.kinds), {})
                )
                continue
            told = transform.told(context)
            downlink.count_bits_to_cohort(FLOAT * sum(value.numel() for value in told.values()))
            known = told | self._watched_values(transform, downlink, watched)
            stages.append(UplinkStage(with_default_abstention(transform), known))
        if last is not None:
            stages.append(UplinkStage(last, self._watched_values(last, downlink, watched)))
        return tuple(stages)

    def _watched_values(self, transform: Transform, downlink: Downlink, watched: Watch) -> dict[str, Tensor]:
        """Return the values that ``Transform.watches`` names."""
        model = {}
        if MODEL in transform.watches:
            model[MODEL] = self.server and downlink.as_received(self.server.x_P)
            if model[MODEL] is None:
                raise ConfigError(
                    f"{type(transform).__name__} watches the global model, but this rule has not sent server.x_P to "
                    "all clients before they answer. Use a rule that does, such as Averaging."
                )
        return model | self._honest_update_statistics(transform, watched)

    def _is_inactive_attack(self, transform: Transform) -> bool:
        """Return whether a transform is an attack that is not active in this round."""
        return isinstance(transform, Attack) and not self._plan.has_client_started_in(
            get_component_trait(transform, "active_rounds")
        )

    @property
    def idle(self) -> bool:
        """True if all transforms are inactive attacks. Sums then have the same rounding errors as in an honest run."""
        return all(map(self._is_inactive_attack, self.channel.uplink))

    def _honest_update_statistics(self, transform: Transform, watched: Watch) -> dict[str, Tensor]:
        """Return the statistics of honest clients' rows that an attack observes; zeros if no client is honest.

        The keys are "N.mean", "N.std", "N.row" and "N.rows" for output number N of the client function.

        "count" holds the number of honest clients in the cohort, and of all clients in it.
        """
        if not set(transform.watches) - {MODEL}:
            return {}
        hostile = hostile_ids(transform.hostile, self.total, self.channel.seed)  # type: ignore[attr-defined]
        honest_C = ~np.isin(self.ids_C, hostile)
        if honest_C.all():
            return {}  # no client would use it
        seen = {"count": torch.tensor([int(honest_C.sum()), len(honest_C)])}
        if {"mean", "std"} & set(transform.watches):
            squares, weight_C = float("std" in transform.watches), honest_C / max(1, honest_C.sum())
            parts = watched(weight_C, squares, "mean")
            half = len(parts) // 2 if squares else len(parts)
            for p, mean in enumerate(parts[:half]):
                seen[f"{p}.mean"] = mean
                if squares:
                    square, most = parts[half + p], float(parts[half + p].max())
                    factor = UNIT if most < SHORT**2 else 1 / UNIT if most == np.inf else 1.0
                    if factor != 1:  # the squares vanished or overflowed
                        square = watched(weight_C, factor, "mean")[half + p]
                    seen[f"{p}.std"] = square_root((square - (mean * factor).square()).clamp_(min=0)) / factor
        if "row" in transform.watches:
            first = np.where(honest_C, self.ids_C, np.iinfo(np.int64).max).argmin()
            parts = watched((np.arange(len(honest_C)) == first) & honest_C, 0, "mean")
            seen |= {f"{p}.row": row for p, row in enumerate(parts)}
        if "rows" in transform.watches:
            require_rows_fit_memory(len(honest_C), self.channel.P)
            by_id = np.lexsort((self.ids_C, ~honest_C))[: max(1, honest_C.sum())]
            parts = watched(honest_C, 0, "rows")
            seen |= {f"{p}.rows": rows[by_id].movedim(0, -2).contiguous() for p, rows in enumerate(parts)}
        return seen

    def count(self, reply: Partial, sends: bool) -> None:
        """Note how much each client sent through the transforms, and whether clients keep rows."""
        self._keeps |= reply.keeps
        if sends and reply.bits_C is not None:
            width = reply.width // 2 if self._over_senders else reply.width  # marks are not sent
            self._rows += width // self.channel.P if self.channel.P else 0
            self._numbers += width

    def apply_server_transforms(
        self, parts: tuple[Tensor, ...], weight_C: np.ndarray, equal: bool
    ) -> tuple[Tensor, ...]:
        """Apply the transforms' server side to weighted sums. ``equal``: clients weigh the same in any cohort."""
        if self._contexts:
            self._equal &= equal and bool((weight_C == weight_C[0]).all())
        if self._over_senders:
            parts = (self._over_senders.mean(parts[0], parts[1], self.channel.trained_shapes),)
        for transform, context in zip(self.channel.uplink, self._contexts, strict=True):
            covered, share = lambda p: p.shape == (self.channel.P,), float(np.abs(weight_C).max())
            parts = tuple(transform.received(p, share, context) if covered(p) else p for p in parts)
            if has_shared_factors(transform):
                parts = tuple(self._compress_sum(transform, part, p, context) for p, part in enumerate(parts))
        return parts

    def _compress_sum(self, transform: Transform, part: Tensor, p: int, context: ServerContext) -> Tensor:
        """Compress each row [P] in output ``p`` of a client function with shared factors."""
        if part.shape[-1] != self.channel.P:
            return part
        rows = [
            compress_sum(
                transform, row_P, self._shapes, f"{self._summed}.{p}:{e}", context, self.channel.seed
            )
            for e, row_P in enumerate(part.reshape(-1, self.channel.P))
        ]
        return torch.stack(rows).view(part.shape)

    def settle(self, cohort_shows: bool) -> None:
        """Let the transforms update their state at the end of the round, and warn of messages that bypassed them."""
        if self._numbers and not self._rows:
            warn_transforms_skipped(self.channel.uplink, "shorter rows that this rule sends")
        equal = self._equal and not cohort_shows
        for transform, context in zip(self.channel.uplink, self._contexts, strict=True):
            transform.settle(replace(context, rows=self._rows, equal=equal, keeps=self._keeps))

    def follow(self, tried: Uplink) -> None:
        """Copy the count of rows that each client sent from ``tried``, the uplink of a round that was then skipped."""
        self._rows = tried._rows

    def settle_skipped(self) -> None:
        """Let the transforms end a round in which no client is counted."""
        for transform, context in zip(self.channel.uplink, self._contexts, strict=True):
            transform.settle_skipped(replace(context, rows=self._rows))


def _privacy_tracked_reports(
    transforms: tuple[Transform, ...], place: int, ledger: RoundLedger
) -> WatchedReports:
    """Return the clients' reports for the transform at index ``place``, wrapped to void ε if reading them leaks.

    ε stays valid only if the transform reads reports that it made itself, and no privacy mechanism follows it.
    """
    stage_reports = ledger.stage_reports[place]

    def notice(name: str) -> None:
        reason = f"{type(transforms[place]).__name__} reads the clients' report '{name}', which has no noise"
        if name not in stage_reports:
            ledger.withdraw(epsilons_voided_by_report(name), reason)
        elif any(later.covers for later in transforms[place + 1 :]):
            ledger.withdraw((EPSILON,), f"{reason}. To adapt the norm, give the mechanism clip=AdaptiveClip")

    return WatchedReports(ChainMap(stage_reports, ledger.reports), notice)


def check_order(transforms: tuple[Transform, ...]) -> None:
    """Raise ConfigError if a transform comes after one that must be the last, or would alter a compressed message."""
    for transform, after in itertools.pairwise(transforms):
        if isinstance(transform, Compressor) and after.fills:
            raise ConfigError(
                f"In Simulation.uplink {type(after).__name__} comes after {type(transform).__name__}, and would "
                "change a compressed message. Put attacks first, then privacy, then compressors."
            )
        if has_shared_factors(transform):
            raise ConfigError(
                f"{type(after).__name__} comes after a compressor with shared factors, whose messages must stay as "
                "they are to be added. Put it before, or leave it out."
            )
        if transform.last:
            raise ConfigError(
                f"{type(transform).__name__} must be the last to change rows, but {type(after).__name__} comes after "
                "it: the server's noise is only enough for rows as short as clipping leaves them. Put it before, or "
                "let the clients add the noise (at='client', with Clip)."
            )
