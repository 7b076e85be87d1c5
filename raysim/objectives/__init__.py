"""Objectives, which change what clients minimise on a batch.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.interfaces import Objective
from raysim.objectives.adversarial import Adversarial

__all__ = ["Adversarial", "Objective"]

add_hints_to_package(__name__)
