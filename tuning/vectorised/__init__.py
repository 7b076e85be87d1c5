"""Trains experiments that differ only in numeric hyperparameters as one vectorised batch, called a stack."""

from .eligibility import differences, stackable, stackable_groups
from .merge_hyperparameters import NotStackable
from .population import Population
from .run_stack_with_fallback import run_all

__all__ = ["NotStackable", "Population", "differences", "run_all", "stackable", "stackable_groups"]
