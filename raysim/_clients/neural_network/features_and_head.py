"""One client's network as a rule's functions see it: its outputs, the features before its head, and the head alone."""

from __future__ import annotations

import contextlib
import copy
import weakref
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import torch
from torch import Tensor, nn
from torch.func import functional_call

from raysim._clients.neural_network.functional_call import HALF, NetworkFunction, get_parameter_or_buffer
from raysim._clients.neural_network.keyed_random_functions import KeyedRandomness
from raysim._clients.neural_network.layers.values_before_dropout import Undropped
from raysim._clients.neural_network.logits_detection import Scores, infer_output_kind, watch_last_layer
from raysim._core import streams
from raysim._core.losses import clone_if_loss_may_mutate, require_per_example_loss
from raysim._core.machine.torch_internals import current_mode, suspend_mode
from raysim._core.plugin import ConfigError

NO_HEAD = (
    "This rule needs the model's head, which is the last nn.Linear that it calls, or the features that enter it. "
    "Use a model that returns logits from such a layer."
)
T = TypeVar("T")


class NetworkHead(NamedTuple):
    """The end of a network.

    Attributes:
        name: of the last ``nn.Linear`` that it calls; None if it has none.
        scores: what it returns.
    """

    name: str | None = None
    scores: Scores = Scores.LOGITS


_heads: weakref.WeakKeyDictionary[NetworkFunction, NetworkHead] = weakref.WeakKeyDictionary()


def find_head(network: NetworkFunction) -> NetworkHead:
    """Return how a network ends. The first call runs it, so make that outside ``vmap`` and ``parameters.at``."""
    if network not in _heads:
        _heads[network] = _find_head_by_forward_pass(network)
    return _heads[network]


def _find_head_by_forward_pass(network: NetworkFunction) -> NetworkHead:
    if network.few is None or network.facts.uncalled or network.loss.of_network:
        return NetworkHead()
    with watch_last_layer(network.module) as last:
        out_B = network.eval_outputs(network.initial(), network.few.to(network.device, copy=True))
    return NetworkHead(
        last.name, infer_output_kind(out_B, last.out_B, 2e-2 if network.dtype in HALF else 1e-4)
    )


def head_names(network: NetworkFunction) -> list[str]:
    """Return the names of the head's trainable parameters, as in a row."""
    head = find_head(network).name
    if head is None:
        raise ConfigError(NO_HEAD)
    own = set(network.module.get_submodule(head).parameters())
    return [name for name in network.columns if network.parameters.named[name] in own]


def suspend_keyed_randomness() -> AbstractContextManager[Any]:
    """Suspend a loss's ``KeyedRandomness``, which slows every call of torch. A network that draws enters its own."""
    keyed = isinstance(current_mode(), KeyedRandomness)
    return suspend_mode() if keyed else contextlib.nullcontext()


@dataclass
class NetworkCallCounts:
    """Counts the calls of a network, and their examples with and without a gradient."""

    number: int = 0
    trained: int = 0
    forward: int = 0

    def count(self, examples: int) -> None:
        """Count a call that has just been made."""
        self.number += 1
        if torch.is_grad_enabled():
            self.trained += examples
        else:
            self.forward += examples


