"""Keeps networks of ``transformers`` on torch's own kernels."""

from __future__ import annotations

from torch import nn


def use_torch_kernels(module: nn.Module) -> None:
    """Turn off the kernels that pretrained networks download from the hub once they are on a GPU.

    Actors may have no internet access, these kernels cannot be stacked, and results would depend on their version.
    """
    for layer in module.modules():
        reset = getattr(layer, "reset_kernels", None)
        if callable(reset) and getattr(layer, "use_kernels", False):
            reset()
