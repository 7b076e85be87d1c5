"""Train experiments that differ only in numbers as one stack in this process."""

from .limits import differences, grouped, stackable
from .merging import NotStackable
from .population import Population, run_all

__all__ = ["NotStackable", "Population", "differences", "grouped", "run_all", "stackable"]
