"""The Gaussian mechanism: clipping and noise."""

from __future__ import annotations

import math
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar, Literal

import numpy as np
import torch
from pydantic import Field
from torch import Tensor

from raysim._core import streams
from raysim._core.interfaces import RuleTraits
from raysim._core.plugin import ConfigError, NonNegative, Positive
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import PrivacyWarning
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Privacy
from raysim._exchange.channel.transform_server_context import ServerContext
from raysim.privacy import accounting
from raysim.privacy.clip import AdaptiveClip, Clip, Clipping

CHUNK = 1 << 16  # columns per draw, each with its own key, to limit memory
MISSING = "epsilon is not computed: pip install dp-accounting"
DISPLACES = (
    "In a cohort of fixed size, an added client pushes another out. With neighbours='add_or_remove' the same epsilon "
    "needs twice the noise. Most papers assume the selection Poisson: use it to compare with them."
)
PRESENCE_SHOWS = (
    "neighbours='add_or_remove' must hide whether a client exists, but {}. So the accountant '{}' has no bound at "
    "delta={:g}. Use neighbours='replace'"
)


@dataclass(frozen=True)
class GaussianMechanism(Privacy):
    """Client-level differential privacy: rows are clipped to L2 norm S, and noise is added. With averaging: DP-FedAvg.

    at="server": every mean Σ_i w_i x_i of clipped rows gets noise N(0, (z S max_i w_i)²) in each number, and every
    sum N(0, (z S)²); with equal weights the standard deviation is z S / cohort. This protects against everyone who
    sees the models, but not against the server. at="client": every row gets N(0, (z S)²), which also protects against
    the server (local differential privacy). A mean over n equal clients then has √n times the noise of at="server".

    Give the noise, or a budget: with ``epsilon`` alone, raysim finds the least noise that keeps the planned rounds
    within the budget, and reports it as the metric "noise_multiplier". The run ends before it spends more, also if
    rounds are added later.

    The metric "epsilon" is the ε spent so far at δ = delta, for the client that lost most. It protects all data of a
    client (user level), not single examples. Papers define neighbouring data sets differently, and so get a different ε
    at the same noise:

    - neighbours="replace": all data of one client are replaced by any other data (with weights by examples, by equally
      many, because sizes are public). A clipped row then changes by up to 2S: a release has noise multiplier z / 2.
    - neighbours="add_or_remove": one client is added or removed, as in most papers. A row changes by S, so ε is less
      than half as large. This needs noise at the server, equal weights, and either all clients or a secret sample in
      each round; otherwise there is no ε. In a sample of fixed size (``Uniform``) a client pushes another out, so the
      sum changes by 2S: use ``Poisson``.

    Computing ε needs the package dp-accounting.

    - Every row that a client sends is a release, and releases add up: SCAFFOLD has two per round.
    - The noise of ``AdaptiveClip``, which hides each client's bit, is one more release per round.
    - With at="server", equal weights and clients that keep nothing between rounds, ε assumes that the randomly drawn
      cohorts stay secret (amplification by sampling). This needs the selection ``Uniform`` or ``Poisson``. Under the
      latter, a mean is the noised sum over the expected size of the cohort, also if no client has come.
    - Otherwise (another selection, unequal weights, clients with memory as in SCAFFOLD or with keep_state, or
      at="client"), the model reveals more of who took part, or the server sees who sends. ε then assumes known cohorts,
      and clients pay for the rounds in which they took part. With little noise this may be less than the bound for
      hidden cohorts.
    - With at="client", late clients pay too, since the server can read what it discards.
    - If data reach the model or a decision without noise, a run with a budget raises an error. In any other run
      "epsilon" is NaN, and a warning says why.

    The simulator's other metrics (train_loss, clipped, probes) are computed from the original data, and a given
    seed reveals the noise. Rows that are not finite have no bounded length, so they are sent as zeros.

    With at="server", no compressor may follow the mechanism, and no rule may need single rows, as ``Robust`` does.
    Layers in ``Simulation.keep`` never leave their clients, so the global model has their initial values.

    Paper: McMahan, Ramage, Talwar, Zhang, Learning Differentially Private Recurrent Language Models, 2018,
    https://arxiv.org/abs/1710.06963; Mironov, Rényi Differential Privacy, 2017,
    https://arxiv.org/abs/1702.07476.

    Args:
        noise_multiplier: z, the standard deviation of the noise in units of S, above 0; None finds it for ``epsilon``.
        clip: ``Clip`` or ``AdaptiveClip``, which defines S.
        delta: δ, above 0 and below 1; choose it far below one over the number of clients.
        at: where noise is added: "server" or "client".
        epsilon: the largest ε that the run may spend; None for no limit.
        neighbours: the definition of neighbouring data sets: "replace" or "add_or_remove".
        accountant: "rdp" for Rényi differential privacy, or "pld" for privacy loss distributions, which are slower and
            give a smaller ε. For "replace" with secret cohorts there is only "rdp".
    """

    covers: ClassVar[bool] = True
    example_fields = (
        {"noise_multiplier": 0.1, "clip": {"name": "Clip", "norm": 0.5}, "delta": 1e-05},
        {"noise_multiplier": 0.1, "clip": {"name": "Clip", "norm": 0.5}, "delta": 1e-05, "at": "client"},
        {
            "noise_multiplier": 0.1,
            "clip": {"name": "AdaptiveClip", "initial": 0.5, "noise": 1.0},
            "delta": 1e-05,
        },
        {"epsilon": 8, "clip": {"name": "Clip", "norm": 0.5}, "delta": 1e-06},
    )

    noise_multiplier: NonNegative | None = None
    clip: Privacy = Clip(norm=1.0)  # noqa: RUF009 (it is frozen)
    delta: Annotated[float, Field(gt=0, lt=1)] = 1e-5
    at: Literal["server", "client"] = "server"
    epsilon: Positive | None = None
    neighbours: accounting.Neighbours = "replace"
    accountant: Literal["rdp", "pld"] = "rdp"

    def check(self) -> None:
        """Require noise on everything that is released."""
        if not isinstance(self.clip, Clipping):
            raise ConfigError(
                f"GaussianMechanism.clip must be Clip or AdaptiveClip, got {type(self.clip).__name__}."
            )
        if self.noise_multiplier is None and self.epsilon is None:
            raise ConfigError(
                "GaussianMechanism needs noise_multiplier, or epsilon to find the noise for a privacy budget."
            )
        if self.noise_multiplier == 0:
            raise ConfigError(
                "GaussianMechanism.noise_multiplier must be above 0, got 0: without noise there is no guarantee. "
                f"To clip only, use {type(self.clip).__name__} itself in Simulation.uplink."
            )
        if not isinstance(self.clip, AdaptiveClip):
            return
        if self.at == "client":
            raise ConfigError(
                "GaussianMechanism.at 'client' hides every row from the server, but AdaptiveClip lets each client "
                "report whether its row was long. Use Clip, or at='server'."
            )
        if self.clip.noise == 0:
            raise ConfigError(
                "AdaptiveClip.noise must be above 0 in a GaussianMechanism, got 0, which reveals the exact number "
                "of long rows. A few percent of a large cohort (in clients) cost little."
            )

    @property
    def last(self) -> bool:
        """True if the server adds noise, whose size assumes that rows arrive as clipped."""
        return self.at == "server"

    @property
    def fills(self) -> bool:
        """True if clients add noise, which is dense."""
        return self.at == "client"

    @property
    def clipping(self) -> Clipping:
        """The transform that clips the rows."""
        assert isinstance(self.clip, Clipping)
        return self.clip

    @property
    def z(self) -> float:
        """The noise multiplier, either given or computed by ``planned.calibrate_uplink_noise``."""
        assert self.noise_multiplier is not None
        return self.noise_multiplier

    def sigma(self, rows: int, fixed_sample: bool = False) -> float:
        """Return the noise multiplier of one release that costs as much as a round with this many rows.

        Args:
            rows: that each client sends.
            fixed_sample: whether the cohort is a secret sample of fixed size, where an added client replaces another.
        """
        releases = [self.z / 2 if fixed_sample or self.neighbours == "replace" else self.z] * rows
        if isinstance(self.clip, AdaptiveClip):
            releases.append(self.clip.noise)  # the number of short rows changes by at most 1
        return accounting.together(*releases)

    def spent(self, state: Mapping[str, Tensor]) -> float | None:
        """Return the ε of the releases in these accounts; None without the package dp-accounting."""
        bound = accounting.epsilon(state, self.delta, self.neighbours)
        if bound is None or self.accountant == "rdp":
            return bound
        return min(bound, accounting.pld_epsilon(state, self.delta, self.neighbours))

    def fit(self, rule: RuleTraits, clients: int) -> None:
        """Refuse noise at the server for rules in which the server sees single rows."""
        if self.at != "server" or not (rule.compresses or rule.gathers):
            return
        name = type(rule).__name__
        if get_component_trait(rule, "sends_other_numbers"):
            raise ConfigError(
                f"GaussianMechanism protects rows as long as the model, but under {name} clients also send other "
                "numbers, wherever the noise is added. Use a rule that only sends updates, such as Averaging."
            )
        if rule.compresses:
            vote = ", or DPSign as vote" if hasattr(rule, "vote") else ""
            raise ConfigError(
                f"GaussianMechanism.at 'server' needs rows that are at most as long as clipped, but {name} compresses "
                f"what clients send. Use {self._client_noise_fields_text}{vote}."
            )
        raise ConfigError(
            f"GaussianMechanism.at 'server' adds noise to sums over clients, but the rule {name} uses single clients' "
            f"rows. Use {self._client_noise_fields_text}, or a rule that works on means."
        )

    @property
    def _client_noise_fields_text(self) -> str:
        """The fields with which the clients add the noise."""
        return "at='client' and clip=Clip(norm=...)" if isinstance(self.clip, AdaptiveClip) else "at='client'"

    def told(self, context: ServerContext) -> dict[str, Tensor]:
        """Return the clipping's values for clients and, with client-side noise, the number of further exchanges."""
        values = self.clip.told(context)
        if self.at == "server":
            return values
        before = _next_call_index(context, "exchanges")
        return values | {"exchange": torch.tensor([before])} if before else values

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Clip, and add noise if clients do."""
        length_C = self.clipping.shorten(rows_CP, sender)
        rows_CP.masked_fill_(~length_C.isfinite().unsqueeze(1), 0)
        if self.at == "client":
            key_C = sender.key("noise")
            if "exchange" in sender.known:
                key_C = streams.key(key_C, sender.known["exchange"])
            add_noise(rows_CP, self.z * self.clipping.limit(sender.known), key_C)
        return rows_CP, None

    def received(self, row_P: Tensor, share: float, context: ServerContext) -> Tensor:
        """Add new noise to every row if the server does."""
        if self.at == "client":
            return row_P
        key_1 = streams.key(context.key, "noise", _next_call_index(context, "released")).reshape(1)
        noised_1P = row_P.clone().unsqueeze(0)
        add_noise(noised_1P, self.z * self.clipping.limit(context.state) * share, key_1)
        return noised_1P[0]

    def settle(self, context: ServerContext) -> None:
        """Record the round's releases, and end the clipping's round."""
        released = int(context.state.pop("released", torch.tensor(0)))
        context.state.pop("exchanges", None)
        if self.at == "server" and released != context.rows:
            raise ConfigError(
                f"GaussianMechanism.at 'server' added noise to {released} means or sums, but clients sent "
                f"{context.rows} rows each: the rule uses single clients' rows. "
                f"Use {self._client_noise_fields_text}, or a rule "
                "that works on means."
            )
        if context.rows:
            self._account_for_release(context)
            self.clip.settle(context)
        self._record_privacy_metrics(context)

    def settle_skipped(self, context: ServerContext) -> None:
        """Record the rows that the server has discarded, if clients do not trust it."""
        if self.at == "client" and context.rows:
            self._account_for_release(context)
        self._record_privacy_metrics(context)

    def _record_privacy_metrics(self, context: ServerContext) -> None:
        if not context.state:  # nothing has been released
            return
        if self.epsilon is not None:
            context.note("noise_multiplier", self.z)
        spent = self.spent(context.state)
        if spent is None:
            self._warn_once_per_run(context)
        elif math.isfinite(spent):
            context.note("epsilon", spent)
        else:
            context.withdraw(
                "the accountant finds no finite bound for so little noise. Raise noise_multiplier"
            )

    def _account_for_release(self, context: ServerContext) -> None:
        sigma = self.sigma(context.rows)
        if context.keeps:
            context.state["kept"] = torch.tensor(True)
        hidden = self.at == "server" and context.equal and "kept" not in context.state
        adds = self.neighbours == "add_or_remove"
        begun_C = np.r_[context.ids_C, context.late_C]
        # If all begin and some fail, the size of the cohort tells how many clients there are.
        drawn = len(begun_C) if adds else context.number
        if hidden and context.expected:
            accounting.record_subsampled_release(
                context.state, sigma, context.expected, context.total, accounting.POISSON
            )
        elif hidden and context.uniform and drawn < context.total:
            sigma = self.sigma(context.rows, fixed_sample=True)
            accounting.record_subsampled_release(context.state, sigma, context.number, context.total)
            if adds:
                warnings.warn(DISPLACES, PrivacyWarning, stacklevel=2)
        else:
            heard_C = begun_C if self.at == "client" else context.ids_C
            accounting.record_release(context.state, sigma, heard_C, context.total)
            if adds and (reason := self._presence_leak_reason(context)):
                context.withdraw(PRESENCE_SHOWS.format(reason, self.accountant, self.delta))

    def _presence_leak_reason(self, context: ServerContext) -> str:
        """Return how a round with a known cohort tells whether a client exists; "" if it does not."""
        if self.at == "client":
            return "with at='client' the server sees who sends"
        if not context.equal:
            return "weights or steps depend on who takes part, as with any weighting but 'uniform'"
        if context.number < context.total or context.expected:
            return "the cohorts are not secret"
        return ""

    def _warn_once_per_run(self, context: ServerContext) -> None:
        """Warn once per run, even if it is resumed."""
        if "warned" not in context.state:
            context.state["warned"] = torch.tensor(True)
            warnings.warn(MISSING, PrivacyWarning, stacklevel=2)


def _next_call_index(context: ServerContext, name: str) -> int:
    """Return how often this was called before in this round."""
    before = int(context.state.get(name, torch.tensor(0)))
    context.state[name] = torch.tensor(before + 1)
    return before


def add_noise(rows_CP: Tensor, std: float, key_C: Tensor) -> None:
    """Add N(0, std²) to every number, in place."""
    for j, part_Cp in enumerate(rows_CP.split(CHUNK, dim=1)):
        part_Cp.add_(streams.normal(streams.key(key_C, j), part_Cp.shape[1]).mul_(std))
