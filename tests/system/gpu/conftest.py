"""These tests run on this machine's GPU; with a CPU build of torch on the fake device; otherwise they are skipped.

These tests need a process of their own, because the rehearsal cannot be undone, so a plain ``pytest`` leaves them out.
"""

import dataclasses
import gc
import os
import sys

import pytest
import torch

from tests.support import fake_cuda
from tests.support.fake_cuda.state import GPU

if not torch.backends.cuda.is_built() and sys.platform == "linux":
    os.environ.update(fake_cuda.environment())
    fake_cuda.install()


@pytest.fixture(scope="session", autouse=True)
def needs_cuda():
    if not torch.cuda.is_available():
        pytest.skip("needs a GPU, or a CPU build of torch for the rehearsal")


@pytest.fixture(autouse=True)
def own_garbage():
    """Each run on a GPU collects garbage, which is slow if it walks through all that earlier tests have imported."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture
def gpu():
    """The rehearsed GPU, to count its work or to change it for this test.

    It begins empty: raysim plans with a share of all memory, so what earlier tests have left would change its stacks.
    Backward passes run in this thread: autograd's own frees tensors late at random, so that peaks would vary.
    """
    if not GPU.count:
        pytest.skip("needs the rehearsal")
    GPU.forget_tensors()
    before = dataclasses.replace(GPU)
    with torch.autograd.set_multithreading_enabled(False):
        yield GPU
    for name in ("count", "name", "capability", "computes", "memory", "others", "fraction"):
        setattr(GPU, name, getattr(before, name))
    torch.cuda._cached_device_count = None
