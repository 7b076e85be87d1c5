"""Low-rank adapters for any network."""

from __future__ import annotations

import math
import warnings
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, ClassVar

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._clients.neural_network.copy_network import copy_network
from raysim._core.client_kinds import ModelWithKinds
from raysim._core.interfaces import Dataset, Model
from raysim._core.legacy import helper_names
from raysim._core.machine.torch_internals import Norm
from raysim._core.plugin import BelowOne, ConfigError, Count, Positive
from raysim._core.warning_categories import TrainingWarning
from raysim.models.building import has_output_rescaling
from raysim.models.custom import AnyModel
from raysim.models.pretrained import tensors_not_in_checkpoints

A, B = "lora_A", "lora_B"
"""Names of an adapter's matrices in its layer."""


@dataclass(frozen=True)
class LoRA(Model):
    """Low-rank adaptation: the weights W of a network are frozen, and low-rank adapters B A are trained instead.

    A layer with an adapter computes W x + (alpha / rank) B A x, where A [rank, inputs] starts random and B [outputs,
    rank] zero. All clients share W; they train, keep and send only the adapters, ``<layer>.lora_A`` and
    ``<layer>.lora_B``. Running statistics of batch normalisation are frozen. ``LoRA.merged(result.model())`` adds the
    adapters to W.

    Paper: Hu, Shen, Wallis, Allen-Zhu, Li, Wang, Wang, Chen, LoRA: Low-Rank Adaptation of Large Language Models, 2021,
    https://arxiv.org/abs/2106.09685

    Args:
        model: the network, usually pretrained; in Python also an ``nn.Module``, or a function that creates one.
        rank: rows of A.
        alpha: scale of the adapters.
        targets: names of the layers with adapters, with wildcards, such as ``["*.c_attn"]``: linear layers (including
            Conv1D of transformers) and 2d convolutions.
        dropout: dropout probability for an adapter's inputs in training.
        trained: names of parameters to train fully, with wildcards, for instance those of a new head. For a network of
            transformers, a warning names the frozen layers that its checkpoint lacks.
    """

    adapts_model: ClassVar[bool] = True

    example_fields = (
        {"model": {"name": "MLP", "hidden": [16]}, "rank": 2},
        {"model": {"name": "CNN", "channels": [4, 8], "hidden": 16}, "targets": ["0", "*"], "dropout": 0.1},
    )

    model: AnyModel
    rank: Count = 8
    alpha: Positive = 16.0
    targets: tuple[str, ...] = ("*",)
    dropout: BelowOne = 0.0
    trained: tuple[str, ...] = ()

    def check(self) -> None:
        """Take ``output`` from the adapted model."""
        if isinstance(self.model, ModelWithKinds):
            raise ConfigError("LoRA cannot adapt Widths or ByClient. Put a LoRA for each kind into ByClient.")
        object.__setattr__(self, "output", self.model.output)

    def build(self, data: Dataset) -> nn.Module:
        """Freeze the network and add adapters."""
        module = self.model.build(data)
        new = tensors_not_in_checkpoints(
            module
        )  # before the copy, so that at most two networks are in memory
        module = copy_network(module).requires_grad_(False)
        for layer in module.modules():
            if isinstance(layer, Norm):
                layer.eval()
        layers = {name: layer for name, layer in module.named_modules() if _can_adapt(module, name)}
        for name in _match_names("targets", self.targets, layers, "linear layer or convolution"):
            _add_adapter(layers[name], self.rank, self.alpha / self.rank, self.dropout)
        # Tied parameters under all their names.
        parameters = dict(module.named_parameters(remove_duplicate=False))
        for name in _match_names("trained", self.trained, parameters, "parameter"):
            parameters[name].requires_grad_(True)
        _warn_of_frozen_new_layers(module, new or [])
        return module

    @staticmethod
    def merged(module: nn.Module) -> nn.Module:
        """Return a copy of a network with adapters added to the weights, for use without raysim."""
        module = copy_network(module)
        for layer in adapted_layers(module).values():
            change = layer.lora_scale * getattr(layer, B) @ getattr(layer, A).flatten(1)
            change = change.mT if is_transformers_conv1d(layer) else change.view_as(layer.weight)
            whole = (layer.weight + change).detach().to(layer.weight.dtype)
            # Other layers may share the old one.
            layer.weight = nn.Parameter(whole, layer.weight.requires_grad)
            remove_adapter(layer)
        return module


def adapted_layers(module: nn.Module) -> dict[str, Any]:
    """Return the layers with adapters of ``LoRA``, by name."""
    return {name: layer for name, layer in module.named_modules() if A in layer._parameters}


