"""Speeds and availability of clients' devices, and how long a server waits for them.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._exchange.clock.base_classes import Availability, Distribution, Waiting
from raysim.devices.chosen import Chosen
from raysim.devices.column import Column
from raysim.devices.lognormal import LogNormal
from raysim.devices.pareto import Pareto
from raysim.devices.sessions import Diurnal, Sessions
from raysim.devices.tiers import Tiers
from raysim.devices.trace import Trace
from raysim.devices.uniform import Uniform
from raysim.devices.waiting import Barrier, Deadline, FirstOf

__all__ = [
    "Availability",
    "Barrier",
    "Chosen",
    "Column",
    "Deadline",
    "Distribution",
    "Diurnal",
    "FirstOf",
    "LogNormal",
    "Pareto",
    "Sessions",
    "Tiers",
    "Trace",
    "Uniform",
    "Waiting",
]

add_hints_to_package(__name__)
