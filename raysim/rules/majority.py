"""Majority votes: clients send the signs of their gradient, and the server steps along the majority's signs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import torch
from torch import Tensor

from raysim.parts import (
    FLOAT,
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    Experiment,
    Local,
    Message,
    Rate,
    Rule,
    Schedule,
    Server,
    at_round,
    streams,
)
from raysim.rules.engine_internals import innermost_compressor, is_plain, with_forced_abstention
from raysim.rules.local_checks import require_one_gradient


@dataclass(frozen=True)
class MajorityVote(Rule):
    """SignSGD with majority vote, and Stochastic-Sign SGD: clients send one bit for each coordinate of their gradient.

    v_m = vote(g_m(x)) from each of M clients, ±1 for every coordinate;  s = sign(Σ_m v_m);  x ← x - η s.

    ``Sign(scale="none")`` is signSGD, which counts positive gradients but ignores their size: -1, -1 and 5 give a
    negative vote. With ``StochasticSign`` the expected sum of the votes is Σ_m g_m / b, so the vote tends towards the
    sign of the mean gradient: if b is at least every |g_m|, a coordinate is wrong with probability at most exp(-(Σ_m
    g_m / b)² / (2M)), and reversing its expected sum takes |Σ_m g_m| / b Byzantine clients. ``DPSign`` makes each
    client's message private.

    With ``feedback`` the server, not the clients, keeps the error e of its replies:
    ĝ = (1/M) Σ_m v_m;  p = (||ĝ + e||₁ / P) sign(ĝ + e);  e ← ĝ + e - p;  x ← x - η p.
    A majority of few stochastic signs is biased and converges to a point near the optimum, but not to it; the mean of
    the votes, which p follows, is not. Feedback does not restore magnitudes that plain signs lose.

    If a client's gradient is exactly zero in a coordinate (an unused input, a word that it does not have):

    - ``Sign``: the client abstains, v_m = 0. A coordinate without any gradient does not move. Abstention costs a client
      with z zeros P - z more bits: one bit for each coordinate says whether it votes, and signs follow where it does.
    - ``StochasticSign``: a random sign, as in the paper, for one bit. Such coordinates move by ±η at random, with mean
      zero. With ``zeros="abstain"`` they do not move, for the same additional bits.
    - ``DPSign``: a random sign, and no abstention, which would reveal zeros.
    - Other votes send zeros as zeros.

    With ``zeros="vote"`` plain signs vote +1 on zero, for one bit, and such coordinates move by -η in every round.

    All clients have the same weight. A client's gradient is that on the batch of its single local step
    (all of its data with ``batch_size=None``), and passes the experiment's uplink before the vote. ``Local.optimizer``
    takes no step. Every client of the experiment receives the model once and then every answer, without
    ``Simulation.downlink``: one bit for each coordinate, two if it may be zero, and 32 bits for the scale of p.

    Metric "vote_margin": the mean of |Σ_m v_m| / M over the coordinates, 1 if all clients agree.

    Paper: Bernstein, Wang, Azizzadenesheli, Anandkumar, signSGD: Compressed Optimisation for Non-Convex Problems, 2018,
    https://arxiv.org/abs/1802.04434; Jin, Huang, He, Dai, Wu, Stochastic-Sign SGD for Federated Learning with
    Theoretical Guarantees, 2020, https://arxiv.org/abs/2002.10940.

    Args:
        vote: compressor that turns a gradient into votes. Votes other than ±1 (with a scale, or top-k) are summed as
            they are.
        lr: η, learning rate of every coordinate, above 0, or a schedule over rounds.
        ties: sign of zero in the server's answer: "zero", or "random" for ±1, also in coordinates without votes.
        feedback: use error feedback at the server.
        zeros: "abstain" or "vote" if a gradient is exactly zero; None for the default of the vote, see above.
    """

    ignores_local_lr: ClassVar[bool] = True
    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log"}
    averages: ClassVar[bool] = False
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    own_downlink: ClassVar[bool] = True
    compresses: ClassVar[bool] = True
    example_fields = (
        {"vote": {"name": "Sign", "scale": "row"}, "lr": 0.001},
        {"vote": {"name": "Sign", "scale": "row"}, "lr": 0.1, "feedback": True},
    )
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 1}

    vote: Compressor
    lr: Rate
    ties: Literal["zero", "random"] = "zero"
    feedback: bool = False
    zeros: Literal["abstain", "vote"] | None = None

    def check(self) -> None:
        """Refuse abstention for votes that do not support it."""
        inner = innermost_compressor(self.vote)
        if self.zeros == "abstain" and inner.on_zero is None:
            raise ConfigError(
                f"MajorityVote.zeros is 'abstain', but {type(inner).__name__} either sends zeros as zeros by itself or "
                "may not tell which numbers are zero. Leave zeros out, or use Sign or StochasticSign."
            )

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require a single gradient in a round, and plain SGD, whose other settings would be ignored."""
        require_one_gradient(type(self).__name__, local)
        if not is_plain(local.optimizer):
            raise ConfigError(
                "MajorityVote takes steps of size MajorityVote.lr along a vote on gradients, and would ignore "
                f"what {local.optimizer!r} does to them. Use SGD(lr=...) without weight decay as Local.optimizer."
            )

    def warnings_in(self, experiment: Experiment) -> Iterator[str]:
        """Warn of a schedule for the clients' learning rate."""
        lr = experiment.local.optimizer.lr
        if isinstance(lr, Schedule):
            yield (
                f"Local.optimizer.lr is {lr!r}, which has no effect: MajorityVote.lr sets the steps. Put the "
                "schedule there."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive the last answer and send their votes."""
        x_P = Message(server.x_P, self._bits(server))
        zeros = self.zeros or innermost_compressor(self.vote).on_zero
        vote = with_forced_abstention(self.vote) if zeros == "abstain" else self.vote
        sum_P = clients.sum(first_gradient, x_P, compressor=vote)
        clients.ignore_diverged_clients()
        clients.note("vote_margin", sum_P.abs().mean().item() / clients.number)
        lr = at_round(self.lr, server.round)
        coin = clients.key("ties") if self.ties == "random" else None
        if not self.feedback:
            return server.at(server.x_P - lr * sign(sum_P, coin))
        wanted_P = sum_P / clients.number + server.state.get("error", torch.zeros_like(sum_P))
        answer_P = wanted_P.abs().mean() * sign(wanted_P, coin)
        return server.at(server.x_P - lr * answer_P, error=wanted_P - answer_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """Each client's own step, x - η g_m, since clients have no models."""
        return server.x_P - at_round(self.lr, server.round) * first_gradient(cohort, server.x_P)

    def _bits(self, server: Server) -> int:
        """Bits that clients receive: the whole model at first, later the last answer."""
        P = len(server.x_P)
        if server.round == 0:
            return FLOAT * P
        return P * (2 if self.ties == "zero" else 1) + FLOAT * self.feedback


def first_gradient(cohort: Cohort, x_P: Tensor) -> Tensor:
    """Each client's gradient at x on the batch of its single local step, [C, P]."""
    return cohort.gradient(x_P, step=0)


def sign(sum_P: Tensor, coin: Tensor | None) -> Tensor:
    """The sign, -1, 0 or +1; with a random key, ±1 instead of 0."""
    if coin is None:
        return sum_P.sign()
    heads_P = (streams.bits(coin, len(sum_P)) < 0).to(sum_P.device)
    return torch.where(sum_P == 0, torch.where(heads_P, 1.0, -1.0), sum_P.sign())