class Net:
    """One client's network, as a rule's loss receives it. ``net(x_B)`` returns its outputs.

    The head is the last ``nn.Linear`` that the network calls, and the features are that layer's inputs.

    Args:
        network: computes, in the mode that it is in.
        state: the client's tensors by name.
        head: see ``find_head``.
        key: for the network's random numbers; None outside training.
        real_B: which examples of a padded batch count in its statistics; None if all do.
    """

    def __init__(
        self,
        network: NetworkFunction,
        state: dict[str, Tensor],
        head: NetworkHead,
        key: Tensor | None = None,
        real_B: Tensor | None = None,
    ) -> None:
        self._real_B = real_B
        self._network = network
        self._module = network.module
        self._state = state
        self._head = head
        self._key = key if network.draws else None
        self.calls = NetworkCallCounts()

    def __call__(self, x_B: Tensor) -> Tensor:
        """Return the outputs for inputs [B, ...]. In training, each call has its own dropout."""
        with self._autocast_context():
            out_B = self._outputs(x_B)
        self.calls.count(len(x_B))
        return out_B

    @property
    def scores(self) -> Scores:
        """What the outputs are. ``net.scores.logits(out_B)`` undoes a softmax or a sigmoid at the network's end."""
        return self._head.scores

    def features_and_outputs(self, x_B: Tensor, before_dropout: bool = False) -> tuple[Tensor, Tensor]:
        """Return the features [B, D] and the outputs [B, K] from one pass.

        Args:
            x_B: inputs.
            before_dropout: leave the dropout after the last hidden layer out of the features. The outputs
                still have it. A loss that compares features needs this, or it also penalises the dropout's noise.
        """
        undropped = Undropped()
        seen: list[Callable[[], Tensor]] = []
        note = lambda layer, args, named: seen.append(undropped.source(args[0] if args else named["input"]))
        with contextlib.ExitStack() as hooks:
            hooks.enter_context(self._head_layer().register_forward_pre_hook(note, with_kwargs=True))
            if before_dropout and self._is_dropout_active():
                hooks.enter_context(undropped.track_forward_calls(self._module))
            out_BK = self(x_B)
        if not seen:
            raise ConfigError(NO_HEAD)
        return seen[-1]().float(), out_BK

    def features(self, x_B: Tensor, before_dropout: bool = False) -> Tensor:
        """Return the features, [B, D]; see ``features_and_outputs``."""
        return self.features_and_outputs(x_B, before_dropout)[0]

    def head(self, z_BD: Tensor) -> Tensor:
        """Return the head's outputs for features, [B, K], without what follows it, such as a softmax.

        This takes no simulated time.
        """
        layer = self._head_layer()
        prefix = f"{self._head.name}." if self._head.name else ""
        own = {
            name.removeprefix(prefix): t
            for name, t in self._parameters_by_name().items()
            if name.startswith(prefix)
        }
        with self._autocast_context():
            return functional_call(layer, own, (z_BD.to(self._network.dtype),)).float()

    def loss(self, out_BK: Tensor, y_B: Tensor) -> Tensor:
        """Return the experiment's loss of each example, [B]. A loss of whole batches is repeated for each."""
        loss = self._network.loss
        out_BK = clone_if_loss_may_mutate(loss, out_BK)
        y_B = clone_if_loss_may_mutate(loss, y_B)
        if loss.of_batch:
            return loss.whole_batch(out_BK, y_B).sum().expand(len(y_B))
        loss_B = loss.per_example(out_BK, y_B)
        require_per_example_loss(loss, loss_B, len(y_B))
        return loss_B

    @property
    def parameters(self) -> dict[str, Tensor]:
        """The trainable parameters by name. Do not write to them."""
        return {name: self._state[name] for name in self._network.columns}

    def with_parameters(self, parameters: Mapping[str, Tensor]) -> Net:
        """Return the network with some parameters replaced, such as by masked ones. Gradients flow through them."""
        if unknown := parameters.keys() - self._state.keys():
            raise ConfigError(f"The model has no parameter '{min(unknown)}'; net.parameters has their names.")
        other = copy.copy(self)
        other._state = {**self._state, **parameters}
        return other

    def scaled(self, factor_P: Tensor) -> Net:
        """Return the network with its trainable parameters multiplied by a row, such as a mask."""
        columns = self._network.columns
        if factor_P.shape not in ((self._network.P,), (self._network.P - self._network.statistics,)):
            raise ConfigError(f"net.scaled needs a row [{self._network.P}], got {list(factor_P.shape)}.")
        own = self.parameters.items()
        return self.with_parameters({name: p * factor_P[columns[name]].view(p.shape) for name, p in own})

    def checked_once(self, what: str, check: Callable[[], T]) -> T:
        """Return the result of a check of the network or its loss, which is the same for all clients and steps."""
        return self._network.checked_once((what,), check)

    def _is_dropout_active(self) -> bool:
        return self._module.training and self._network.draws

    def _outputs(self, x_B: Tensor) -> Tensor:
        if self._real_B is not None and len(x_B) != len(self._real_B):  # the clients then go one by one
            raise NotImplementedError("It is unknown which of these inputs are padding.")
        key = self._key
        if key is not None and self.calls.number:
            key = streams.key(key, "call", self.calls.number)
        with suspend_keyed_randomness(), self._network.on_cpu.greyscale_as_channels_last():
            return self._network.outputs(self._state, x_B, key, self._real_B)

    def _parameters_by_name(self) -> dict[str, Tensor]:
        """Return the parameters under all of their names, in the network's types."""
        typed = self._network.parameters.cast_to_network_dtypes(self._state)
        tensors = {name: typed[name] for name in self._network.columns}
        return tensors | {alias: tensors[name] for alias, name in self._network.tied.items()}

    def _head_layer(self) -> nn.Module:
        if self._head.name is None:
            raise ConfigError(NO_HEAD)
        return self._module.get_submodule(self._head.name)

    def _autocast_context(self) -> AbstractContextManager[Any]:
        if not self._network.autocast:
            return contextlib.nullcontext()
        return torch.autocast(self._network.device.type, torch.bfloat16)


class ModuleNet(Net):
    """The same for an ordinary copy of the network, which is called as it is and kept as ``module``."""

    def __init__(self, network: NetworkFunction, module: nn.Module) -> None:
        self._own = {name: get_parameter_or_buffer(module, name) for name in network.names}
        super().__init__(network, self._own, find_head(network))
        self.module = self._module = module

    def _is_dropout_active(self) -> bool:
        return self._module.training

    def _outputs(self, x_B: Tensor) -> Tensor:
        if self._state is self._own:
            return self._network.outputs_of_module(self.module, x_B)
        tensors = self._parameters_by_name()
        call = lambda *args, **named: functional_call(self.module, tensors, args, named, tie_weights=False)
        return self._network.outputs_of_module(call, x_B)
