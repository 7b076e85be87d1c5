"""A loss that a rule gives to local training: a function of one client's network and batch, with the rule's values."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from raysim._clients.neural_network.features_and_head import Net, find_head
from raysim._clients.neural_network.functional_call import EVALUATION, ClientLoss, NetworkFunction
from raysim._clients.neural_network.keyed_random_functions import KeyedRandomness
from raysim._clients.user_training.stateful_networks import make_network_function
from raysim._clients.work_counts import FORWARD
from raysim._core import streams
from raysim._core.plugin import ConfigError, shown


@dataclass(frozen=True, eq=False)
class Each:
    """A value of a loss that differs between clients: the function receives its client's entry.

    Args:
        rows: a tensor or an array with an entry for each client of the cohort, [C, ...].
    """

    rows: Any


@dataclass(frozen=True, eq=False)
class Frozen:
    """A model as a value of a loss: the function receives a ``Net`` in evaluation mode, which does not train.

    Args:
        rows: one row [P] for all clients, or rows [C, P]. With ``Simulation.keep``, each client adds its own layers as
            they are before the training.
    """

    rows: Tensor


class RuleLoss(NamedTuple):
    """A function and its values, as ``loss`` returns them."""

    function: Callable[..., Tensor]
    values: tuple[Any, ...]


class PerExampleLoss(RuleLoss):
    """The same, for a function that may get padded batches."""


def loss(function: Callable[..., Tensor], *values: Any, per_example: bool = False) -> RuleLoss:
    """A loss for ``Cohort.train``, ``update`` and ``gradient``, in place of the experiment's.

    Args:
        function: ``function(net, x_B, y_B, *values)`` gets one client's ``Net`` and batch. It returns the loss of each
            example, [B], or their mean. Torch's random functions draw from the step's key in it. For ``multinomial``,
            take the ``argmax`` of ``p / torch.empty_like(p).exponential_()``. Where torch's optimiser or your function
            trains, torch's generator draws, seeded for each client.
        values: what all clients share, such as tensors and numbers; ``Each``; or ``Frozen``.
        per_example: the function returns the loss of each example, and that depends on no other example nor on their
            number, except through the network. A GPU and the backend ``fused`` then pad the batches, and compute all
            clients in one call instead of one for each size of batch.
    """
    if not callable(function):
        raise ConfigError(f"parts.loss needs a function of (net, x_B, y_B, *values), got {shown(function)}.")
    return (PerExampleLoss if per_example else RuleLoss)(function, values)


_copies: weakref.WeakKeyDictionary[NetworkFunction, list[NetworkFunction]] = weakref.WeakKeyDictionary()


def _make_frozen_network(network: NetworkFunction, module: nn.Module, number: int) -> NetworkFunction:
    """Return a network for one frozen model, whose mode, parameters and statistics leave the trained one alone."""
    copies = _copies.setdefault(network, [])
    while len(copies) <= number:
        copies.append(make_network_function(module, network.loss, network.device, network.facts, network.few))
        copies[-1].train(False)
    copies[number].autocast = network.autocast
    return copies[number]


class RuleLossArguments:
    """A rule's values for the clients of a block, checked and on their device.

    Args:
        values: as the rule gave them.
        network: the clients' network.
        module: the network as the user made it.
        shape: the number of clients and the length of their rows.
        whole: makes whole models of rows.
    """

    def __init__(
        self,
        values: Sequence[Any],
        network: NetworkFunction,
        module: nn.Module,
        shape: tuple[int, int],
        whole: Callable[[Tensor], Tensor],
    ) -> None:
        self.network = network
        self.head = find_head(network)
        self.frozen: dict[int, NetworkFunction] = {}
        """The network of each frozen model, by its place among the values."""
        self.each: list[int] = []
        """The places of the values that have an entry for each client."""
        self._values = [_unwrap_value(value, shape, network.device) for value in values]
        for place, value in enumerate(values):
            if isinstance(value, Frozen):
                self._values[place] = whole(self._values[place])
                self.frozen[place] = _make_frozen_network(network, module, len(self.frozen))
            if isinstance(value, Each) or (place in self.frozen and self._values[place].dim() == 2):
                self.each.append(place)

    def clone_if_aliasing(self, x_CP: Tensor) -> None:
        """Copy the values that training in ``x_CP`` would change."""
        memory = x_CP.untyped_storage().data_ptr()
        for place, value in enumerate(self._values):
            dense = isinstance(value, Tensor) and value.layout == torch.strided
            if dense and value.untyped_storage().data_ptr() == memory:
                self._values[place] = value.clone()

    def entries(self, index: int | slice | Tensor) -> list[Tensor]:
        """Return the entries of one client, or of several, in the values that differ between clients."""
        return [self._values[place][index] for place in self.each]

    def arguments_for_client(
        self, entries: Sequence[Tensor], net: Callable[[NetworkFunction, Tensor], Net]
    ) -> list[Any]:
        """Return the values for a client with these entries; ``net`` makes a frozen model of its row."""
        values = list(self._values)
        for place, entry in zip(self.each, entries, strict=True):
            values[place] = entry
        for place, network in self.frozen.items():
            values[place] = net(network, values[place])
        return values

    def arguments_under_vmap(self, entries: Sequence[Tensor]) -> list[Any]:
        """Return a client's values under ``vmap``."""
        self.set_outside_vmap(False)
        return self.arguments_for_client(
            entries, lambda network, x_P: Net(network, network.unflatten_parameters(x_P), self.head)
        )

    @contextlib.contextmanager
    def of_client(self, c: int) -> Iterator[list[Any]]:
        """Yield the values of the block's client c."""
        self.set_outside_vmap(True)
        with contextlib.ExitStack() as stack:

            def net(network: NetworkFunction, x_P: Tensor) -> Net:
                return Net(
                    network,
                    stack.enter_context(network.parameters.at(network.unflatten_parameters(x_P))),
                    self.head,
                )

            yield self.arguments_for_client(self.entries(c), net)

    def set_outside_vmap(self, alone: bool) -> None:
        """Tell the frozen networks whether they compute outside ``vmap``."""
        for network in self.frozen.values():
            network.on_cpu.active = alone


