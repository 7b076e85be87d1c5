"""A problem whose constants are known."""

from raysim.optimizers import Constants


def decoupled(kappa):
    """The constants of component-decoupled data with σ_1 = 1 and σ_2² = 1/κ."""
    return Constants(L=1.0, L1=6.0, mu=1 / kappa, kappa_tilde=6.0)
