"""Compute in ordinary copies of the user's module, for networks that are no pure function of their parameters.

Such a network may keep state, draw from any generator, mix the examples of a batch, or compute in ``train()``. Each use
takes a new copy, as a loop by hand would: it loads the weights, sets the mode, calls the module and ``backward()``.
Buffers that change are stored in the client's flat vector (see ``neural_network/buffers_and_frozen_weights.py``).
Other attributes are reset in every copy.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.functional_call import (
    EVALUATION,
    ClientLoss,
    NetworkFacts,
    NetworkFunction,
    ParameterSwapper,
    call_with_state,
)
from raysim._clients.neural_network.layers.fast_cpu_layers import CpuLayers
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._core import streams
from raysim._core.interfaces import Loss
from raysim._core.machine.torch_internals import Norm
from raysim._core.plugin import ConfigError

LOST_CHANGE = (
    "The model changes its parameter '{}' in its forward pass, but under this rule clients only take gradients, so "
    "the change would be lost. Use a rule with local training, such as Averaging."
)


def make_network_function(
    module: nn.Module,
    loss: Loss,
    device: torch.device | str = "cpu",
    facts: NetworkFacts | None = None,
    inputs: Tensor | None = None,
) -> NetworkFunction:
    """Return the function of a network that its facts ask for; arguments as for ``NetworkFunction``."""
    kind = PlainNetwork if facts and facts.plain else NetworkFunction
    return kind(module, loss, device, facts, inputs)


class PlainNetwork(NetworkFunction):
    """As ``NetworkFunction``. Within ``parameters.at``, ``module`` is the copy in use, otherwise the original."""

    def __init__(self, module: nn.Module, *arguments: Any) -> None:
        super().__init__(module, *arguments)
        self.chain = None
        self.dropouts = {}
        self.on_cpu = CpuLayers(nn.Identity(), self.device)
        self._modules = ClientModuleFactory(module, self)
        self.module = self._modules.original
        self.parameters = _InCopies(self, self.module, self.names, self.averaged, list(self.unset))
        self._kept: nn.Module | None = None
        self._keeps = False
        self._training = True
        self._normalises = False
        self.in_run = False
        """True if a gradient with a key outside ``reuse_one_module_copy`` is a step that a rule takes, and no trial."""

    # ---- copies ----------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def reuse_one_module_copy(self) -> Iterator[None]:
        """Use one copy for all steps in this context, which are one client's local training.

        Raises:
            StateChanged: rows must hold more.
        """
        self._keeps = True
        try:
            yield
            if self._kept is not None:
                self._modules.check_untracked_changes(self._kept)
        finally:
            self._keeps = False
            self._kept = None

    @contextlib.contextmanager
    def with_values(self, named: Mapping[str, Tensor]) -> Iterator[dict[str, Tensor]]:
        """Compute with a copy that has these values, and yield its tensors by name."""
        keeps = self._keeps and self._training
        module = self._kept if keeps else None
        if module is None:
            module = self._modules.blank()
            self.running.follow(module)
        if keeps:
            self._kept = module
        tensors = self._modules.tensors(module)
        self._modules.load_named_tensors(named, tensors)
        state = dict(zip(self.names, tensors, strict=True))
        before = self.module, self.parameters.present
        self.module, self.parameters.present = module, state
        try:
            yield state
        finally:
            self.module, self.parameters.present = before

    # ---- calls -----------------------------------------------------------------------------------------------

    @property
    def draws(self) -> bool:
        """True: keys seed the generators."""
        return True

    def train(self, training: bool) -> None:
        """Set the mode of the next calls. A copy is switched only once it has its values."""
        self._training = training
        self._normalises = False

    def prepared_for(self, batch: Batch, alone: bool) -> Tensor | None:
        """See ``NetworkFunction``."""
        self.train(batch.key_C is not None)
        self._normalises = batch.normalises
        self.on_cpu.active = alone  # it decides how the loss is rounded, and an evaluation switches it off
        return batch.key_C

    def _set_copy_mode(self) -> None:
        """Put the copy, which began in training mode, into the mode of this call."""
        if self._training or not self.module.training:
            return
        if not torch.is_grad_enabled() and not self._normalises:
            self.module.eval()
            return
        # ``eval()`` may fold layers together, after which they would have no gradient.
        for layer in self.module.modules():
            if not (self._normalises and isinstance(layer, Norm)):
                layer.training = False

    def _raw_output(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None
    ) -> Any:
        if self.parameters.present is None:
            with self.with_values(state) as present:
                return self._raw_output(present, x_B, key, real_B)
        self.running.begin(None)
        self._set_copy_mode()
        args, named = network_call_arguments(self.inputs(x_B.clone()))  # it may write to its inputs
        key = streams.key(EVALUATION) if key is None else key.cpu()
        with (
            self._recurrent_layer_context(),
            global_random_generators.seed_generators_inside(key),
            self._modules.seed_module(self.module, key),
        ):
            if state is self.parameters.present:
                return self.module(*args, **named)
            return call_with_state(self.module, self._trained_tensors_by_name(state), args, named)

    def _trained_tensors_by_name(self, state: dict[str, Tensor]) -> dict[str, Tensor]:
        """Return the trained tensors of a state under all their names. Buffers stay the copy's, since they change."""
        typed = self.parameters.cast_to_network_dtypes(state)
        tensors = {name: typed[name] for name in self.columns}
        return tensors | {alias: tensors[name] for alias, name in self.tied.items()}

    def loss_at(
        self,
        state: dict[str, Tensor],
        x_B: Tensor,
        y_B: Tensor,
        weight_B: Tensor | None,
        key: Tensor | None,
        by_example: bool = False,
    ) -> Tensor:
        """See ``NetworkFunction``. The network does not see the padding, which comes last."""
        if weight_B is None:
            return super().loss_at(state, x_B, y_B, None, key, by_example)
        real = slice(int((weight_B > 0).sum()))
        return super().loss_at(state, x_B[real], y_B[real], weight_B[real], key, by_example)

    def outputs(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None = None
    ) -> Any:
        """See ``NetworkFunction``."""
        return self._outputs(state, x_B, key, real_B, False)

    def _each_loss(
        self, call: Callable[[Tensor, Tensor | None], Any], x_B: Tensor, key: Tensor | None
    ) -> Tensor:
        """In training the network sees its batch, as in PyTorch."""
        if self._training or self._normalises:
            return call(x_B, key).expand(len(x_B))
        return torch.stack([call(x_1, key) for x_1 in x_B.split(1)])

    # ---- gradients -------------------------------------------------------------------------------------------

    def gradient(
        self,
        x_P: Tensor,
        x_B: Tensor,
        y_B: Tensor,
        weight_B: Tensor | None,
        key: Tensor | None,
        grad_P: Tensor,
        loss_at: ClientLoss | None = None,
    ) -> Tensor:
        """See ``NetworkFunction``. In local training, ``x_P`` gets the changes that the call makes to parameters."""
        values = self.unflatten_parameters(x_P.detach())
        with self.with_values(values) as state:
            module = self.module
            module.zero_grad()
            with torch.enable_grad():
                loss = self.strictly(self._backward, loss_at or self.loss_at, state, x_B, y_B, weight_B, key)
        self._modules.check_unfrozen_parameters(module)
        tensors = dict(zip(self.names, self._modules.tensors(module), strict=True))
        self.unused = [name for name in self.columns if tensors[name].grad is None]
        with torch.no_grad():
            self._read_gradient(tensors, self.unflatten_parameters(grad_P))
            if module is self._kept:
                trained = [tensors[name] for name in self.columns]
                torch._foreach_copy_([values[name] for name in self.columns], trained)
            elif self._training or self._normalises:
                self._modules.check_untracked_changes(module)
            if self.in_run and module is not self._kept and key is not None:
                self._require_unchanged(tensors, values)
        return loss.detach()

    @staticmethod
    def _backward(loss_at: ClientLoss, *arguments: Any) -> Tensor:
        loss = loss_at(*arguments)
        loss.backward()
        return loss

    def _require_unchanged(self, tensors: dict[str, Tensor], values: dict[str, Tensor]) -> None:
        for name in self.columns:
            tensor = tensors[name]
            if not torch.allclose(tensor, values[name].to(tensor), rtol=0, atol=0, equal_nan=True):
                raise ConfigError(LOST_CHANGE.format(name))

    def _read_gradient(self, tensors: dict[str, Tensor], into: dict[str, Tensor]) -> None:
        for name, part in into.items():
            tensor = tensors[name]
            if name not in self.columns:
                part.copy_(self.part(name, tensor))
            elif tensor.grad is None:
                part.zero_()
            else:
                part.copy_(tensor.grad.to_dense())


class _InCopies(ParameterSwapper):
    """The parameters of a ``PlainNetwork``, whose values go into a copy."""

    def __init__(self, network: PlainNetwork, module: nn.Module, *names: Sequence[str]) -> None:
        super().__init__(module, *names)
        self._network = network

    def at(self, named: Mapping[str, Tensor], train: bool = False) -> Any:
        """See ``ParameterSwapper``."""
        return self._network.with_values(named)
