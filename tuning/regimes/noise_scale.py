"""The gradient noise scale along a run, as a second estimate of the critical batch size."""

from __future__ import annotations

import numpy as np

from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim.probes.noise_scale import SCALE, NoiseScale


def along(simulation: Simulation, points: int = 8, batch_size: int | None = None) -> np.ndarray:
    """Run an experiment once more and return its noise scales, in examples.

    Args:
        simulation: the experiment.
        points: number of evenly spaced points of the run at which to measure.
        batch_size: see ``NoiseScale``.

    Returns:
        The noise scale at each point that has one.

    Raises:
        ConfigError: most points have none, so that the others are those where chance made the gradient look long.
    """
    probe, every = NoiseScale(64, batch_size), max(1, simulation.rounds // points)
    seen = (
        simulation.replaced(probes=(probe,), evaluate_every=every, stop=())
        .run(None, progress=False)
        .uninterrupted()
    )
    scales = seen.metrics.reindex(columns=[SCALE]).to_numpy(np.float64)[1:, 0]
    known = np.isfinite(scales)
    if 2 * known.sum() < len(scales):
        raise ConfigError("The gradient is too small compared with its noise. Try larger batches.")
    return scales[known]
