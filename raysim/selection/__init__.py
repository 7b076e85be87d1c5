"""Selection: which clients take part in a round.

``selection.py`` has the base class, ``pool.py`` what a selection sees, ``history.py`` what the server remembers for it,
and ``chosen_ids.py`` checks what it returns. To add a method, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.selection.by_size import BySize
from raysim.selection.oort import Oort
from raysim.selection.poisson import Poisson
from raysim.selection.power_of_choice import PowerOfChoice
from raysim.selection.round_robin import RoundRobin
from raysim.selection.selection import Selection
from raysim.selection.uniform import Uniform

__all__ = ["BySize", "Oort", "Poisson", "PowerOfChoice", "RoundRobin", "Selection", "Uniform"]

add_hints_to_package(__name__)
