"""Random image augmentations. To add one, write a file here and add its name below."""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.data.augmentations.augmentation import Augmentation
from raysim.data.augmentations.crops import RandomCrop, RandomFlip
from raysim.data.augmentations.resized_crop import RandomResizedCrop
from raysim.data.augmentations.torchvision import Torchvision

__all__ = ["Augmentation", "RandomCrop", "RandomFlip", "RandomResizedCrop", "Torchvision"]

add_hints_to_package(__name__)
