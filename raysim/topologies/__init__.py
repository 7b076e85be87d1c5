"""Topologies, which define the clients that communicate with each other.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.interfaces import Topology
from raysim.topologies.complete import Complete
from raysim.topologies.explicit import ExplicitMixing
from raysim.topologies.exponential import OnePeerExponential, StaticExponential
from raysim.topologies.graph import Graph
from raysim.topologies.grid import Grid, Torus
from raysim.topologies.random_graphs import ErdosRenyi, RandomRegular
from raysim.topologies.random_pairs import RandomPairs
from raysim.topologies.random_push import RandomPush
from raysim.topologies.ring import OneSidedRing, Ring
from raysim.topologies.spectrum import beta, spectral_gap
from raysim.topologies.star import Star

__all__ = [
    "Complete",
    "ErdosRenyi",
    "ExplicitMixing",
    "Graph",
    "Grid",
    "OnePeerExponential",
    "OneSidedRing",
    "RandomPairs",
    "RandomPush",
    "RandomRegular",
    "Ring",
    "Star",
    "StaticExponential",
    "Topology",
    "Torus",
    "beta",
    "spectral_gap",
]

add_hints_to_package(__name__)
