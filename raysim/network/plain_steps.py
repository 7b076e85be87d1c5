"""Train the user's own network as plain PyTorch does, with ``loss.backward()`` and ``torch.optim``.

The result is what raysim's forms are held to (see ``runtime/torch_check.py``). It comes from the network itself and not
from a copy, since copying may be the fault. Only random numbers are raysim's, so that both drop the same units.
"""

from __future__ import annotations

import contextlib
import functools
import types
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raysim.core import streams
from raysim.network import torch_generator
from raysim.network.errors import equal, record_layers, tensors_in
from raysim.network.function import HALF, NetworkFunction, selected, tensor_named
from raysim.network.packed_inputs import arguments
from raysim.network.random_functions import KeyedRandomness, StreamDropout

DEPTH = 4
"""Levels of containers and objects in a layer that are restored."""


class Step(NamedTuple):
    """One client's batch, without padding.

    Args:
        x_B: inputs, [B, ...].
        y_B: labels or targets, [B, ...].
        key: for the network's random numbers.
    """

    x_B: Tensor
    y_B: Tensor
    key: Tensor


class PlainSteps:
    """Trains a network in place, and puts it back as it was.

    Args:
        module: the user's network, on the CPU.
        network: raysim's copy of it, which says how to call it.
    """

    def __init__(self, module: nn.Module, network: NetworkFunction) -> None:
        self.module, self.network = module, network
        self.row = [tensor_named(module, name) for name in network.names]
        self.trained = [t for t in self.row if t.requires_grad]
        self.in_half = False
        """Whether the last ``gradient`` was partly computed in 16 bits."""

    def train(self, x_P: Tensor, steps: Sequence[Step], **sgd: float) -> tuple[float, Tensor]:
        """Return the mean loss of some steps from the row ``x_P``, and the row after them, [P].

        Args:
            x_P: parameters and running statistics to start from.
            steps: the batches.
            **sgd: the arguments of ``torch.optim.SGD``.
        """
        losses = []
        with self._at(x_P):
            optimizer = torch.optim.SGD(self.trained, **sgd)  # type: ignore[arg-type]  # only its numbers are given
            for step in steps:
                optimizer.zero_grad()
                loss = self._loss(step)
                loss.backward()
                optimizer.step()
                losses.append(loss.item())
            optimizer.zero_grad()
            optimizer.state.clear()  # both make room for the row
            return sum(losses) / len(losses), torch.cat([t.detach().reshape(-1) for t in self.row])

    def gradient(self, x_P: Tensor, step: Step) -> Tensor:
        """Return the gradient of a batch's loss by the trained parameters, as one vector."""
        return self._gradient(x_P, lambda: self._loss(step))

    def own_gradient(self, x_P: Tensor, batches: Sequence[Tensor]) -> Tensor:
        """Return the gradient of the mean of the network's own losses on some batches, without randomness."""

        def loss() -> Tensor:
            with _Constant(streams.key(0)):
                return torch.stack([self._outputs(x_B) for x_B in batches]).mean()

        return self._gradient(x_P, loss)

    def differing_layer(self, x_P: Tensor, step: Step) -> str:
        """Return the first layer whose outputs differ in raysim's copy; "" if none does."""
        network = self.network
        network.train(True)
        network.on_cpu.active = False
        with network.parameters.at(network.named(x_P)) as state:
            ours = record_layers(network.module, lambda: network.returned(state, step.x_B.clone(), step.key))
        with self._at(x_P):
            own = record_layers(self.module, lambda: self._drawing(step.x_B, step.key))
        pairs = zip(own, ours, strict=False)
        return next((a[0] for a, b in pairs if a[0] != b[0] or not equal(a[2], b[2], 1e-4)), "")

    def _gradient(self, x_P: Tensor, loss: Callable[[], Tensor]) -> Tensor:
        with self._at(x_P):
            total = loss()
            self.in_half = _in_half(total)
            total.backward()
            return torch.cat(
                [(torch.zeros_like(p) if p.grad is None else p.grad).reshape(-1) for p in self.trained]
            )

    def _loss(self, step: Step) -> Tensor:
        (x_B, y_B, key), loss = step, self.network.loss
        if loss.of_network and loss.of_batch:
            return self._drawing(x_B, key)
        if loss.of_network:  # which is defined on single examples
            each = [self._drawing(x[None], streams.key(key, "example", b)) for b, x in enumerate(x_B)]
            return self.network.mean(torch.stack(each), x_B, y_B)
        if loss.of_batch:
            return loss.whole_batch(self._drawing(x_B, key), y_B.clone()).mean()
        return self.network.mean(loss.per_example(self._drawing(x_B, key), y_B.clone()), x_B, y_B)

    def _drawing(self, x_B: Tensor, key: Tensor) -> Tensor:
        """Return outputs with the random numbers that raysim draws from a key."""
        for name, ours in self.network.dropouts.items():
            layer = self.module.get_submodule(name)
            layer.forward = functools.partial(_dropped, layer, ours.drawing_from(key))
        draws = self.network.facts.draws
        with KeyedRandomness(key, draws) if draws else contextlib.nullcontext():
            return self._outputs(x_B)

    def _outputs(self, x_B: Tensor) -> Tensor:
        args, named = arguments(self.network.inputs(x_B.clone()))
        return selected(self.module(*args, **named), self.network.facts.output).float()

    @contextlib.contextmanager
    def _at(self, x_P: Tensor) -> Iterator[None]:
        """Give the network these numbers and set it to train."""
        held = set(self.network.held)
        with (
            torch_generator.seeded(streams.key(0, "plain steps")),
            _restored(self.module),
            torch.enable_grad(),
        ):
            for t, value in zip(self.row, self.network.named(x_P).values(), strict=True):
                t.data.copy_(value)
            self.module.zero_grad()
            self.module.train()
            for name, layer in self.network.module.named_modules():
                if layer in held:
                    self.module.get_submodule(name).training = False
            yield


