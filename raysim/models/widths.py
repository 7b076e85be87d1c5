"""One network in several widths, for clients with different devices."""

from __future__ import annotations

import functools
from dataclasses import dataclass, field
from typing import Annotated

import numpy as np
import torch
from pydantic import Field
from torch import Tensor, nn

from raysim._clients.neural_network.copy_network import copy_network
from raysim._clients.neural_network.functional_call import FEW
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments, unpack
from raysim._core.client_kinds import Assign, ModelWithKinds, Width
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError, Positive
from raysim.models.by_client import check_model_kinds, extract_logits
from raysim.models.custom import AnyModel
from raysim.models.narrowing import build_narrow_copy

Rate = Annotated[float, Field(gt=0, le=1)]


@dataclass(frozen=True)
class Widths(ModelWithKinds):
    """Clients train narrow parts of one network, and each weight is averaged over those who hold it.

    At rate r, a hidden linear layer or convolution with n outputs keeps the first ceil(r n). The layers that read or
    normalise them shrink with it. Inputs, logits, embeddings and recurrent layers keep their size.

    Paper: Diao, Ding, Tarokh, HeteroFL: Computation and Communication Efficient Federated Learning for Heterogeneous
    Clients, 2021, https://arxiv.org/abs/2010.01264

    Args:
        model: the server's network; in Python also an ``nn.Module``, or a class or function that creates one.
        rates: the share of the hidden units for each kind of client. One of them is 1.
        shares: the share of the clients for each rate; None for equal ones.
        assign: who gets which rate: "random", "speed" (the widest to the fastest devices), or each client's position
            in ``rates``, in a list or by the clients' names.
        layers: names of the hidden layers that lose outputs, with wildcards.
    """

    example_fields = ({"model": {"name": "MLP", "hidden": [16]}, "rates": [1.0, 0.5]},)

    model: AnyModel
    rates: tuple[Rate, ...] = (1.0, 0.5, 0.25)
    shares: tuple[Positive, ...] | None = None
    assign: Assign = field(default="random", hash=False)
    layers: tuple[str, ...] = ("*",)

    def check(self) -> None:
        """Require clients that train the whole network, and take ``output`` from the model."""
        if 1 not in self.rates or len(set(self.rates)) < len(self.rates):
            raise ConfigError(
                f"Widths.rates must differ and include 1, or some weights would never train; got {list(self.rates)}. "
                "Give the widest clients' network as the model."
            )
        if not self.layers:
            raise ConfigError("Widths.layers is empty. Name the layers that lose outputs, or leave it out.")
        check_model_kinds(self, [self.model] * len(self.rates))
        object.__setattr__(self, "output", self.model.output)

    def build(self, data: Dataset) -> nn.Module:
        """Build the widest network."""
        return self.model.build(data)

    def kinds(self, dataset: Dataset, module: nn.Module) -> list[Width]:
        """Cut the network to each rate."""
        call = functools.partial(self._sample_logits, dataset)
        wide = copy_network(module).cpu()
        kinds = []
        for rate in self.rates:
            narrow, columns_K, hidden, regrouped = build_narrow_copy(wide, rate, self.layers, call)
            kinds.append(Width(f"width {rate:g}", narrow, columns_K, rate, hidden, regrouped))
        return kinds

    def _sample_logits(self, data: Dataset, module: nn.Module) -> Tensor:
        few = torch.from_numpy(np.array(data.x_train[:FEW]))
        args, named = network_call_arguments(unpack(few, data.inputs) if data.inputs else {"": few})
        return extract_logits(module(*args, **named), self.output)
