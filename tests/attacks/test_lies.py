"""Attacks on updates: only hostile clients change their rows, and nothing else changes."""

from dataclasses import replace

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.rules.averaging import local_update
from tests.attacks.heard import ATTACKS, SENT, SIZE, honest_and_received, hostile_of, pattern, received, some


def noisy(name, **changes):
    """Return honest and received rows of each round, and the hostile clients."""
    sim = some(ATTACKS[name], **changes)
    return honest_and_received(sim, local_update), hostile_of(sim)


# ---- each attack -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "factor"), [(["SignFlip"], -2), (["Scale"], 3), (["Scale", "SignFlip"], -6)], ids=repr
)
def test_rows_are_multiplied(names, factor):
    """A second attack changes the result of the first."""
    sim = some(*(ATTACKS[name] for name in names))
    hostile = list(hostile_of(sim))
    for a, b in honest_and_received(sim, local_update):
        factor_C = np.where(np.isin(a.ids, hostile), factor, 1).astype(np.float32)
        np.testing.assert_array_equal(b.rows, a.rows * factor_C[:, None])


def test_noise_is_normal_and_independent():
    """It has the moments of a normal distribution, and no correlation with other clients, rounds or honest rows."""
    rounds, hostile = noisy("Noise", cohort=None)
    rows = [b.rows[client] / 0.5 for _, b in rounds for client in hostile]
    true = [a.rows[client] for a, _ in rounds for client in hostile]
    z = np.concatenate(rows).astype(np.float64)
    for power, moment, spread in ((1, 0, 1), (2, 1, 2), (3, 0, 15), (4, 3, 96)):
        assert abs((z**power).mean() - moment) < 4 * (spread / len(z)) ** 0.5
    between = np.corrcoef(rows + true) - np.eye(2 * len(rows))
    assert np.abs(between[: len(rows)]).max() < 5 / len(rows[0]) ** 0.5


def test_noise_may_be_added():
    (alone, hostile), (added, _) = noisy("Noise"), noisy("added noise")
    for (a, b), (_, c) in zip(alone, added, strict=True):
        for i, client in enumerate(a.ids):
            expected = a.rows[i] + b.rows[i] if client in hostile else a.rows[i]
            np.testing.assert_allclose(c.rows[i], expected, rtol=1e-6, atol=1e-6)


def test_noise_of_size_zero_sends_zeros():
    sim = some(rs.attacks.Noise(hostile=1.0, std=0.0))
    assert not np.any([h.rows for h in received(sim, local_update)])


def test_the_parts_of_a_message_have_independent_noise():
    twice = lambda cohort, x_P: (pattern(cohort, x_P), pattern(cohort, x_P))
    for h in received(some(rs.attacks.Noise(hostile=1.0, std=1.0)), twice):
        first, second = (part.double() for part in h.parts)
        assert abs((first * second).mean()) < 5 / first.numel() ** 0.5


# ---- who is hostile --------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "fraction", "number"),
    [*((name, 0.3, 4) for name in SENT), ("SignFlip", 0.04, 1), ("SignFlip", 1.0, 13)],
)
def test_a_fraction_of_clients_is_drawn_once_per_experiment(name, fraction, number):
    """round(fraction N) clients, the same in every round and for every attack; all others are honest."""
    sim = some(replace(ATTACKS[name], hostile=fraction), cohort=None)
    found = []
    for a, b in honest_and_received(sim, pattern):
        found.append(set(a.ids[(a.rows != b.rows).any(1)].tolist()))
    assert len(found[0]) == number
    assert found[0] == found[1] == found[2] == hostile_of(sim)


def test_another_seed_draws_others_and_a_larger_fraction_adds_to_them():
    drawn = lambda fraction, seed: hostile_of(some(rs.attacks.Mimic(hostile=fraction), seed=seed))
    assert len({tuple(sorted(drawn(0.3, seed))) for seed in range(6)}) > 3
    assert drawn(0.3, 0) < drawn(0.6, 0)


@pytest.mark.parametrize("hostile", [(3,), (12, 0, 12), ()])
def test_clients_may_be_named(hostile):
    sim = some(rs.attacks.SignFlip(hostile=hostile), cohort=None)
    for a, b in honest_and_received(sim, pattern):
        assert set(a.ids[(a.rows != b.rows).all(1)].tolist()) == set(hostile)
        assert (a.rows != b.rows).any(1).sum() == len(set(hostile))


