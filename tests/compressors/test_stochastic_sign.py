"""Stochastic and private signs have the right probabilities and means.

Bounds on means over draws are exceeded by chance once in 10^9 times (Hoeffding).
"""

import math

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._core import streams
from tests.compressors.senders import hoeffding, rows, sender

SURE = 1 - 1e-9
DRAWS = 40_000
StochasticSign, DPSign = rs.compressors.StochasticSign, rs.compressors.DPSign


def drawn(compressor, row):
    """Return the mean over many clients that send the same row."""
    x_CP = torch.tensor(row).float().expand(DRAWS, -1)
    received_CP, _ = compressor.apply(x_CP.clone(), sender(DRAWS, [torch.Size([len(row)])]))
    return received_CP.double().mean(0).numpy()


def normal_cdf(t):
    return 0.5 * math.erfc(-t / math.sqrt(2))


# ---- sto-sign ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("bound", [5.0, 0.5, "max"])
@pytest.mark.parametrize("scaled", [False, True])
def test_equals_naive(bound, scaled):
    """+1 if u < (b + g) / (2b), with g clipped to b, for the same uniform numbers u."""
    x_CP, compressor = rows(4), StochasticSign(bound=bound, scaled=scaled)
    who = sender(4)
    u_CP = streams.uniform(streams.key(who.key_C, "sign"), x_CP.shape[1]).double()
    received_CP, _ = compressor.apply(x_CP.clone(), who)
    for c, row in enumerate(x_CP.double()):
        b = max(abs(float(v)) for v in row) if bound == "max" else bound
        for j, v in enumerate(row):
            chance = (b + min(max(float(v), -b), b)) / (2 * b)
            if abs(chance - u_CP[c, j]) > 1e-6:
                vote = 1 if u_CP[c, j] < chance else -1
                assert received_CP[c, j].item() == pytest.approx(vote * (b if scaled else 1))


def test_the_mean_of_votes_is_g_over_b():
    row = [0.0, 0.5, -1.0, 1.9, 2.0, -2.0, 3.0, -9.0]
    mean = drawn(StochasticSign(bound=2.0), row)
    np.testing.assert_allclose(mean, np.clip(row, -2, 2) / 2, atol=hoeffding(DRAWS, SURE))
    assert mean[4:].tolist() == [1, -1, 1, -1]  # certain at the bound and beyond
    assert abs(mean[1] - 0.25) < abs(mean[1])  # and the test would see g/b from 0


def test_scaled_votes_are_unbiased_within_the_bound():
    row = [0.0, 0.5, -1.0, 1.9, 3.0]
    mean = drawn(StochasticSign(bound=2.0, scaled=True), row)
    np.testing.assert_allclose(mean, np.clip(row, -2, 2), atol=hoeffding(DRAWS, SURE, 4.0))


def test_scaled_votes_by_the_rows_own_maximum_are_unbiased():
    """The mean is g, and the mean squared error P b² - ||g||²."""
    row = [0.1, -0.7, 1.5, 0.0]
    compressor = StochasticSign(bound="max", scaled=True)
    np.testing.assert_allclose(drawn(compressor, row), row, atol=hoeffding(DRAWS, SURE, 3.0))
    x_CP = torch.tensor(row).expand(DRAWS, -1)
    received_CP, _ = compressor.apply(x_CP.clone(), sender(DRAWS, [torch.Size([4])]))
    off_C = (received_CP - x_CP).double().square().sum(1)
    exact, width = 4 * 1.5**2 - sum(v * v for v in row), float(off_C.max() - off_C.min())
    assert off_C.mean() == pytest.approx(exact, abs=hoeffding(DRAWS, SURE, width))
    assert exact <= compressor.error([torch.Size([4])]) * sum(v * v for v in row)


def test_a_small_bound_gives_the_sign_and_a_large_one_a_random_sign():
    x_CP = rows(3)
    received_CP, _ = StochasticSign(bound=1e-6).apply(x_CP.clone(), sender(3))
    assert torch.equal(received_CP, x_CP.sign())
    assert np.abs(drawn(StochasticSign(bound=1e6), [1.0, -1.0])).max() < hoeffding(DRAWS, SURE) + 1e-6


def test_only_the_scaled_maximum_is_unbiased():
    """A single non-zero number reaches its error bound."""
    shapes = [torch.Size([3, 4])]
    best = StochasticSign(bound="max", scaled=True)
    assert best.unbiased
    assert best.error(shapes) == 11
    for other in (
        StochasticSign(bound="max"),
        StochasticSign(bound=1.0, scaled=True),
        StochasticSign(bound=1.0),
    ):
        assert not other.unbiased
        assert other.error(shapes) is None
    lone = torch.zeros(1, 12)
    lone[0, 3] = -2.0
    received, _ = best.apply(lone.clone(), sender(1, shapes))
    assert (received - lone).square().sum() == 11 * 4  # whatever the draws
    assert received[0, 3] == -2


@pytest.mark.parametrize("scaled", [False, True])
def test_rows_of_zeros(scaled):
    """They get random signs, or zeros if the signs are scaled."""
    zero_CP = torch.zeros(200, 50)
    received, _ = StochasticSign(bound="max", scaled=scaled).apply(zero_CP, sender(200, [torch.Size([50])]))
    assert received.abs().unique().tolist() == [0.0 if scaled else 1.0]
    assert received.mean().abs() < hoeffding(200 * 50, SURE)


# ---- dp-sign -------------------------------------------------------------------------------------------------


def test_probabilities_are_those_of_the_normal_distribution():
    private = DPSign(epsilon=0.5, delta=1e-3, sensitivity=0.2)
    sigma = 0.2 / 0.5 * math.sqrt(2 * math.log(1.25 / 1e-3))
    assert private.sigma == pytest.approx(sigma)
    row = [0.0, 0.3 * sigma, -sigma, 2 * sigma, -20 * sigma]
    expected = [2 * normal_cdf(v / sigma) - 1 for v in row]
    np.testing.assert_allclose(drawn(private, row), expected, atol=hoeffding(DRAWS, SURE))


def test_private_signs_are_those_of_noisy_numbers():
    private, x_CP, who = DPSign(epsilon=0.9, delta=1e-2, sensitivity=1.0), rows(4), sender(4)
    noise_CP = streams.normal(streams.key(who.key_C, "noise"), x_CP.shape[1]).double()
    noised_CP = x_CP.double() + 1.0 / 0.9 * math.sqrt(2 * math.log(125)) * noise_CP
    received_CP, _ = private.apply(x_CP.clone(), who)
    clear = noised_CP.abs() > 1e-5
    assert torch.equal(received_CP[clear].double(), noised_CP.sign()[clear])
    assert not torch.equal(received_CP, x_CP.sign())


def test_private_signs_are_private():
    """P(bit | g) <= e^eps P(bit | g') + delta for numbers that differ by the sensitivity, by observed frequencies."""
    eps, delta = 0.5, 1e-2
    private = DPSign(epsilon=eps, delta=delta, sensitivity=1.0)
    up = (1 + drawn(private, [-0.5, 0.5])) / 2
    slack = 3 * hoeffding(DRAWS, SURE, 1.0)
    for a, b in ((up[0], up[1]), (up[1], up[0]), (1 - up[0], 1 - up[1]), (1 - up[1], 1 - up[0])):
        assert a <= math.exp(eps) * b + delta + slack
    assert up[1] - up[0] > slack  # yet something is told
