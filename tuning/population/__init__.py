"""Train experiments that differ only in numbers as one stack in this process."""

from raysim import old_names

from .limits import differences, stackable, stackable_groups
from .merging import NotStackable
from .population import Population
from .stack_runs import run_all

__all__ = ["NotStackable", "Population", "differences", "run_all", "stackable", "stackable_groups"]
__getattr__ = old_names.names(__name__)
