"""Build an isolated module for evaluation code, which may change it without affecting the run."""

from __future__ import annotations

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.copy_network import deep_copy
from raysim._clients.user_training.client_modules import ClientModuleFactory


def isolated_eval_module(
    modules: ClientModuleFactory, x_P: Tensor, device: torch.device | None = None
) -> nn.Module:
    """Return a new module in evaluation mode with the values of a whole row. It shares no memory with the run."""
    module, _ = modules.new(x_P, device)
    if not all(parameter.requires_grad for parameter in module.parameters()):
        module = deep_copy(module)  # frozen parameters are shared, and merging LoRA would change them
    module.eval()
    return module
