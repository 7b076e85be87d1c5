"""Partitions assign training examples to clients, as sorted index vectors; random choices depend only on the seed.

To add one, write a frozen dataclass in a new file and add its name here.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.data.partitions.dirichlet import Dirichlet
from raysim.data.partitions.explicit import Explicit
from raysim.data.partitions.groups import ByGroup
from raysim.data.partitions.iid import IID
from raysim.data.partitions.permuted_labels import PermutedLabels
from raysim.data.partitions.rotated import Rotated
from raysim.data.partitions.shards import LabelShards
from raysim.data.partitions.shared import Shared
from raysim.data.partitions.sizes import Sizes
from raysim.data.partitions.sorted_mix import SortedMix

__all__ = [
    "IID",
    "ByGroup",
    "Dirichlet",
    "Explicit",
    "LabelShards",
    "PermutedLabels",
    "Rotated",
    "Shared",
    "Sizes",
    "SortedMix",
]

add_hints_to_package(__name__)
