"""The exact recursion that judges the regimes, against drawn runs of the paper's own form of MaSS."""

import runpy

import numpy as np
import pytest

from tests.system.docs import ROOT
from tuning.regimes.critical_size_fits import fit

Recursion = runpy.run_path(str(ROOT / "examples/papers/studies/recursion.py"))["Recursion"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("alpha", "kappa"), [(1.0, 1.0), (0.3, 1.0), (0.2, 3.0)], ids=["SGD", "Nesterov", "MaSS"]
)
def test_it_gives_the_mean_loss_of_drawn_runs(alpha, kappa):
    variances, errors = np.array([1.0, 0.3, 0.3, 0.1]), np.array([1.0, -2.0, 0.5, 1.0])
    lr, batch, runs, rng = 0.2, 2, 100_000, np.random.default_rng(0)
    recursion = Recursion(variances, errors)
    moments = recursion.start_3G
    u = v = np.tile(errors, (runs, 1))
    for _ in range(6):
        x = rng.standard_normal((runs, batch, 4)) * variances**0.5
        g = np.einsum("rbd,rbe,re->rd", x, x, u) / batch
        w, v = u - lr * g, (1 - alpha) * v + alpha * u - lr / (alpha * kappa) * g
        u = (alpha * v + w) / (1 + alpha)
        moments = recursion.matrix(batch, lr, alpha, kappa) @ moments
        losses = u**2 @ variances / 2
        assert recursion.loss_3G @ moments == pytest.approx(losses.mean(), abs=4 * losses.std() / runs**0.5)


def test_the_best_learning_rate_moves_the_critical_size_beyond_the_bound():
    """The bound has 16. A separate computation of SGD's recursion gave 3.36 times that."""
    recursion, sizes = (
        Recursion(np.array([1.0, *[13 / 253] * 253]), np.ones(254)),
        (1, 4, 32, 128, 1024, 2048),
    )
    steps = [recursion.fewest_steps(0.007, batch, has_momentum=False) for batch in sizes]
    assert fit(sizes, steps, 1).shape[-1] / 16 == pytest.approx(3.36, rel=0.05)
    assert recursion.fewest_steps(0.007, 1024, has_momentum=True) < steps[-2] / 2
    assert recursion.steps(0.007, 1, lr=1.0) == np.inf
