"""Attacks that know the rows of honest clients."""

from dataclasses import replace
from statistics import NormalDist

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.rules.averaging import local_update
from raysim.rules.scaffold import corrected_update
from tests.attacks.heard import (
    ATTACKS,
    CLIENTS,
    SIZE,
    WATCH,
    honest_and_received,
    hostile_of,
    pattern,
    received,
    some,
)
from tests.support.personal_models import few


def lie(name, honest, clients):
    """Compute the attack's row from the honest rows [H, P]."""
    rows = honest.astype(np.float64)
    if name == "Mimic":
        return rows[0]
    mean = sum(rows) / len(rows)
    if name == "InnerProduct":
        return -0.7 * mean
    std = np.sqrt(sum((row - mean) ** 2 for row in rows) / len(rows))
    if name == "LittleIsEnough":
        return mean - 1.5 * std
    m = clients - len(rows)
    s = np.floor(clients / 2 + 1) - m
    return mean - NormalDist().inv_cdf((clients - m - s) / (clients - m)) * std


def check(name, truth, told, hostile):
    """Compare honest rows to the bit and hostile ones with the paper; return the number of hostile ones."""
    for i, client in enumerate(truth.ids):
        if client not in hostile:
            np.testing.assert_array_equal(told.rows[i], truth.rows[i])
    liars = np.isin(truth.ids, list(hostile))
    if not liars.any():
        return 0
    expected = lie(name, truth.rows[~liars], len(liars))
    size = np.abs(truth.rows[~liars]).max()
    for row in told.rows[liars]:
        np.testing.assert_allclose(row, expected, rtol=1e-4, atol=2e-4 * size)
        np.testing.assert_array_equal(row, told.rows[liars][0])
    return int(liars.sum())


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
@pytest.mark.parametrize(("function", "cohort"), [(local_update, 7), (pattern, 8), (pattern, 13)])
def test_equals_naive(name, function, cohort):
    """Statistics are unweighted means over the cohort's honest clients."""
    sim = some(ATTACKS[name], cohort=cohort)
    assert sum(check(name, *both, hostile_of(sim)) for both in honest_and_received(sim, function)) > 3


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_a_cohort_without_hostile_clients_trains_once(name):
    seen = []

    def counted(cohort, x_P):
        seen.append(len(cohort))
        return pattern(cohort, x_P)

    absent = next(i for i in range(CLIENTS) if i not in received(some(), pattern, rounds=1)[0].ids)
    present = next(i for i in range(CLIENTS) if i != absent)
    for client, times in ((absent, 1), (present, 2)):
        sim = some(replace(ATTACKS[name], hostile=(client,)))
        ((truth, told),) = honest_and_received(sim, pattern, rounds=1)
        assert (client in truth.ids) == (times == 2)
        assert np.array_equal(truth.rows, told.rows) == (times == 1)
        seen.clear()
        received(sim, counted, rounds=1)
        assert sum(seen) == times * SIZE


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_zeros_are_sent_if_all_clients_are_hostile(name):
    sim = some(replace(ATTACKS[name], hostile=1.0))
    assert not any(h.rows.any() for h in received(sim, local_update))
    result = sim.replaced(rounds=2).run(None)
    start = torch.cat([p.detach().flatten() for p in sim.initial_model().parameters()])
    assert torch.equal(result.x_P, start)


@pytest.mark.parametrize("honest", [1, 2, 5])
def test_a_hostile_majority_sends_finite_rows(honest):
    """One honest client is copied; for more, z is the last finite value, Φ⁻¹((h - 1) / h)."""
    hostile = tuple(range(honest, CLIENTS))
    sim = some(rs.attacks.LittleIsEnough(hostile=hostile), cohort=None)
    ((truth, told),) = honest_and_received(sim, pattern, rounds=1)
    rows = truth.rows[:honest].astype(np.float64)
    z = NormalDist().inv_cdf((honest - 1) / honest) if honest > 1 else 0.0
    expected = rows.mean(0) - z * rows.std(0)
    np.testing.assert_allclose(told.rows[honest:], np.tile(expected, (len(hostile), 1)), rtol=1e-3, atol=1e-3)


