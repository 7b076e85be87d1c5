"""A module for code that only measures, and may do with it what it likes."""

from __future__ import annotations

import torch
from torch import Tensor, nn

from raysim.engine.own.modules import Modules
from raysim.network.copying import deep_copy


def separate_module(modules: Modules, x_P: Tensor, device: torch.device | None = None) -> nn.Module:
    """Return a new module in evaluation mode with the values of a whole row. It shares no memory with the run."""
    module, _ = modules.new(x_P, device)
    if not all(parameter.requires_grad for parameter in module.parameters()):
        module = deep_copy(module)  # frozen parameters are shared, and merging LoRA would change them
    module.eval()
    return module
