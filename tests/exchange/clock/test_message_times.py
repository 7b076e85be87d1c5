"""Messages whose length depends on the client: who is late, who is first, and what a server that does not wait sees.

Client i learns a linear model of ten numbers, of which its data leave DEAD[i] out: these gradients are exactly zero.
``Sign`` sends ten bits, and where a client has zeros, ten more less one for each of them. At ten bits a second a
message takes (10 + 10 - z) / 10 seconds; training takes a nanosecond.
"""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from tests.exchange.clock.message_experiments import experiment

d = rs.devices
SECONDS = [1.5, 1.0, 1.2, 1.8]


def times(result):
    return np.diff(result.metrics["sim_seconds"])


def test_a_deadline_counts_those_whose_own_message_is_there():
    result = experiment(waiting=d.Deadline(seconds=1.5)).run(None)
    assert result.metrics["late"].tolist()[1:] == [2, 2, 2]  # 1.5 s and a nanosecond of training are too much
    assert result.metrics["bits_up"].tolist() == [0, 22, 44, 66]
    result = experiment(waiting=d.Deadline(seconds=1.6)).run(None)
    assert result.metrics["late"].tolist()[1:] == [1, 1, 1]
    np.testing.assert_allclose(times(result), 1.6)


def test_the_first_are_those_with_the_shortest_messages():
    result = experiment(waiting=d.FirstOf(count=2)).run(None)
    assert result.metrics["bits_up"].tolist() == [0, 22, 44, 66]  # clients 1 and 2
    np.testing.assert_allclose(times(result), 1.2)


def test_a_client_that_leaves_before_its_own_message_is_there_is_lost(tmp_path):
    file = tmp_path / "there.csv"
    file.write_text("client,start,end\n" + "".join(f"{i},0,1.3\n{i},2,90\n" for i in range(4)))
    result = experiment(devices=rs.Devices(step_seconds=1e-9, up=10, availability=d.Trace(str(file)))).run(
        None
    )
    assert result.metrics["late"].tolist()[1:] == [2, 0, 0]


def arrivals(rounds):
    """Who is done when, in nanoseconds, of which training takes one: every client begins again at once."""
    took = [round(s * 1e9) + 1 for s in SECONDS]
    queue, found = [(s, i) for i, s in enumerate(took)], []
    for _ in range(rounds):
        at, client = min(queue)
        queue.remove((at, client))
        queue.append((at + took[client], client))
        found.append((at, client))
    return found


@pytest.mark.parametrize(
    "rule", [rs.rules.FedBuff(buffer=1), rs.rules.FedAsync()], ids=["FedBuff", "FedAsync"]
)
def test_every_task_takes_its_own_message(rule):
    result = experiment(rule, rounds=12).run(None)
    expected = arrivals(12)
    np.testing.assert_allclose(result.metrics["sim_seconds"], [0, *(at / 1e9 for at, _ in expected)])
    sent = np.cumsum([SECONDS[client] * 10 for _, client in expected])
    np.testing.assert_allclose(result.metrics["bits_up"], [0, *sent])


@dataclass(frozen=True)
class Nonzero(rs.compressors.Compressor):
    """An own compressor that sends the numbers that are not zero, ten bits each.

    Paper: none.
    """

    def apply(self, rows_CP, sender):
        return rows_CP, 10.0 * (rows_CP != 0).sum(1, dtype=torch.float64)


def test_own_compressors_may_do_the_same():
    """Client i takes 10 - DEAD[i] seconds."""
    result = experiment(sign=Nonzero(), waiting=d.FirstOf(count=3)).run(None)
    assert result.metrics["bits_up"].tolist() == [0, 150, 300, 450]
    np.testing.assert_allclose(times(result), 8)


@dataclass(frozen=True)
class InTwoSteps(rs.rules.Rule):
    """An own rule whose clients train first and send what they have in another exchange.

    Paper: none.
    """

    def round(self, clients, server):
        clients.run(keep_trained, server.x_P)
        return server.at(clients.mean(kept, uniform=True))


def keep_trained(cohort, x_P):
    cohort.state.rows("trained", x_P).copy_(cohort.train(x_P))


def kept(cohort):
    return cohort.state.rows("trained", torch.zeros(cohort.P))


def test_what_clients_do_before_the_exchange_that_sends_takes_time_too():
    """Training takes 1 s, and client 3 takes 8, the message 32 s."""
    speed = rs.Devices(up=10, speed=d.Chosen(clients=(3,), value=0.125))
    result = experiment(InTwoSteps(), speed, waiting=d.Deadline(seconds=34), uplink=()).run(None)
    assert result.metrics["late"].tolist()[1:] == [1, 1, 1]