def _warn_of_frozen_new_layers(module: nn.Module, new: list[str]) -> None:
    """Warn of layers whose weights are not pretrained, and which neither train nor have an adapter."""
    parameters = dict(module.named_parameters())
    adapted = adapted_layers(module)
    frozen = [name for name in new if name in parameters and not parameters[name].requires_grad]
    layers = [(name.rpartition(".")[0], name) for name in frozen]
    patterns = list(
        dict.fromkeys(f"{layer}.*" if layer else name for layer, name in layers if layer not in adapted)
    )
    if patterns:
        listed = ", ".join(map(repr, patterns[:8])) + (" ..." if len(patterns) > 8 else "")
        warnings.warn(
            f"The network's checkpoint does not give the weights {listed}, and LoRA freezes them. If they are new and "
            "random, like a new head, add them to LoRA.trained. Result.save writes them with the adapters in any case.",
            TrainingWarning,
            stacklevel=2,
        )


def remove_adapter(layer: Any) -> None:
    """Remove a layer's adapter, without adding it to the weights."""
    for name in (A, B, "lora_scale", "lora_dropout"):
        delattr(layer, name)
    for key in [key for key, hook in layer._forward_hooks.items() if hook is _adapted]:
        del layer._forward_hooks[key], layer._forward_hooks_with_kwargs[key]


def is_transformers_conv1d(layer: nn.Module) -> bool:
    """Return whether a layer is transformers' Conv1D, a linear layer with weight [inputs, outputs]."""
    return type(layer).__name__ == "Conv1D" and type(layer).__module__.startswith("transformers.")


def _can_adapt(module: nn.Module, name: str) -> bool:
    """Return whether a layer can have an adapter: it must compute W x itself, with W as a plain parameter."""
    layer = module.get_submodule(name)
    owner = module.get_submodule(name.rpartition(".")[0])
    if "weight" not in layer._parameters or isinstance(owner, nn.MultiheadAttention):
        return False
    if isinstance(layer, nn.Conv2d):
        plain = type(layer).forward is nn.Conv2d.forward
        return plain and layer.groups == 1 and layer.padding_mode == "zeros"
    return type(layer).forward is nn.Linear.forward or is_transformers_conv1d(layer)


def _match_names(field: str, patterns: tuple[str, ...], named: dict[str, Any], what: str) -> list[str]:
    """Return the names that match a pattern; refuse patterns without a match."""
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in named):
            known = ", ".join(list(named)[:12]) + (" ..." if len(named) > 12 else "")
            raise ConfigError(
                f"LoRA.{field} has {pattern!r}, which matches no {what} of the network. It has {known}."
            )
    return [name for name in named if any(fnmatchcase(name, pattern) for pattern in patterns)]


def _add_adapter(layer: Any, rank: int, scale: float, dropout: float) -> None:
    """Add an adapter to a layer, as a forward hook.

    A hook keeps the layer's type and weights, which other layers may read. It also keeps torch's encoder layers from
    taking their fused path, which would skip the adapter.
    """
    if A in layer._parameters:
        raise ConfigError(
            "The network of LoRA already has adapters. Train these further with model=Custom(network), or merge them "
            "first: LoRA.merged(network)."
        )
    weight = layer.weight.mT if is_transformers_conv1d(layer) else layer.weight
    before = nn.Parameter(torch.empty(rank, *weight.shape[1:], device=weight.device))
    nn.init.kaiming_uniform_(before, a=math.sqrt(5))  # as the authors' code and nn.Linear do
    layer.register_parameter(A, before)
    layer.register_parameter(B, nn.Parameter(torch.zeros(len(weight), rank, device=weight.device)))
    layer.lora_scale, layer.lora_dropout = scale, nn.Dropout(dropout)
    layer.register_forward_hook(
        _adapted, with_kwargs=True, prepend=has_output_rescaling(layer)
    )  # the unit comes last


def _adapted(layer: Any, inputs: tuple[Tensor, ...], named: dict[str, Tensor], out: Tensor) -> Tensor:
    """Add the adapter's output, computed in the adapter's precision, to the layer's."""
    before = getattr(layer, A)
    after = getattr(layer, B)
    scale = layer.lora_scale
    [x] = (*inputs, *named.values())
    x = layer.lora_dropout(x.to(before.dtype))
    if isinstance(layer, nn.Conv2d):
        inner = F.conv2d(x, before, None, layer.stride, layer.padding, layer.dilation)
        added = F.conv2d(inner, after[..., None, None])
    else:
        added = F.linear(F.linear(x, before), after)
    return out + (scale * added).to(out.dtype)


__getattr__ = helper_names.forward(__name__)
