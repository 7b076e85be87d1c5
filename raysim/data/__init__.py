"""Data sets: plug-ins whose ``load()`` returns a ``Dataset``. Partitions are in ``.partitions``.

To add one, write a frozen dataclass in a new file and add its name here.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.data.arrays import Arrays
from raysim.data.corpus import Corpus
from raysim.data.decoupled import ComponentDecoupled
from raysim.data.digits import Digits
from raysim.data.gaussian import GaussianRegression
from raysim.data.hugging_face import HuggingFace
from raysim.data.image_folder import ImageFolder
from raysim.data.leaf import Leaf
from raysim.data.loaders import Loaders
from raysim.data.logistic import Logistic
from raysim.data.npz import Npz
from raysim.data.on_disk import OnDisk
from raysim.data.quadratic import Quadratic
from raysim.data.sphere import UnitSphere
from raysim.data.tables.tabular_data import Table
from raysim.data.teacher import Teacher
from raysim.data.text import Text
from raysim.data.tff import TFF
from raysim.data.torch_dataset import TorchDataset
from raysim.data.vision import CIFAR10, CIFAR100, MNIST, FashionMNIST

__all__ = [
    "CIFAR10",
    "CIFAR100",
    "MNIST",
    "TFF",
    "Arrays",
    "ComponentDecoupled",
    "Corpus",
    "Digits",
    "FashionMNIST",
    "GaussianRegression",
    "HuggingFace",
    "ImageFolder",
    "Leaf",
    "Loaders",
    "Logistic",
    "Npz",
    "OnDisk",
    "Quadratic",
    "Table",
    "Teacher",
    "Text",
    "TorchDataset",
    "UnitSphere",
]

add_hints_to_package(__name__)
