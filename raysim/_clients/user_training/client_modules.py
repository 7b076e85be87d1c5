"""Build an ordinary ``nn.Module`` for each client, and read it back into a row, its flat parameter vector."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.buffers_and_frozen_weights import (
    EXACT,
    ExtraStateTensors,
    StateChanged,
    has_custom_state_loading,
    is_buffer_initialised,
    is_float32_representable,
    view_complex_as_real,
)
from raysim._clients.neural_network.copy_network import (
    copy_sharing_parameters,
    mode_switch_uses_weights,
    move_network,
    shareable_parameters,
)
from raysim._clients.neural_network.functional_call import NetworkFunction, get_parameter_or_buffer
from raysim._clients.neural_network.train_eval_modes import enter_train_mode
from raysim._clients.user_training import generator_seeding
from raysim._clients.user_training.fast_network_copy import make_module_copier
from raysim._core.machine.torch_internals import Norm
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import TrainingWarning


class ClientModuleFactory:
    """Makes a new module for every training, so that nothing of one client reaches the next: no hook, no counter.

    Args:
        module: the network as the user made it.
        network: says which of its tensors are in a row.

    Attributes:
        original: what is copied, in training mode.
    """

    def __init__(self, module: nn.Module, network: NetworkFunction) -> None:
        self.network = network
        shared = set(shareable_parameters(module))
        names = [name for name, p in module.named_parameters() if p in shared]
        self.original = copy_sharing_parameters(module, shared)
        for name in (*names, *network.names):  # frozen, or with values from rows: one memory serves both
            get_parameter_or_buffer(self.original, name).data = get_parameter_or_buffer(
                network.module, name
            ).data
        move_network(self.original, network.device)
        enter_train_mode(self.original)
        outside = lambda name: name not in network.names and not _is_unused_batch_counter(self.original, name)
        self._buffers = {name: b for name, b in self.original.named_buffers() if outside(name)}
        self._frozen = {name: p for name, p in self.original.named_parameters() if outside(name)}
        self._frozen_in_row = [
            name
            for name, p in self.original.named_parameters()
            if name in network.names and not p.requires_grad
        ]
        self._holds_generators = bool(generator_seeding.find_generators(self.original))
        self._computes_in_switch = mode_switch_uses_weights(self.original)
        self._copy = make_module_copier(self.original)
        self._checksums = _checksums(self._frozen)
        self._known = {name for name, _ in self.original.named_buffers(remove_duplicate=False)}
        self._state = network.facts.state or ExtraStateTensors()

    def new(self, x_P: Tensor, device: torch.device | None = None) -> tuple[nn.Module, list[Tensor]]:
        """Return a module in training mode with the values of a row, and its tensors in the order of the row.

        Args:
            x_P: the row.
            device: of the module; None for the network's.
        """
        module = self.blank()
        tensors = self.tensors(module)
        self.write(x_P, tensors)
        if device is not None and device != self.network.device:
            return module, self.tensors(move_network(module, device))
        for layer in module.modules() if self.network.recurrent else ():
            if isinstance(layer, nn.RNNBase):
                layer.flatten_parameters()  # or cuDNN would warn, and copy the weights in every call
        return module, tensors

    def blank(self) -> nn.Module:
        """Return a module in training mode, whose tensors are ready for the values of a row."""
        module = self._copy()
        for name in self._frozen_in_row:  # all copies share its memory
            tensor = get_parameter_or_buffer(module, name)
            tensor.data = torch.empty_like(tensor)
        return module

    def undo_eval_weight_merge(self, module: nn.Module) -> None:
        """Undo what a last ``eval()`` has done to a module's tensors, since rows are loaded in training mode."""
        if self._computes_in_switch:
            module.train()

    def seed_module(self, module: nn.Module, key: Tensor) -> AbstractContextManager[None]:
        """Return a context in which a module's generators are seeded. All copies begin with the same states."""
        return generator_seeding.seed_generators(
            generator_seeding.find_generators(module) if self._holds_generators else {}, key, "network"
        )

    def tensors(self, module: nn.Module) -> list[Tensor]:
        """Return the tensors of a module that make a row. Training may have replaced them.

        Raises:
            ConfigError: one is gone, or has another shape.
        """
        tensors = []
        for name, shape in zip(self.network.names, self.network.shapes, strict=True):
            tensor = _find_tensor(module, name)
            if tensor is None or (
                view_complex_as_real(tensor).shape != shape and name not in self.network.unset
            ):
                raise ConfigError(
                    f"After local training the model has no '{name}' of shape {list(shape)}, so its update cannot be "
                    "read. Change layers where you create the model, not in Local.train."
                )
            tensors.append(tensor)
        return tensors

    def write(self, x_P: Tensor, tensors: list[Tensor]) -> None:
        """Copy a row into a module's tensors."""
        self.load_named_tensors(self.network.unflatten_parameters(x_P), tensors)

    @torch.no_grad()
    def load_named_tensors(self, parts: Mapping[str, Tensor], tensors: list[Tensor]) -> None:
        """Copy the parts of a row into a module's tensors."""
        named = self.network.parameters.cast_to_network_dtypes(parts)
        for name in self.network.unset:  # its shape may change
            tensors[self.network.names.index(name)].data = named[name]
        torch._foreach_copy_(tensors, list(named.values()))

    @torch.no_grad()
    def read(self, tensors: list[Tensor], x_P: Tensor) -> None:
        """Copy a module's tensors into a row, from any device and precision."""
        for (name, part), tensor in zip(self.network.unflatten_parameters(x_P).items(), tensors, strict=True):
            part.copy_(self.network.part(name, tensor))

    def check_untracked_changes(self, module: nn.Module) -> None:
        """Look for changes to a trained module that its row does not hold.

        Raises:
            StateChanged: rows must hold more.
            ConfigError: a parameter was added or changed that no row can hold.
        """
        self._require_buffers_initialised(module)
        changed = self._changed_parameters(module) + self._changed_buffers(module)
        averaged = {name: get_parameter_or_buffer(module, name) for name in (*changed, *self._state.averaged)}
        unfrozen = [name for name, tensor in averaged.items() if _is_trained(tensor)]
        if changed or unfrozen:
            first_set = [name for name in changed if self._is_newly_initialised(module, name)]
            unset = tuple((name, tuple(averaged[name].shape)) for name in first_set)
            found = ExtraStateTensors(tuple(unfrozen), tuple(changed), unset=unset)
            raise StateChanged((changed or unfrozen)[0], self._state.merged_with(found))
        for name, tensor in averaged.items():
            if not tensor.is_floating_point() and not is_float32_representable(tensor):
                warnings.warn(
                    f"The model's '{name}' has integers above {EXACT:,}, which float32 messages round. Keep it in "
                    "client.state if it must be exact.",
                    TrainingWarning,
                    stacklevel=2,
                )

    def check_unfrozen_parameters(self, module: nn.Module) -> None:
        """Raise StateChanged if a parameter outside the row has got a gradient: the network has unfrozen it."""
        unfrozen = [
            name for name in self._frozen if getattr(_find_tensor(module, name), "grad", None) is not None
        ]
        if unfrozen:
            raise StateChanged(
                unfrozen[0], self._state.merged_with(ExtraStateTensors(unfrozen=tuple(unfrozen)))
            )

    def _require_buffers_initialised(self, module: nn.Module) -> None:
        """Take buffers out of the rows if this client has no values for them, since they then have no mean."""
        irregular = []
        for name, shape in self.network.unset.items():
            buffer = _find_tensor(module, name)
            if buffer is None or not is_buffer_initialised(
                buffer, self.network.parameters.unset[name], shape
            ):
                irregular.append(name)
        if irregular:
            raise StateChanged(
                irregular[0], self._state.merged_with(ExtraStateTensors(irregular=tuple(irregular)))
            )

    def _is_newly_initialised(self, module: nn.Module, name: str) -> bool:
        """Return whether training has given a buffer values that rows can hold, in place of some that they cannot."""
        if self._state.drops_unset or name in self._state.irregular:
            return False
        before = self._buffers.get(name)
        after = _find_tensor(module, name)
        if before is None or after is None or not is_float32_representable(after):
            return False
        if after.shape != before.shape:
            return has_custom_state_loading(module, name)
        return before.is_floating_point() and not is_float32_representable(before)

    def _changed_parameters(self, module: nn.Module) -> list[str]:
        known = {id(p) for p in self.tensors(module)}
        now = {name: p for name, p in module.named_parameters() if id(p) not in known}
        sums = _checksums(now)
        changed = [name for name in now if sums[name] != self._checksums.get(name)]
        for name in changed:
            if reason := self._why_change_unsupported(self._frozen.get(name), now[name]):
                raise ConfigError(
                    f"Local training changed the parameter '{name}', which {reason} and so is not sent. Make it a "
                    "trainable parameter of Simulation.model; Simulation.keep can then leave it with each client."
                )
        return changed

    def _changed_buffers(self, module: nn.Module) -> list[str]:
        """Return those that rows can hold, and warn of the others."""
        added = [name for name, _ in module.named_buffers() if name not in self._known]
        changed = []
        for name in (*self._buffers, *(name for name in added if _is_persistent_buffer(module, name))):
            before = self._buffers.get(name)
            after = _find_tensor(module, name)
            if before is not None and after is not None and _equal(before, after):
                continue
            reason = self._why_change_unsupported(
                after if self._is_newly_initialised(module, name) else before, after
            )
            if not reason and _is_persistent_buffer(module, name):
                changed.append(name)
                continue
            warnings.warn(
                f"Local training changes the model's buffer '{name}', which {reason or 'is not in its state_dict'} and "
                "so is not sent: every training and evaluation begins with its initial value. A client can keep it in "
                "client.state.",
                TrainingWarning,
                stacklevel=2,
            )
        return changed

    def _why_change_unsupported(self, before: Tensor | None, after: Tensor | None) -> str:
        """Return why rows cannot hold a tensor that has changed; "" if they can."""
        if before is None:
            return "is not part of Simulation.model"
        if after is None or after.shape != before.shape:
            return "changes its shape"
        if self._state.drops_buffers and not isinstance(before, nn.Parameter):
            return "this rule cannot average"
        if self.network.facts.state is None:
            return "the earlier release that began this run left out (a new run shares it)"
        if isinstance(before, nn.Parameter) and before.is_floating_point():
            return ""  # its first values are overwritten, perhaps by a run that diverges
        return (
            ""
            if is_float32_representable(before)
            else "begins with values that are not finite, real or exact in float32"
        )


