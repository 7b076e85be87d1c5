"""Every probe."""

from raysim.probes import Consensus, Drift, GradientDeviation, GradientVariance

ALL = (GradientDeviation(), GradientVariance(), Consensus(), Drift())
