"""The memory that any run of a network takes, which is known as soon as the network is built."""

from __future__ import annotations

from torch import nn
from torch.nn.parameter import is_lazy

from raysim.core import vectors
from raysim.engine import memory

# Bytes, as measured:
LIBRARIES = 0.4e9  # their code, once for all processes
PROCESS = 0.42e9  # Python with torch
RAY = 0.6e9  # Ray's own processes, and the user's, which only watches

CHECKS = 10
"""Vectors that the checks of a network take before the run, with its copies."""
ERROR = 1.2
"""Factor by which the estimate may be too high."""


def require_for_checks(module: nn.Module) -> None:
    """Refuse a large network if its checks alone would pass the memory: a job would be killed without a reason."""
    P = sum(p.numel() for p in module.parameters() if p.requires_grad and not is_lazy(p))
    if 4 * P >= vectors.LARGE:
        needed = LIBRARIES + PROCESS + 4.0 * P * CHECKS
        advice = "Use a smaller network, or more memory."
        memory.require(f"This run, with {P:,} parameters,", needed / ERROR, advice)
