"""The same bits on every x86-64 CPU, but slower: set ``RAYSIM_PORTABLE=1`` before Python starts.

Torch and its libraries choose kernels for the CPU, and kernels add in different orders. This selects kernels that
every CPU has: torch's without vector extensions, MKL's compatible ones, and oneDNN's for SSE 4.1. MKL's square root
still differs between CPUs (it starts from the processor's estimate of 1/sqrt), so raysim computes its own square
roots another way.

Torch reads these variables when it is loaded, so this module must not import it.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

ASKED = "RAYSIM_PORTABLE"
KERNELS = {"MKL_CBWR": "COMPATIBLE", "ATEN_CPU_CAPABILITY": "default", "ONEDNN_MAX_CPU_ISA": "SSE41"}
ACTIVE = os.environ.get(ASKED) == "1"


def variables() -> dict[str, str]:
    """Return the environment variables for other processes of the run."""
    return {ASKED: "1", **KERNELS} if ACTIVE else {}


def select_portable_kernels() -> None:
    """Select the kernels; the CPU's libraries must not be loaded yet."""
    # Without it, products on GPUs are not deterministic.
    os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
    # Torch would hand some products on GPUs to Triton, which needs a C compiler and Python's headers.
    if os.environ.setdefault("TORCH_DISABLE_NATIVE_JIT", "1") == "1":
        # If torch is loaded already, it has read that variable. Versions before 2.13 have no such kernels.
        native = getattr(sys.modules.get("torch.backends"), "python_native", None)
        for language in native.available_dsls if native else ():
            getattr(native, language).disable()
    if ACTIVE:
        os.environ.update(KERNELS)


def square_root(x: Tensor) -> Tensor:
    """Return sqrt(x), with the same bits on every CPU if ``RAYSIM_PORTABLE`` is set."""
    return x.rsqrt().reciprocal_() if ACTIVE else x.sqrt()
