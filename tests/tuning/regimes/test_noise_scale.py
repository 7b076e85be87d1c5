"""The gradient noise scale along a run."""

import pytest

import raysim as rs
from tests.tuning.parts import refused
from tests.tuning.regimes.least_squares import least_squares
from tuning.regimes import noise_scale


@pytest.mark.slow
def test_along_looks_at_points_of_the_same_run():
    simulation = least_squares(rounds=20)
    probed = simulation.replaced(probes=(rs.probes.NoiseScale(64, 16),)).run(None).metrics
    assert noise_scale.along(simulation, 5, 16) == pytest.approx(probed["noise_scale"][4::4].to_numpy())


def test_gradients_that_drown_in_noise_have_no_scale(monkeypatch):
    """||G||² below zero at 5 of 8 points: the other 3 are those that chance made large."""
    looks = iter([{"noise_scale": 1.0}] * 3 + [{}] * 5)
    monkeypatch.setattr(noise_scale.NoiseScale, "measure", lambda *_: next(looks))
    with refused("too small"):
        noise_scale.along(least_squares(rounds=8))