def _unwrap_value(value: Any, shape: tuple[int, int], device: torch.device) -> Any:
    """Return a value, or the rows of ``Each`` and ``Frozen``; tensors on the device and without a gradient."""
    C, P = shape
    if isinstance(value, Frozen):
        value = value.rows
        if not isinstance(value, Tensor) or value.shape not in ((P,), (C, P)):
            raise ConfigError(
                f"parts.Frozen needs a row [{P}] or rows [{C}, {P}], got {_describe_value(value)}."
            )
    elif isinstance(value, Each):
        value = value.rows
        if not isinstance(value, (Tensor, np.ndarray)) or value.shape[:1] != (C,):
            raise ConfigError(
                f"parts.Each needs a tensor with an entry for each of the cohort's {C} clients, got "
                f"{_describe_value(value)}. Pass a value that all clients share as it is."
            )
        if isinstance(value, np.ndarray):
            value = torch.from_numpy(value.astype(np.float32 if value.dtype.kind == "f" else value.dtype))
    elif isinstance(value, (list, tuple, dict)):
        inner = value.values() if isinstance(value, dict) else value
        if any(isinstance(part, (Each, Frozen)) for part in inner):
            raise ConfigError(
                f"parts.Each and parts.Frozen cannot be inside a {type(value).__name__}. Pass them one by one, as in "
                "parts.loss(function, *teachers)."
            )
    return value.detach().to(device) if isinstance(value, Tensor) else value


def _describe_value(value: Any) -> str:
    return f"the shape {list(value.shape)}" if isinstance(value, (Tensor, np.ndarray)) else shown(value)


@dataclass
class LossCallStats:
    """What the calls of a loss have shown.

    Args:
        examples: in the batches of the block's first client.
        trained: its examples that passed a network with a gradient.
        forward: those that passed one without.
        stacks: False once ``vmap`` has failed on the function.
        compiles: False once it has asked for something that the compiled loops cannot do.
    """

    examples: int = 0
    trained: int = 0
    forward: int = 0
    stacks: bool = True
    compiles: bool = True


