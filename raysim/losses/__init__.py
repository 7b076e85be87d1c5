"""Losses that models are trained on and evaluated with.

To add one, write a file here and add its name below. A loss with ``with_gradient`` can train chains of linear layers
without autograd.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.losses import CrossEntropy, OwnLoss, SquaredError
from raysim.losses.batch_loss import BatchLoss
from raysim.losses.binary import BinaryCrossEntropy
from raysim.losses.class_weights import ClassWeights
from raysim.losses.focal import Focal
from raysim.losses.huber import Huber
from raysim.losses.model_loss import ModelLoss
from raysim.losses.smoothing import LabelSmoothing

__all__ = [
    "BatchLoss",
    "BinaryCrossEntropy",
    "ClassWeights",
    "CrossEntropy",
    "Focal",
    "Huber",
    "LabelSmoothing",
    "ModelLoss",
    "OwnLoss",
    "SquaredError",
]

add_hints_to_package(__name__)
