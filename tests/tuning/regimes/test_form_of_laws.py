"""A setting's law keeps its usual form, unless an F test rejects it."""

import numpy as np

from tuning.regimes.scaling_laws import fit_scaling_law, select_scaling_law

SIZES = np.array([8.0, 16, 32, 64])


def test_a_power_law_needs_clear_evidence():
    """With four sizes, the F test at 5 % asks for a 19th of the squared residuals."""
    rng, ratios = np.random.default_rng(0), []
    for noise in np.geomspace(0.002, 0.1, 30):
        rates = np.sqrt(SIZES) * np.exp(noise * rng.normal(size=4))
        usual, power = (fit_scaling_law(SIZES, rates, form, 0.9) for form in ("saturating", "power"))
        ratios.append(usual.squares / power.squares)
        chosen = select_scaling_law(SIZES, rates, "saturating", 0.9)
        assert chosen.form == ("power" if ratios[-1] > 19 else "saturating")
    assert np.histogram(ratios, [0, 4, 19, np.inf])[0].all()