@dataclass(frozen=True, eq=False)
class BlockLoss:
    """A rule's loss for some clients of a block.

    Args:
        function: see ``loss``.
        values: those of the whole block.
        place_C: the places of these clients in the block, increasing.
        observed: shared by all parts of the block.
        per_example: see ``loss``.
    """

    function: Callable[..., Tensor]
    values: RuleLossArguments
    place_C: np.ndarray
    observed: LossCallStats = field(default_factory=LossCallStats)
    per_example: bool = False

    def of(self, index: slice | Tensor | list[int]) -> BlockLoss:
        """The loss of some of these clients."""
        return replace(self, place_C=self.place_C[index.tolist() if isinstance(index, Tensor) else index])

    def entries(self) -> list[Tensor]:
        """Return the entries of these clients in the values that differ between clients."""
        first, end = int(self.place_C[0]), int(self.place_C[-1]) + 1
        adjacent = end - first == len(self.place_C)  # then frozen models need no copy
        return self.values.entries(slice(first, end) if adjacent else torch.from_numpy(self.place_C))

    @property
    def passes(self) -> float:
        """The cost of a gradient, where one of the experiment's loss costs 1. All clients count as the first."""
        seen = self.observed
        if not seen.trained + seen.forward:
            return 1
        return seen.trained / seen.examples + FORWARD * (seen.forward / seen.examples)

    @contextlib.contextmanager
    def of_client(self, c: int) -> Iterator[ClientLoss]:
        """Yield the loss of the c-th of these clients."""
        place = int(self.place_C[c])
        with self.values.of_client(place) as values:
            yield self.with_values(values, counted=not place)

    def with_values(self, values: list[Any], counted: bool) -> ClientLoss:
        """Return the loss of the client who has these values."""
        network = self.values.network

        def at(
            state: dict[str, Tensor], x_B: Tensor, y_B: Tensor, weight_B: Tensor | None, key: Tensor | None
        ) -> Tensor:
            real_B = None if weight_B is None or not network.statistics else weight_B > 0
            net = Net(network, state, self.values.head, key, real_B)
            self.values.set_outside_vmap(network.on_cpu.active)
            draws = LossRandomness.of_step(key, x_B.device)
            with network.running.accumulate_across_passes(), draws:
                return self.mean(net, x_B, y_B, values, counted, weight_B)

        return at

    def mean(
        self,
        net: Net,
        x_B: Tensor,
        y_B: Tensor,
        values: Sequence[Any],
        counted: bool,
        weight_B: Tensor | None = None,
    ) -> Tensor:
        """Call the function, and return the loss of the batch. If ``counted``, its passes enter ``passes``."""
        frozen = [values[place].calls for place in self.values.frozen]
        through_frozen = lambda: sum(calls.trained + calls.forward for calls in frozen)
        before = through_frozen()
        # The function may write to its batch, which later steps may use again.
        loss_B = self.function(net, x_B.clone(), y_B.clone(), *values)
        if not isinstance(loss_B, Tensor) or loss_B.shape not in ((), (len(x_B),)):
            raise ConfigError(
                f"The rule's loss {getattr(self.function, '__name__', 'function')} must return a tensor with a number "
                f"for each example, [{len(x_B)}], or their mean, got {_describe_value(loss_B)}."
            )
        if self.per_example and not loss_B.dim():
            raise ConfigError(
                f"The rule's loss {getattr(self.function, '__name__', 'function')} returns one number, but parts.loss "
                "has per_example=True. Return a number for each example, or leave per_example out."
            )
        if counted and torch.is_grad_enabled():
            self.observed.examples += len(x_B)
            self.observed.trained += net.calls.trained
            self.observed.forward += net.calls.forward + through_frozen() - before
        loss_B = loss_B.float()
        return self.values.network.mean(loss_B, x_B, y_B, weight_B) if loss_B.dim() else loss_B


def bind_loss_to_block(
    loss: RuleLoss,
    network: NetworkFunction,
    module: nn.Module,
    shape: tuple[int, int],
    whole: Callable[[Tensor], Tensor],
) -> BlockLoss:
    """Return a rule's loss for all clients of a block; the other arguments are those of ``RuleLossArguments``."""
    if not isinstance(loss, RuleLoss):
        raise ConfigError(f"A cohort's loss must be parts.loss(function, *values), got {shown(loss)}.")
    values = RuleLossArguments(loss.values, network, module, shape, whole)
    return BlockLoss(loss.function, values, np.arange(shape[0]), per_example=isinstance(loss, PerExampleLoss))


def client_loss_context(
    loss: BlockLoss | None, c: int
) -> contextlib.AbstractContextManager[ClientLoss | None]:
    """As ``BlockLoss.of_client``; yields None for the experiment's loss."""
    return contextlib.nullcontext() if loss is None else loss.of_client(c)


class LossRandomness(KeyedRandomness):
    """Draws other numbers from a step's key than the network does."""

    purpose = "rule's loss"
    caller = "The rule's loss calls torch.{}"

    @classmethod
    def of_step(cls, key: Tensor | None, device: torch.device) -> LossRandomness:
        """Draw from a step's key; outside training the numbers are always the same."""
        return cls(streams.key(EVALUATION, device=device) if key is None else key)
