"""An ordinary module for each client, and its way back into a row."""

from __future__ import annotations

import warnings
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from raysim.core.plugin import ConfigError
from raysim.network.copying import deep_copy, move
from raysim.network.function import NetworkFunction, tensor_named
from raysim.network.modes import held_layers


class Modules:
    """Makes a new module for every training, so that nothing of one client reaches the next: no hook, no counter.

    Args:
        module: the network as the user made it.
        network: says which of its tensors are in a row.
    """

    def __init__(self, module: nn.Module, network: NetworkFunction) -> None:
        self.network = network
        self._original = move(deep_copy(module, share_frozen=True), network.device)
        held = held_layers(self._original)
        self._original.train()
        for layer in held:
            layer.training = False
        for name in network.names:  # their values come from rows, so one memory serves both
            own, same = tensor_named(self._original, name), network.parameters.named[name]
            own.data = same.data
        outside = lambda name: name not in network.names and not name.endswith("num_batches_tracked")
        self._buffers = {name: b for name, b in self._original.named_buffers() if outside(name)}
        self._frozen = {name: p for name, p in self._original.named_parameters() if outside(name)}
        self._checksums = _checksums(self._frozen)

    def new(self, x_P: Tensor) -> tuple[nn.Module, list[Tensor]]:
        """Return a module in training mode with the values of a row, and its tensors in the order of the row."""
        module = deep_copy(self._original, share_frozen=True)
        tensors = self.tensors(module)
        self.write(x_P, tensors)
        return module, tensors

    def tensors(self, module: nn.Module) -> list[Tensor]:
        """Return the tensors of a module that make a row. Training may have replaced them.

        Raises:
            ConfigError: one is gone, or has another shape.
        """
        tensors = []
        for name, shape in zip(self.network.names, self.network.shapes, strict=True):
            tensor = _find(module, name)
            if tensor is None or tensor.shape != shape:
                raise ConfigError(
                    f"After local training the model has no '{name}' of shape {list(shape)}, so its update cannot be "
                    "read. Change layers where you create the model, not in Local.train."
                )
            tensors.append(tensor)
        return tensors

    @torch.no_grad()
    def write(self, x_P: Tensor, tensors: list[Tensor]) -> None:
        """Copy a row into a module's tensors."""
        torch._foreach_copy_(tensors, list(self.network.named(x_P).values()))

    @torch.no_grad()
    def read(self, tensors: list[Tensor], x_P: Tensor) -> None:
        """Copy a module's tensors into a row, from any device and precision."""
        for part, tensor in zip(self.network.named(x_P).values(), tensors, strict=True):
            part.copy_(tensor)

    def check_rest(self, module: nn.Module) -> None:
        """Report changes to a trained module that its row does not hold, and that are therefore lost.

        Raises:
            ConfigError: a parameter was changed that is not trainable in the experiment's model.
        """
        known = {id(p) for p in self.tensors(module)}
        now = {name: p for name, p in module.named_parameters() if id(p) not in known}
        sums = _checksums(now)
        changed = [name for name in now if sums[name] != self._checksums.get(name)]
        if changed:
            what = "frozen in" if changed[0] in self._frozen else "not part of"
            raise ConfigError(
                f"Local training changed the parameter '{changed[0]}', which is {what} Simulation.model and so is not "
                "sent. Make it a trainable parameter there; Simulation.keep then leaves it with each client."
            )
        for name, before in self._buffers.items():
            after = _find(module, name)
            if after is None or not _equal(before, after):
                statistics = name.rpartition(".")[2].startswith("running_")
                cure = "Call .train() on the model where you create it" if statistics else _KEEP
                warnings.warn(
                    f"Local training changes the model's buffer '{name}', which is not sent: every training and "
                    f"evaluation begins with its initial value. {cure}.",
                    stacklevel=2,
                )
                return


_KEEP = "Keep it in client.state, or make it an nn.Parameter to have it averaged"


def _find(module: nn.Module, name: str) -> Tensor | None:
    try:
        return tensor_named(module, name)
    except AttributeError:
        return None


def _equal(a: Tensor, b: Tensor) -> bool:
    if a.layout != torch.strided:
        return True
    b = b.to(a.device)
    return torch.equal(a, b) or (a.shape == b.shape and torch.equal(a.nan_to_num(), b.nan_to_num()))


def _checksums(named: Mapping[str, Tensor]) -> dict[str, int]:
    """Return the sum of each tensor's bits as integers. Frozen parameters are shared, and have no copy to compare."""
    sums = {}
    for name, tensor in named.items():
        flat = tensor.detach().reshape(-1) if tensor.layout == torch.strided else torch.empty(0)
        words = flat.view({1: torch.int8, 2: torch.int16}.get(flat.itemsize, torch.int32))
        sums[name] = int(words.sum(dtype=torch.int32))  # wraps around, and needs no converted copy
    return sums
