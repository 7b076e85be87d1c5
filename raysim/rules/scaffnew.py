"""Scaffnew, or ProxSkip: local steps with control variates, and communication at random."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim.parts import Clients, Cohort, ConfigError, Local, Message, Rule, Server, Term, correction, streams
from raysim.rules.engine_internals import is_stateful_optimizer, needs_loss


@dataclass(frozen=True)
class Scaffnew(Rule):
    """Scaffnew, ProxSkip for federated learning: control variates, and communication after random numbers of steps.

    All clients take local steps x_i ← x_i - η (g_i(x_i) - h_i), with h_i = 0 at first. After each step one coin decides
    for all of them: with probability p they communicate, x = mean of x_i;  h_i ← h_i + (p/η) (x - x_i);  x_i ← x.

    A round ends with communication. All its clients take the same number of steps, drawn from the geometric
    distribution with mean ``Local.steps`` = 1/p. (With exactly that number in every round the method would be
    ``Scaffold``.) If the smoothness of the losses is κ times their strong convexity, p = 1/√κ needs the fewest rounds.

    Clients send x_i - x and receive x. They keep s_i, the sum of (x_i - x)/η over their rounds, from which h_i = p (s -
    s_i) with s the mean of all s_i. If all clients take part in every round, as in the paper, they know s from the
    models that they received; otherwise they receive it too. In a round with η = 0, which a schedule may reach, s and
    s_i do not change.

    Paper: Mishchenko, Malinovsky, Stich, Richtárik, ProxSkip: Yes! Local Gradient Steps Provably Lead to Communication
    Acceleration! Finally!, 2022, https://arxiv.org/abs/2202.09357
    """

    restarts_optimizer: ClassVar[bool] = True
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 5}

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require plain SGD steps, and the same mean number of them for all clients."""
        if needs_loss(local.optimizer) or is_stateful_optimizer(local.optimizer):
            raise ConfigError(
                "Scaffnew treats the local update divided by lr as the sum of a client's gradients, which is "
                f"wrong for {local.optimizer}. Use SGD without momentum as Local.optimizer."
            )
        if local.scheduler is not None and local.keep_state:
            raise ConfigError(
                "Scaffnew's server must know the clients' learning rate. Set Local.keep_state=False."
            )
        if not local.steps or local.head_steps or local.work != "equal steps":
            raise ConfigError(
                "In Scaffnew all clients take the same random number of steps, with Local.steps as its mean. Write "
                "steps=1 or more, and leave epochs, head_steps and work out."
            )

    def drawn_steps(self, local: Local, key: Tensor) -> int | None:
        """Draw the number of steps until a coin with probability 1 / ``Local.steps`` first shows heads."""
        assert local.steps is not None
        if local.steps == 1:
            return 1
        uniform = 1 - streams.uniform(key, 1).item()  # in (0, 1]
        return 1 + int(math.log(uniform) / math.log1p(-1 / local.steps))

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and s, and send their update."""
        s_P = server_mean_of_sums(server)
        known = Message(s_P, bits=0) if clients.all_informed else s_P
        change_P = clients.mean(skipping_update, server.x_P, known, uniform=True)
        if np.float32(clients.lr) != 0:
            s_P = s_P + clients.participation / clients.lr * change_P
        return server.at(server.x_P + change_P, sum=s_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The x_i before communication."""
        s_P = server_mean_of_sums(server)
        return cohort.train(server.x_P, term=_term(cohort, client_sums(cohort, s_P), s_P))


def server_mean_of_sums(server: Server) -> Tensor:
    """The server's mean s of all s_i."""
    return server.state.get("sum", torch.zeros_like(server.x_P))


def client_sums(cohort: Cohort, s_P: Tensor) -> Tensor:
    """The clients' s_i, [C, P]."""
    return cohort.state.rows("sum", torch.zeros_like(s_P))


def skipping_update(cohort: Cohort, x_P: Tensor, s_P: Tensor) -> Tensor:
    """Return each client's local update, [C, P], and add it to its s_i."""
    own_CP = client_sums(cohort, s_P)
    change_CP = cohort.update(x_P, term=_term(cohort, own_CP, s_P))
    if np.float32(cohort.lr) != 0:
        # add the change as the server receives it, so that s stays the mean of the s_i
        cohort.on_delivery(lambda parts: own_CP.add_(parts[0], alpha=1 / cohort.lr))
    return change_CP


def _term(cohort: Cohort, own_CP: Tensor, s_P: Tensor) -> Term:
    """-h_i = p (s_i - s), to add to every gradient."""
    assert cohort.local.steps is not None
    return correction((own_CP - s_P).div_(cohort.local.steps))
