"""Average the clients' running statistics (of batch normalisation) into the global model, whatever the rule.

Statistics have no gradient, so they must not affect lengths, angles, signs or steps: changes and gradients have zeros
in their columns. ``run_block`` puts the clients' changes of the statistics into these columns after all transforms, so
that one sum serves for both, and ``Clients.exchange`` takes them out before the rule receives the result. After the
round, their mean is added to the global model. ``_clients/batch_norm_statistics.py`` follows them on the clients.

A user's rule may also compute with the clients' networks. So where a client returns its trained model, that arrives
with its own statistics, and a model that the rule builds from changes gets them in ``complete``.

Each exchange goes on from the statistics of the last. Gradients on all examples count only in a round without steps.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

from raysim._core.server_state import Server
from raysim._exchange.channel.requests_and_replies import Partial

FEW = 1024  # columns by which a model is recognised


class ServerRunningStatistics:
    """The running statistics of one round.

    Args:
        x_P: the global model before the round.
        number: how many of its last columns they are.
        own_rule: the rule is the user's.
    """

    def __init__(self, x_P: Tensor, number: int, own_rule: bool = False) -> None:
        self.begun_S = x_P[-number:].clone()
        self._own_rule = own_rule
        self._few = slice(0, len(x_P) - number, 1 + len(x_P) // FEW)
        self._start_K = x_P[self._few].clone()
        self._rows_CK: Tensor | None = None  # those columns of the gathered rows
        self.moved_S: Tensor | None = None
        self.moved_CS: Tensor | None = None  # for each client, if the rule gathers their rows
        self._share = 1.0  # factor that turns the sum into a mean
        self._has_stepped = False

    def _latest(self) -> Tensor | None:
        if self.moved_S is None:
            return self.begun_S if self._has_stepped else None
        return torch.add(self.begun_S, self.moved_S, alpha=self._share)

    def statistics_to_send(self) -> tuple[Tensor, Tensor | None]:
        """Return ``Exchange.statistics_S`` and ``latest_S``. Until now, a rule could combine the changes otherwise."""
        latest_S = self._latest()
        if self._has_stepped and latest_S is not None:
            self.begun_S = latest_S
            self.moved_S = self.moved_CS = None
        return self.begun_S, latest_S

    def extract_statistics_changes(self, reply: Partial) -> None:
        """Remember the changes of statistics in the whole cohort's answer, and take them out of its rows."""
        if reply.moved is None:
            return
        moved = reply.parts[reply.moved][..., -len(self.begun_S) :]
        has_stepped = reply.work.trains or any(reply.work.steps)
        if self._has_stepped and not has_stepped:
            moved.zero_()
            return
        self._has_stepped = has_stepped
        whole = reply.rows or abs(reply.weight - 1) < 1e-6  # a mean, up to rounding
        self._share = 1.0 if whole or not reply.weight else 1 / reply.weight
        self.moved_CS = moved.clone() if reply.rows else None
        self.moved_S = moved.clone() if self.moved_CS is None else _mean_of_finite_rows(self.moved_CS)
        self._rows_CK = (
            reply.parts[reply.moved][:, self._few].clone() if reply.rows and self._own_rule else None
        )
        if self._own_rule and reply.work.returns_model:
            moved.add_(self.begun_S, alpha=1 / self._share)
        else:
            moved.zero_()

    def complete(self, x_P: Tensor) -> Tensor:
        """Return a model [P] of a user's rule with the statistics that belong to its weights.

        The global model plus one client's change gets that client's. Any other sum of changes gets their mean.
        """
        latest_S = self._latest()
        last_S = x_P[-len(self.begun_S) :]
        if not self._own_rule or latest_S is None or (last_S.any() and not torch.equal(last_S, self.begun_S)):
            return x_P
        change_K = x_P[self._few] - self._start_K
        if last_S.any() and not change_K.any():  # the global model itself
            return x_P
        if self._rows_CK is not None and self.moved_CS is not None:
            gap, client = (self._rows_CK - change_K).nan_to_num(math.inf).abs().amax(1).min(0)
            if gap <= 1e-6 * x_P[self._few].abs().max():
                latest_S = self.begun_S + self.moved_CS[client]
        return torch.cat([x_P[: -len(latest_S)], latest_S])

    def update_server(self, server: Server) -> Server:
        """The server after the round, with the mean of its clients' statistics if they changed any."""
        latest_S = self._latest()
        if latest_S is None:
            return server
        x_P = server.x_P.clone()
        x_P[-len(latest_S) :] = latest_S
        return server.at(x_P)


def _mean_of_finite_rows(rows_CS: Tensor) -> Tensor:
    """The mean over clients that have not diverged: rules that gather rows may leave out others."""
    finite_C = rows_CS.isfinite().all(1)
    return rows_CS[finite_C].mean(0) if finite_C.any() else rows_CS.mean(0)