def _in_half(loss: Tensor) -> bool:
    """Return whether any result on the way from the parameters to a loss has 16 bits."""
    nodes: list[Any] = [loss.grad_fn]
    seen: set[Any] = {None}
    while nodes:
        if (node := nodes.pop()) not in seen:
            if any(result.dtype in HALF for result in node._input_metadata):
                return True
            seen.add(node)
            nodes += [before for before, _ in node.next_functions]
    return False


def _dropped(layer: nn.Module, ours: StreamDropout, x: Tensor) -> Tensor:
    """Compute a dropout layer with raysim's mask."""
    if not layer.training:
        return x
    return x.copy_(ours.forward(x)) if layer.inplace else ours.forward(x)


class _Constant(KeyedRandomness):
    """Draws that are the same for an example alone and in a batch. Dropout keeps all, and no permutation is trivial."""

    def uniform(self, shape: Sequence[int]) -> Tensor:
        return torch.full(tuple(shape), 0.4)

    normal = uniform

    def keeps(self, shape: Sequence[int], p: float, value: float = 1.0) -> Tensor:
        return torch.full(tuple(shape), value)

    def replacement(self, function: Any) -> Callable[..., Any] | None:
        rolled = lambda n, **_: torch.arange(n).roll(1)
        return rolled if function is torch.randperm else super().replacement(function)


@contextlib.contextmanager
def _restored(module: nn.Module) -> Iterator[None]:
    """Restore a network's numbers, gradients, modes and attributes when the context ends."""
    layers = {id(vars(layer)) for layer in module.modules()}
    containers: dict[int, Any] = {}
    for layer in module.modules():
        _collect_containers(vars(layer), containers, DEPTH)
    contents = [(c, dict(c) if isinstance(c, dict) else list(c)) for c in containers.values()]
    parameters = [(p, p.grad, p.requires_grad) for p in module.parameters()]
    changing = [*(p for p, _, trained in parameters if trained), *module.buffers()]
    values = [(t, t.detach().clone()) for t in changing if t.layout == torch.strided]
    try:
        yield
    finally:
        for container, content in contents:
            # Features that a hook has stored would keep the network from being copied again.
            if _ids(container) != _ids(content) and (id(container) in layers or tensors_in(container)):
                container.clear()
                container.update(content) if isinstance(container, dict) else container.extend(content)
        for p, gradient, trained in parameters:
            p.requires_grad_(trained).grad = gradient
        for t, value in values:
            if not torch.equal(t, value):  # a buffer may be an expanded view, which cannot be written
                t.data.copy_(value)


def _collect_containers(value: Any, found: dict[int, Any], depth: int) -> None:
    """Find the dictionaries and lists that a layer holds, with the attributes of objects such as its hooks."""
    if depth == 0 or id(value) in found or isinstance(value, (nn.Module, Tensor, type, types.ModuleType)):
        return
    if type(value) in (dict, OrderedDict, defaultdict, list):
        found[id(value)] = value
        for part in value.values() if isinstance(value, dict) else value:
            _collect_containers(part, found, depth - 1)
    elif isinstance(value, types.MethodType):
        _collect_containers(value.__self__, found, depth)
    elif hasattr(value, "__dict__"):
        _collect_containers(vars(value), found, depth)


def _ids(container: Any) -> list[int]:
    return [id(part) for part in (container.values() if isinstance(container, dict) else container)]
