"""Compressors, which shorten the messages of clients and server.

To add one, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.bins import Bins
from raysim.compressors.block_float import BlockFloat
from raysim.compressors.by_layer import ByLayer
from raysim.compressors.cast import Cast
from raysim.compressors.dct import DCT
from raysim.compressors.dp_sign import DPSign
from raysim.compressors.feedback import Feedback
from raysim.compressors.momentum import MomentumCorrection
from raysim.compressors.natural import Natural
from raysim.compressors.powersgd import PowerSGD
from raysim.compressors.qsgd import QSGD
from raysim.compressors.randomk import RandomK
from raysim.compressors.sign import Sign
from raysim.compressors.stochastic_sign import StochasticSign
from raysim.compressors.ternary import Ternary
from raysim.compressors.tile_topk import TileTopK
from raysim.compressors.topk import TopK

__all__ = [
    "DCT",
    "QSGD",
    "Bins",
    "BlockFloat",
    "ByLayer",
    "Cast",
    "Compressor",
    "DPSign",
    "Feedback",
    "MomentumCorrection",
    "Natural",
    "PowerSGD",
    "RandomK",
    "Sign",
    "StochasticSign",
    "Ternary",
    "TileTopK",
    "TopK",
]

add_hints_to_package(__name__)