def test_equal_rows_have_almost_no_spread():
    """Rounding in the mean of squares stays far below the mean."""
    same = lambda cohort, x_P: torch.linspace(-3, 3, len(x_P)).repeat(len(cohort), 1)
    sim = some(rs.attacks.LittleIsEnough(hostile=0.3, z=1.0))
    for h in received(sim, same):
        np.testing.assert_allclose(h.rows, np.tile(h.rows[0], (SIZE, 1)), atol=3e-3)
        assert np.isfinite(h.rows).all()


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_every_part_of_a_message_has_its_own_statistics(name):
    """SCAFFOLD sends two rows: an update and a change of the control variate."""
    sim = some(ATTACKS[name], rule=rs.rules.Scaffold())
    P = sum(p.numel() for p in sim.initial_model().parameters())
    c_P = torch.linspace(-0.1, 0.1, P)
    for a, b in honest_and_received(sim, corrected_update, c_P, "II"):
        for p in range(2):
            one = lambda h, p=p: replace(h, parts=[h.parts[p]])
            assert check(name, one(a), one(b), hostile_of(sim)) > 0
        assert not np.array_equal(*(part.numpy() for part in b.parts))


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_single_numbers_next_to_the_row_do_not_change(name):
    count = lambda cohort, x_P: (torch.ones(len(cohort), 1), pattern(cohort, x_P))
    sim = some(ATTACKS[name])
    for a, b in honest_and_received(sim, count):
        assert (b.parts[0] == 1).all()
        assert check(name, *(replace(h, parts=h.parts[1:]) for h in (a, b)), hostile_of(sim)) > 0


@pytest.mark.parametrize("reduce", ["mean", "sum"])
def test_sums_and_means_include_the_same_hostile_rows(reduce):
    sim = some(ATTACKS["InnerProduct"], cohort=None)
    (told,) = received(sim, pattern, rounds=1)
    weights = told.clients.weights[np.argsort(told.clients.ids)]
    weights = weights / weights.sum() if reduce == "mean" else np.ones(CLIENTS)
    x_P = torch.zeros(told.rows.shape[1])
    total = getattr(told.clients, reduce)(pattern, x_P).numpy()
    np.testing.assert_allclose(total, weights @ told.rows, rtol=1e-4, atol=1e-4)


# ---- to look leaves no trace -----------------------------------------------------------------------------------

KEPT = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_observing_clients_does_not_change_their_memory(name):
    """Momentum stays the same, and so does what honest clients send later."""
    watched, plain = some(ATTACKS[name], local=KEPT), some(ATTACKS["SignFlip"], local=KEPT)
    hostile = hostile_of(watched)
    told, expected = received(watched, local_update, rounds=4), received(plain, local_update, rounds=4)
    for a, b in zip(expected, told, strict=True):
        honest = [i for i, client in enumerate(a.ids) if client not in hostile]
        np.testing.assert_array_equal(a.rows[honest], b.rows[honest])
        left, right = (h.clients.worker_group.fetch("optimizer.velocity", a.ids) for h in (a, b))
        assert torch.equal(left, right)
        assert left.abs().sum(1).min() > 0
        metrics = [h.clients.measured() for h in (a, b)]
        assert metrics[0] == metrics[1]


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCH)
def test_observing_clients_does_not_change_control_variates(name):
    topk = rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1))
    pair = [some(ATTACKS[n], topk, rule=rs.rules.Scaffold()) for n in (name, "SignFlip")]
    P = sum(p.numel() for p in pair[0].initial_model().parameters())
    hostile = hostile_of(pair[0])
    for a, b in zip(
        *(received(s, corrected_update, torch.zeros(P), "II", rounds=4) for s in pair), strict=True
    ):
        rows = "uplink.corrected_update.{}.1.memory".format
        honest = np.array([i for i in a.ids if i not in hostile])
        for kept, ids in (("control", honest), (rows(0), honest), (rows(1), honest)):
            left, right = (h.clients.worker_group.fetch(kept, ids) for h in (a, b))
            assert torch.equal(left, right)
            assert left.abs().sum() > 0


@pytest.mark.parametrize("attack", [rs.attacks.Mimic, rs.attacks.InnerProduct, rs.attacks.LittleIsEnough])
def test_they_warn_under_a_rule_that_does_not_wait(attack):
    with pytest.warns(UserWarning, match=attack.__name__):
        few(rs.rules.FedBuff(buffer=2), uplink=(attack(hostile=0.2),))
    few(rs.rules.FedBuff(buffer=2), uplink=(rs.attacks.SignFlip(hostile=0.2),))
