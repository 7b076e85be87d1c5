"""Tell from the user's code and objects, without calling them, whether they were written for a GPU."""

from __future__ import annotations

import dis
import functools
import itertools
import types
from typing import Any

from torch import Tensor

from raysim._clients.neural_network.layers.cuda_to_cpu import is_cuda_device
from raysim._clients.user_training.reachable_objects import direct_references, walk_reachable_objects
from raysim._core.user_code.import_paths import is_own


def refers_to_gpu(root: Any) -> bool:
    """Return whether an object reaches a tensor on a GPU, a CUDA device or its name, or a call of ``.cuda()``.

    This is a guess: the code may never get there, and a library may choose a GPU unseen.
    """
    for _, value in walk_reachable_objects(root):
        if isinstance(value, Tensor) and value.is_cuda:
            return True
        if (
            isinstance(value, types.FunctionType)
            and is_own(value.__module__)
            and _code_refers_to_gpu(value.__code__)
        ):
            return True
        if any(is_cuda_device(part) for _, part in direct_references(value)):
            return True
    return False


@functools.lru_cache(1024)
def _code_refers_to_gpu(code: types.CodeType) -> bool:
    """Leave out what only asks about a GPU: ``torch.cuda``, and ``== "cuda"``."""
    steps = list(dis.get_instructions(code))
    for before, step in itertools.pairwise(steps):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD") and step.argval == "cuda":
            if before.argval not in ("torch", "backends"):
                return True
        elif before.opname == "LOAD_CONST" and is_cuda_device(before.argval) and step.opname != "COMPARE_OP":
            return True
    return any(_code_refers_to_gpu(inner) for inner in code.co_consts if isinstance(inner, types.CodeType))