def _is_trained(tensor: Tensor) -> bool:
    return isinstance(tensor, nn.Parameter) and (tensor.requires_grad or tensor.grad is not None)


def _is_persistent_buffer(module: nn.Module, name: str) -> bool:
    """Return whether a buffer is part of the ``state_dict``."""
    owner, _, own = name.rpartition(".")
    return own not in module.get_submodule(owner)._non_persistent_buffers_set


def _is_unused_batch_counter(module: nn.Module, name: str) -> bool:
    """Return whether this is the count of batches of a layer with momentum, which never reads it."""
    owner, _, own = name.rpartition(".")
    layer = module.get_submodule(owner)
    return own == "num_batches_tracked" and isinstance(layer, Norm) and layer.momentum is not None


def _find_tensor(module: nn.Module, name: str) -> Tensor | None:
    *path, own = name.split(".")
    layer: Any = module
    for step in path:  # several times as fast as attributes
        layer = None if layer is None else layer._modules.get(step)
    if layer is not None and own in layer._parameters:
        return layer._parameters[own]
    try:
        return get_parameter_or_buffer(module, name)
    except AttributeError:
        return None


def _equal(a: Tensor, b: Tensor) -> bool:
    if a.layout != torch.strided:
        return True
    b = b.to(a.device)
    return torch.equal(a, b) or (a.shape == b.shape and torch.equal(a.nan_to_num(), b.nan_to_num()))


def _checksums(named: Mapping[str, Tensor]) -> dict[str, int]:
    """Return a checksum of each tensor's bits. Frozen parameters are shared, and have no copy to compare."""
    sums = {}
    for name, tensor in named.items():
        flat = tensor.detach().reshape(-1) if tensor.layout == torch.strided else torch.empty(0)
        words = flat.view({1: torch.int8, 2: torch.int16}.get(flat.itemsize, torch.int32))
        # Sums wrap around, and need no converted copy. The sample shows changes that keep a sum: of order or signs.
        sample = words[:: len(words) // 256 | 1].cpu().numpy().tobytes()
        sums[name] = hash((int(words.sum(dtype=torch.int32)), sample))
    return sums
