"""Probes, which take extra measurements during a run.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._exchange.evaluation.probe_interface import Probe
from raysim.probes.consensus import Consensus
from raysim.probes.deviation import GradientDeviation
from raysim.probes.drift import Drift
from raysim.probes.noise_scale import NoiseScale
from raysim.probes.variance import GradientVariance

__all__ = ["Consensus", "Drift", "GradientDeviation", "GradientVariance", "NoiseScale", "Probe"]

add_hints_to_package(__name__)
