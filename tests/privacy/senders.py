"""Senders without memory, for tests of privacy mechanisms."""

import pytest
import torch

from raysim._core import streams
from raysim._exchange.channel.sender_state import Sender


def sender(C, first=0, round=0, known=None):
    """Return clients first..first+C-1, and the metrics that they report."""
    ids, reports = torch.arange(first, first + C), {}
    memory = lambda name, fill_P: pytest.fail("nothing is kept")
    key_C = streams.key(round, ids)
    return Sender(ids.numpy(), key_C, memory, [], known=known, report=reports.__setitem__), reports
