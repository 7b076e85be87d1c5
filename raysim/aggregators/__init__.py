"""Aggregators, which combine many rows into one although some may come from attackers.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.interfaces import Aggregator
from raysim.aggregators.bucketing import Bucketing
from raysim.aggregators.bulyan import Bulyan
from raysim.aggregators.clipping import CenteredClipping
from raysim.aggregators.geometric import GeometricMedian
from raysim.aggregators.krum import Krum
from raysim.aggregators.mean import Mean
from raysim.aggregators.median import Median
from raysim.aggregators.trimmed import TrimmedMean

__all__ = [
    "Aggregator",
    "Bucketing",
    "Bulyan",
    "CenteredClipping",
    "GeometricMedian",
    "Krum",
    "Mean",
    "Median",
    "TrimmedMean",
]

add_hints_to_package(__name__)
