"""Optimisers and learning rate schedules.

They update a matrix of flattened models, [C, P], so the same classes train the clients (one row each) and the global
model (a single row).
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.layer_settings import Layers
from raysim.optimizers.adagrad import Adagrad
from raysim.optimizers.adam import Adam, AdamW
from raysim.optimizers.armijo import Armijo
from raysim.optimizers.constants import Constants, estimate_constants, tangent_features
from raysim.optimizers.mass import MaSS
from raysim.optimizers.muon import MuLoCoMuon, Muon
from raysim.optimizers.polyak import PolyakStep
from raysim.optimizers.sam import ASAM, SAM
from raysim.optimizers.schedule_free import ScheduleFreeAdamW
from raysim.optimizers.schedules import Constant, Cosine, InverseSqrt, StableDecay, Step, WarmUp
from raysim.optimizers.sgd import SGD
from raysim.optimizers.yogi import Yogi

__all__ = [
    "ASAM",
    "SAM",
    "SGD",
    "Adagrad",
    "Adam",
    "AdamW",
    "Armijo",
    "Constant",
    "Constants",
    "Cosine",
    "InverseSqrt",
    "Layers",
    "MaSS",
    "MuLoCoMuon",
    "Muon",
    "PolyakStep",
    "ScheduleFreeAdamW",
    "StableDecay",
    "Step",
    "WarmUp",
    "Yogi",
    "estimate_constants",
    "tangent_features",
]

add_hints_to_package(__name__)
