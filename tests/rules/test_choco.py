"""CHOCO-SGD against a naive one in the order of the authors' code, and its bits."""

import numpy as np
import pytest

import raysim as rs
from tests.rules.decentralized import (
    COMPLETE,
    DIRECTED,
    IRREGULAR,
    RING,
    ROUNDS,
    VARYING,
    N,
    P,
    agree,
    problem,
    refused,
    sgd,
    small,
    trained,
)
from tests.support.personal_models import Stepwise


def top(v, k):
    """The k largest in magnitude, one after the other."""
    kept = np.zeros_like(v)
    for _ in range(k):
        i = np.abs(np.where(kept == 0, v, 0)).argmax()
        kept[i] = v[i]
    return kept


def naive(sim, k, steps, lr=0.3):
    """Every neighbour's estimate kept one by one; the weighted sums formed anew in every round."""
    start, clients = problem(sim)
    W, gamma = sim.rule.topology.mixing(N, 0).toarray(), sim.rule.consensus
    x, estimate = [start.copy() for _ in range(N)], [np.zeros(P) for _ in range(N)]
    for _ in range(sim.rounds):
        x = [trained(client, w, lr, steps)[0] for client, w in zip(clients, x, strict=True)]
        x = [x[i] + gamma * sum(W[i, j] * (estimate[j] - estimate[i]) for j in range(N)) for i in range(N)]
        q = [x[i] - estimate[i] if k is None else top(x[i] - estimate[i], k) for i in range(N)]
        estimate = [estimate[i] + q[i] for i in range(N)]
    return np.stack(x), np.stack(estimate), W


@pytest.mark.slow
@pytest.mark.parametrize(
    ("topology", "fraction", "gamma", "steps"),
    [(RING, 0.28, 0.4, 3), (DIRECTED, 0.06, 0.1, 1), (IRREGULAR, None, 0.9, 1), (COMPLETE, None, 1.0, 3)],
    ids=repr,
)
def test_equals_naive_choco(topology, fraction, gamma, steps):
    compressor = None if fraction is None else rs.compressors.TopK(fraction=fraction)
    sim = small(rs.rules.ChocoSGD(topology, compressor=compressor, consensus=gamma), local=sgd(steps=steps))
    expected, estimate, W = naive(sim, fraction and max(1, round(fraction * P)), steps)
    _, rows = agree(sim, expected)
    np.testing.assert_allclose(rows["estimate"], estimate, rtol=1e-5, atol=1e-5)
    np.testing.assert_allclose(rows["mixed"], W @ estimate, rtol=1e-5, atol=1e-5)


def test_bits_are_counted_for_every_edge():
    """k = round(0.28 x 18) = 5 numbers of 32 bits with positions of 5 bits, over 2 N edges; the start once."""
    rule = rs.rules.ChocoSGD(RING, compressor=rs.compressors.TopK(fraction=0.28))
    last = small(rule).run(None).metrics.iloc[-1]
    assert last["bits_up"] == ROUNDS * 2 * N * 5 * (32 + 5)
    assert last["bits_down"] == N * 32 * P + last["bits_up"]
    assert last["message_bits"] == pytest.approx(5 * 37)


class ById(rs.compressors.TopK):
    """Sends everything and says it took as many bits as the first number of the row: 100 times the client's id."""

    def apply(self, rows_CP, sender):
        return rows_CP, rows_CP[:, 0].round().double()


def test_each_clients_bits_are_counted_for_its_own_edges():
    """A star: the centre's row goes to everybody, a leaf's to the centre alone."""
    rule = rs.rules.ChocoSGD(rs.topologies.Star(), compressor=ById(fraction=0.5))
    hundreds = np.tile(100.0 * np.arange(N)[:, None] + 700, P).astype(np.float32)
    clients = Stepwise(small(rule, local=sgd(steps=0)), hundreds).step()
    assert clients.bits_up == (N - 1) * 700 + sum(100 * i + 700 for i in range(1, N))


def test_refusals():
    refused(rs.rules.ChocoSGD(VARYING), "same mixing matrix")
    for gamma in (0.0, 1.5):
        with pytest.raises(rs.ConfigError, match=r"ChocoSGD.consensus must be"):
            rs.rules.ChocoSGD(RING, consensus=gamma)