def test_a_client_that_does_not_exist_is_refused():
    with pytest.raises(rs.ConfigError, match=r"SignFlip\.hostile.*client 13.*0 to 12"):
        some(rs.attacks.SignFlip(hostile=(2, 13, 14)))
    some(rs.attacks.SignFlip(hostile=(2, 12)))


def test_clients_are_counted_when_data_are_loaded_if_not_before():
    data = rs.data.Quadratic(clients=4)
    fields = {"data": data, "partition": rs.partitions.ByGroup(), "model": rs.models.Linear(bias=False)}
    sim = some(rs.attacks.SignFlip(hostile=(4,)), **fields, cohort=2)
    with pytest.raises(rs.ConfigError, match=r"SignFlip\.hostile.*client 4"):
        sim.load()


@pytest.mark.parametrize(
    ("attack", "fields", "words"),
    [
        (rs.attacks.SignFlip, {"hostile": 1.5}, "hostile"),
        (rs.attacks.SignFlip, {"hostile": (-1,)}, "hostile"),
        (rs.attacks.SignFlip, {"scale": 0.0}, "scale"),
        (rs.attacks.Noise, {"std": -1.0}, "std"),
        (rs.attacks.Scale, {"factor": -1.0}, "factor"),
        (rs.attacks.InnerProduct, {"scale": 0.0}, "scale"),
        (rs.attacks.LittleIsEnough, {"z": -1.0}, "z"),
    ],
)
def test_invalid_fields_are_refused_by_name(attack, fields, words):
    with pytest.raises(rs.ConfigError) as error:
        attack(**({"hostile": 0.1} | fields))
    assert str(error.value).startswith(f"{attack.__name__}.{words}")


# ---- nothing else changes --------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def honest():
    return some(rounds=2, local=TWO_STEPS).run(None)


TWO_STEPS = rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8)
"""The mean of single steps is taken without anybody's rows, which an attack would have to see."""


@pytest.mark.slow
@pytest.mark.parametrize("name", ATTACKS)
def test_without_hostile_clients_results_equal_those_without_an_attack(name, honest):
    attacked = some(replace(ATTACKS[name], hostile=0.0), rounds=2, local=TWO_STEPS).run(None)
    assert torch.equal(attacked.x_P, honest.x_P)
    columns = honest.metrics.columns.drop("seconds")
    assert attacked.metrics[columns].equals(honest.metrics[columns])


@pytest.mark.slow
@pytest.mark.parametrize("name", ATTACKS)
def test_bits_are_those_of_honest_clients(name):
    sim = some(ATTACKS[name])
    for a, b in honest_and_received(sim, pattern):
        assert (a.clients.bits_up, a.clients.bits_down) == (b.clients.bits_up, b.clients.bits_down)
        assert b.clients.bits_up == 32 * SIZE * b.rows.shape[1]
        assert (b.clients.reports["message_bits"] == 32 * b.rows.shape[1]).all()


@pytest.mark.slow
@pytest.mark.parametrize("name", SENT)
def test_measurements_use_honest_rows(name):
    sim = some(ATTACKS[name])
    assert all(
        np.array_equal(a.rows, b.rows) for a, b in honest_and_received(sim, local_update, measure=True)
    )


def test_hostile_rows_are_compressed_too():
    sim = some(rs.attacks.SignFlip(hostile=0.3, scale=2.0), rs.compressors.TopK(fraction=0.01))
    hostile = hostile_of(sim)
    for a, b in honest_and_received(sim, pattern):
        P = a.rows.shape[1]
        for i, client in enumerate(a.ids):
            lie, expected = a.rows[i] * (-2 if client in hostile else 1), np.zeros(P, np.float32)
            keep = np.argsort(-np.abs(lie), kind="stable")[: round(P / 100)]
            expected[keep] = lie[keep]
            np.testing.assert_array_equal(b.rows[i], expected)
        assert b.clients.bits_up == SIZE * round(P / 100) * (32 + int(np.ceil(np.log2(P))))


# ---- wherever it runs ------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("name", SENT)
def test_rows_do_not_depend_on_blocks(name):
    """To the bit, except for sums over blocks."""
    cut = lambda block: some(ATTACKS[name], execution=rs.Execution(block=block))
    one, three, all_ = (received(cut(block), pattern) for block in (1, 3, 8))
    tolerance = 1e-5 if {"mean", "std"} & set(ATTACKS[name].watches) else 0
    for a, b, c in zip(one, three, all_, strict=True):
        np.testing.assert_allclose(b.rows, a.rows, rtol=tolerance, atol=tolerance)
        np.testing.assert_allclose(c.rows, a.rows, rtol=tolerance, atol=tolerance)
