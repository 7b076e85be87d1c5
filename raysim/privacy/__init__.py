"""Privacy: clipping and noise for the rows that clients send, and for the gradients of single examples.

To add a mechanism, write a file here and add its name below.
"""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._core.dpsgd_settings import DPSGD
from raysim._exchange.channel.transform_base_classes import Privacy
from raysim.privacy.clip import AdaptiveClip, Clip
from raysim.privacy.mechanism import GaussianMechanism

__all__ = ["DPSGD", "AdaptiveClip", "Clip", "GaussianMechanism", "Privacy"]

add_hints_to_package(__name__)
