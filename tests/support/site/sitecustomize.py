"""Runs at the start of each Python process of the tests, most of which do little more than import torch or Ray."""

import atexit
import gc
import os
import sys

gc.set_threshold(100_000)  # imports make many objects and little garbage
atexit.register(gc.freeze)  # there is no need to collect them at the end either

if os.environ.get("RAYSIM_REHEARSAL_GPUS"):
    from tests.support.fake_cuda import WithTorch

    sys.meta_path.insert(0, WithTorch())
