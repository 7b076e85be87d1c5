"""Leader gradient descent: clients train their own models, which are pulled towards the best one."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Literal

import numpy as np
import torch
from pydantic import Field
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Count,
    Experiment,
    Local,
    NonNegative,
    Positive,
    Pull,
    Rule,
    Server,
    Table,
    Term,
    TrainingWarning,
    proximal,
)
from raysim.rules.client_models import begin, lazy_mean_model, own
from raysim.rules.local_checks import require_training_losses

Leaders = tuple[Tensor | Table | None, Tensor | None]
"""The leaders that clients follow during local steps: that of their group and the global one; None for no leader."""

LOCKED = 20
"""A run on fixed shards warns if the lead stays for so many rounds, and for half of all its rounds so far."""


@dataclass(frozen=True)
class Leader(Rule):
    """Leader (stochastic) gradient descent, LGD and LSGD: clients are pulled towards the best model, not the mean.

    Clients form groups j of consecutive ids. In each round every client trains its own x for τ = ``Local.steps`` steps.
    Then x̃_j is the model with the smallest loss in the group, and x̃ that with the smallest loss of all. ``pull_at``
    selects one of four forms:

    - "communication" (the poster's algorithm): after the round x ← x - λ (x - x̃_j), and in every ``global_every``-th
      round then x ← x - λ_G (x - x̃).
    - "step": the same pulls after every local step, the global one first, using the leaders of the last communication.
      This follows the authors' code ("prox"). The poster's x ← x - η g(x) - λ (x - x̃_j) - λ_G (x - x̃) pulls from the
      start of the step; for plain SGD that is "objective" with λ / η.
    - "objective" (LGD in the theorems): clients minimise f_i(x) + λ/2 ‖x - x̃_j‖² + λ_G/2 ‖x - x̃‖².
    - "both" (the authors' code since 2021): the pulls of "communication" before the next round's first step, and those
      of "step" with λ / τ and λ_G / τ_G. With ``Local.epochs``, τ is the mean over all clients.

    The authors' code scores a model by the mean of its last τ mini-batch losses, which is ``score="running"`` with
    ``window=1``. With equal losses the lowest id leads.

    The authors' clients all draw from the whole training set, which is ``partitions.Shared``. On fixed shards a leader
    can fit its own examples and keep the lead for good, so that no other client's data reach it. The run then warns.

    The evaluated model is the mean of all models after the round; no messages are sent for it. Metrics: ``leader`` and
    ``leader_loss``. With one local step and full batches this is LGD; ``groups=1`` has a single leader and no λ_G.

    Paper: Teng, Gao, Chalus, Choromanska, Goldfarb, Weller, Leader Stochastic Gradient Descent for Distributed
    Training of Deep Learning Models, 2019, https://arxiv.org/abs/1905.10395; poster and code at
    https://github.com/yunfei-teng/LSGD.

    Args:
        pull: λ, strength of the pull towards the group's leader, in [0, 1); for "objective" at least 0.
        global_pull: λ_G, strength of the pull towards the global leader; for more than one group.
        groups: number of groups, equal in size to within one client.
        global_every: rounds between pulls towards the global leader, τ_G / τ.
        pull_at: "communication", "step", "objective" or "both".
        score: loss that determines the leaders: the "running" mean of training losses, or the "full" loss on all of a
            client's data.
        window: rounds in the running mean.
        global_link: bits per second of a slow link between machines. In simulated time the global leader's model
            crosses it whenever it is sent: with one group in every round, else in every ``global_every``-th. None if
            there is no such link.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"pull": "log", "global_pull": "log"}
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 2
    example_fields = (
        {"pull": 0.2, "global_pull": 0.1, "groups": 3, "global_every": 2},
        {"pull": 0.2, "pull_at": "step"},
        {"pull": 0.2, "pull_at": "objective", "score": "full"},
    )

    pull: NonNegative = 0.1
    global_pull: NonNegative = 0.0
    groups: Count = 1
    global_every: Count = 1
    pull_at: Literal["communication", "step", "objective", "both"] = "communication"
    score: Literal["running", "full"] = "running"
    window: Annotated[int, Field(ge=1, le=1_000_000)] = 1
    global_link: Positive | None = None

    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True

    def check(self) -> None:
        """Refuse pulls that overshoot, and a global leader for a single group."""
        if self.pull_at != "objective" and self.pull + self.global_pull >= 1:
            raise ConfigError(
                "Leader.pull and Leader.global_pull are fractions of the distance to a leader and must sum to "
                f"less than 1, got {self.pull} + {self.global_pull}. Use smaller ones, such as 0.1."
            )
        if self.groups == 1 and (self.global_pull > 0 or self.global_every > 1):
            raise ConfigError(
                f"With one group its leader is the global leader, got Leader.global_pull={self.global_pull} and "
                f"global_every={self.global_every}. Leave them out and use pull, or use more groups."
            )

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse empty groups, and a running score without training loss."""
        if self.groups > clients:
            raise ConfigError(
                f"Leader.groups is {self.groups}, but there are only {clients} clients. Use at most {clients}."
            )
        if self.score == "running" and local.steps == 0:
            raise ConfigError(
                "Leader.score is 'running', a mean of training losses, but Local.steps is 0. Use at least one local "
                "step, or score='full'."
            )

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse DP-SGD."""
        if experiment.local.privacy is not None:
            yield (
                "Leader chooses its leaders by their losses, which Local.privacy does not protect. Use EASGD, which "
                "pulls clients towards their mean."
            )

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield the settings of a score, a pull or a link that is not used."""
        if not experiment.devices:
            yield "global_link", "no time is simulated without Simulation.devices"
        elif self.groups > 1 and not self.global_pull:
            yield "global_link", "global_pull is 0"
        if self.score == "full":
            yield "window", "it belongs to score='running'"
        if not self.global_pull:
            yield "global_every", "global_pull is 0"

    def round(self, clients: Clients, server: Server) -> Server:
        """Clients send a score and leaders their model; clients receive their leader, and the global one if used."""
        group_N = groups_of(clients.number, self.groups)
        begin(clients, server)
        ids_G, rows_GP, loss_G = clients.best(
            train_and_score, "model", self, *self._last_leaders(server), groups=group_N[clients.ids]
        )
        first = np.lexsort((ids_G, loss_G))[0]
        clients.note("leader", ids_G[first])
        clients.note("leader_loss", loss_G[first])
        if self.pull > 0 and clients.number > self.groups and not clients.share_examples:
            server = _track_leader_tenure(server, ids_G)
        meets = self.global_pull > 0 and (server.round + 1) % self.global_every == 0
        top_P = rows_GP[first].clone()
        if self.global_link and clients.clock and (meets or self.groups == 1):
            clients.clock.relay(32 * len(top_P) / self.global_link)
        if self.pull_at != "communication":
            state = {"leaders": rows_GP, "groups": torch.from_numpy(group_N)}
            if self.global_pull > 0:
                state["global_leader"] = top_P if meets else self._last_leaders(server)[1]
            return server.at(lazy_mean_model(clients), **state)
        near = Table(rows_GP, group_N) if self.pull > 0 else None
        return server.at(clients.observed_model(pull_to_leaders, self, near, top_P if meets else None))

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' models after their local steps, before the communication."""
        cohort.state.rows("model", server.x_P)  # before the first round
        return train(cohort, self, *self._last_leaders(server))

    def _last_leaders(self, server: Server) -> Leaders:
        """The leaders of the last communication, for local steps; in the first round all models are equal."""
        if self.pull_at == "communication":
            return None, None
        if server.round == 0:
            return server.x_P, None if self.global_pull == 0 else server.x_P
        table = Table(server.state["leaders"], server.state["groups"].cpu().numpy())
        return table, server.state["global_leader"] if self.global_pull > 0 else None


def _track_leader_tenure(server: Server, ids_G: np.ndarray) -> Server:
    """Return the server with the round since which the groups have had these leaders, and warn if that is long."""
    leaders = ids_G.tolist()
    before, since = server.state.get("unchanged_leaders", ([], 0))
    if leaders != before:
        since = server.round
    if server.round - since == max(LOCKED, since):
        warnings.warn(
            "The lead has stopped changing hands, for at least half of the run so far. On a fixed shard, a leader that "
            "fits its own examples keeps the lowest loss, and the other clients' data never reach it. Leader SGD "
            "assumes that all clients draw from the same data: use the partition Shared.",
            TrainingWarning,
            stacklevel=2,
        )
    return server.at(server.x_or_deferred, unchanged_leaders=(leaders, since))


def groups_of(clients: int, groups: int) -> np.ndarray:
    """Each client's group, for groups of consecutive ids, equal in size to within one."""
    sizes = [len(part) for part in np.array_split(np.arange(clients), groups)]
    return np.repeat(np.arange(groups), sizes)


def train(cohort: Cohort, rule: Leader, leader: Tensor | Table | None, top_P: Tensor | None) -> Tensor:
    """Take the local steps of the clients' own models, in place, with the pulls towards the leaders."""
    x_CP = own(cohort)
    if leader is None:
        return cohort.train(x_CP, inplace=True)
    near = of_clients(cohort, leader)
    if rule.pull_at == "objective":
        return cohort.train(x_CP, term=leader_proximal_term(rule, near, top_P), inplace=True)
    pull, global_pull = rule.pull, rule.global_pull
    if rule.pull_at == "both":
        has_met = cohort.round % rule.global_every == 0
        pull_to_leaders(cohort, rule, leader, top_P if has_met else None)
        steps = max(1.0, float(cohort.local.steps_of(cohort.sizes_N).mean()))
        pull, global_pull = pull / steps, global_pull / (steps * rule.global_every)
    return cohort.train(x_CP, pull=combine_pulls([(global_pull, top_P), (pull, near)]), inplace=True)


def train_and_score(
    cohort: Cohort, rule: Leader, leader: Tensor | Table | None, top_P: Tensor | None
) -> Tensor:
    """Take the local steps and return each client's score, [C]."""
    x_CP = train(cohort, rule, leader, top_P)
    if rule.score == "full":
        return cohort.loss(x_CP)
    loss_C = require_training_losses(cohort.reports, "Leader.score 'running'")
    if rule.window == 1:
        return loss_C
    last_CW = cohort.state.rows("losses", loss_C.new_zeros(rule.window))
    last_CW[:, cohort.round % rule.window] = loss_C
    return last_CW.sum(1) / min(cohort.round + 1, rule.window)


def pull_to_leaders(
    cohort: Cohort, rule: Leader, leaders: Tensor | Table | None, top_P: Tensor | None
) -> Tensor:
    """Pull the models towards the group's leader, then towards the global one, in one pass over memory."""
    x_CP = own(cohort)
    near = None if leaders is None else of_clients(cohort, leaders)
    move = combine_pulls([(rule.pull, near), (rule.global_pull, top_P)])
    if move is not None:
        move.apply(x_CP)
    return x_CP


def of_clients(cohort: Cohort, leader: Tensor | Table) -> Tensor:
    """Each client's leader, [C, P]; one row [P] if the block is in a single group, which stays in the cache."""
    if isinstance(leader, Tensor):
        return leader
    group_C = leader.group_N[cohort.ids_C]
    return leader.rows_GP[group_C[0]] if (group_C == group_C[0]).all() else cohort.of(leader)


def leader_proximal_term(rule: Leader, near: Tensor, top_P: Tensor | None) -> Term:
    """λ/2 ‖x - x̃_j‖² + λ_G/2 ‖x - x̃‖²."""
    term = proximal(rule.pull, near)
    return term if top_P is None else term + proximal(rule.global_pull, top_P)


def combine_pulls(moves: list[tuple[float | Tensor, Tensor | None]]) -> Pull | None:
    """Combine successive pulls (strength, towards) into one; None if there is none.

    (1 - q) ((1 - p) x + p a) + q b = (1 - s) x + s c with 1 - s = (1 - q) (1 - p) and s c = (1 - q) p a + q b.
    In vectorised runs a strength is a column, [C, 1].
    """
    whole: Pull | None = None
    for strength, towards in moves:
        if towards is None or (not isinstance(strength, Tensor) and strength == 0):
            continue
        if whole is None:
            whole = Pull(strength, towards)
            continue
        both = 1 - (1 - strength) * (1 - whole.strength)
        share = strength / both
        if isinstance(share, Tensor):  # both is 0 where the strengths are below the rounding of 1
            share = share.nan_to_num().clamp(max=1)
        whole = Pull(both, torch.lerp(whole.towards, towards, share))
    return whole
