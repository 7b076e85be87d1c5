"""Measure the first message of a round: its length and the work before it decide which clients are late.

Both depend on the rule's code, so its round is tried and stopped at the first message; clients keep nothing of it.
Rules could declare their messages instead, but users' own rules do not, and this works for all. One client trains for
the trial if all messages have the same length, otherwise all clients do.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.work_counts import Work
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.requests_and_replies import Exchange, Partial, run_uncounted_exchange
from raysim._exchange.channel.round_ledger import bits_sent_per_client
from raysim._exchange.channel.transform_base_classes import Compressor


@dataclass(frozen=True)
class FirstMessageCost:
    """The work and message length of clients in an exchange in which they send something.

    Args:
        bits_C: length of each client's message, [C], or [1] if all have the same.
        work: what each client computes.
        varies: whether the length may differ from client to client.
        width: numbers in each client's rows.
    """

    bits_C: np.ndarray
    work: Work
    varies: bool
    width: int = 0

    @classmethod
    def of(
        cls, clients: Clients, exchange: Exchange, compressor: Compressor | None = None
    ) -> FirstMessageCost:
        """Measure the message of an exchange. Its clients train, but send nothing and keep nothing."""
        request = clients.asked(exchange, compressor, sends=True)
        reply = run_uncounted_exchange(clients.worker_group, replace(request, measure=True))
        varies = reply.bits_C is not None  # without transforms: a client function that counts its own bits
        if request.uplink:
            varies = any(stage.transform.lengths_vary for stage in request.uplink)
        varies = varies or clients.kinds is not None
        return cls(np.atleast_1d(bits_sent_per_client(reply)), reply.work, varies, reply.width)


class _Sending(BaseException):
    """Aborts a rule's round. It is not an ``Exception``, which the rule might catch."""


class BeginningClients(Clients):
    """A cohort that follows its rule up to the first message and keeps nothing of it.

    Args:
        given: arguments of ``Clients``, with the plan of the whole cohort.
        senders: plan of the clients that train for this message.
        options: more arguments of ``Clients``.
    """

    message: FirstMessageCost | None = None

    def __init__(self, *given: Any, senders: RoundPlan, **options: Any) -> None:
        super().__init__(*given, **options)
        self._senders = senders
        self._uplink.ids_C = senders.ids_C  # attacks that watch other clients would train the whole cohort

    def exchange(
        self, exchange: Exchange, compressor: Compressor | None = None, sends: bool = True
    ) -> list[Partial]:
        """Abort the round if clients would send something; otherwise answer for the whole cohort."""
        before = self.received
        if sends and exchange.reduce != "none" and not exchange.measure:
            plan = replace(self._senders, weight_C=np.ones(len(self._senders.ids_C)))
            self.message = FirstMessageCost.of(self, replace(exchange, plan=plan), compressor)
            self._uplink.count(Partial(bits_C=self.message.bits_C, width=self.message.width), sends=True)
            if self.clock:
                self.clock.exchange(self.received - before, self.message.work, self.message.bits_C)
            raise _Sending
        reply = run_uncounted_exchange(
            self.worker_group, replace(self.asked(exchange, compressor, sends=False), measure=True)
        )
        if self.statistics:
            self.statistics.extract_statistics_changes(reply)
        if not exchange.measure:
            self.count([reply], sends=False)
            if self.clock:
                self.clock.exchange(self.received - before, reply.work, None)
        return [reply]


def run_until_first_message(
    round: Callable[[Clients], object], beginning: Callable[[RoundPlan], BeginningClients], plan: RoundPlan
) -> BeginningClients:
    """Return the cohort at its first message, or at the end of the round if it sends none.

    Args:
        round: runs the rule's round.
        beginning: returns the cohort, of which these clients are to train for the message.
        plan: the round's cohort and its blocks.
    """
    for senders in (plan.only(np.arange(len(plan.ids_C)) == 0), plan):
        clients = beginning(senders)
        with contextlib.suppress(_Sending):
            round(clients)
        if clients.message is None or not clients.message.varies:
            break
    return clients
