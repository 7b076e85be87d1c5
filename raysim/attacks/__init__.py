"""Attacks, which change the messages or training data of Byzantine clients.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._exchange.channel.transform_base_classes import Attack
from raysim.attacks.alie import LittleIsEnough
from raysim.attacks.backdoor import Backdoor
from raysim.attacks.during import During
from raysim.attacks.flips import LabelFlip, SignFlip
from raysim.attacks.ipm import InnerProduct
from raysim.attacks.mimic import Mimic
from raysim.attacks.noise import Noise
from raysim.attacks.scale import Scale

__all__ = [
    "Attack",
    "Backdoor",
    "During",
    "InnerProduct",
    "LabelFlip",
    "LittleIsEnough",
    "Mimic",
    "Noise",
    "Scale",
    "SignFlip",
]

add_hints_to_package(__name__)
