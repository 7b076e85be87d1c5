"""Call a user's network in plain PyTorch, as the reference for raysim's backends (see ``_coordinator/audit``).

Only random numbers are raysim's, so that both drop the same units.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import types
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks.explain_layer_errors import (
    equal,
    nested_tensors,
    record_layer_calls,
)
from raysim._clients.neural_network.copy_network import mode_switch_uses_weights
from raysim._clients.neural_network.functional_call import (
    EVALUATION,
    HALF,
    NetworkFunction,
    get_parameter_or_buffer,
    select_logits,
)
from raysim._clients.neural_network.keyed_random_functions import KeyedRandomness, StreamDropout
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments
from raysim._clients.neural_network.train_eval_modes import enter_train_mode
from raysim._core import streams

DEPTH = 4
"""Levels of containers and objects in a layer that are restored."""


class StepBatch(NamedTuple):
    """One client's batch, without padding.

    Args:
        x_B: inputs, [B, ...].
        y_B: labels or targets, [B, ...].
        key: for the network's random numbers; None if it draws none.
    """

    x_B: Tensor
    y_B: Tensor
    key: Tensor | None


class PyTorchReference:
    """Computes losses and gradients with an ordinary module.

    Args:
        module: the user's network, or a plain copy.
        network: raysim's copy of it, which says how to call it.
    """

    def __init__(self, module: nn.Module, network: NetworkFunction) -> None:
        self.module, self.network = module, network

    def loss(self, step: StepBatch) -> Tensor:
        """Return the mean loss of a batch, with the module's present values and mode."""
        (x_B, y_B, key), loss = step, self.network.loss
        if loss.of_network and (loss.of_batch or self.network.facts.plain):
            return self._outputs_with_rng_key(x_B, key)
        if loss.of_network:  # which is defined on single examples
            keys = [None if key is None else streams.key(key, "example", b) for b in range(len(x_B))]
            return self.network.mean(
                torch.stack(list(map(self._outputs_with_rng_key, x_B.split(1), keys))), x_B, y_B
            )
        if loss.of_batch:
            return loss.whole_batch(self._outputs_with_rng_key(x_B, key), y_B.clone()).mean()
        return self.network.mean(
            loss.per_example(self._outputs_with_rng_key(x_B, key), y_B.clone()), x_B, y_B
        )

    def eval_outputs(self, x_n: Tensor) -> Tensor:
        """Return what ``NetworkFunction.eval_outputs`` does, with the module's present values and mode."""
        axes = self.network.facts.evaluation_draws

        def outputs(x_B: Tensor) -> Tensor:
            key = streams.key(EVALUATION, device=x_B.device)
            with KeyedRandomness(key, axes) if axes else contextlib.nullcontext():
                return self._outputs(x_B)

        return torch.stack(list(map(outputs, x_n.split(1)))) if self.network.loss.of_network else outputs(x_n)

    def gradient(self, x_P: Tensor, step: StepBatch) -> Tensor:
        """Return the gradient of a batch's loss by the trained parameters, as one vector."""
        return self._gradient(x_P, lambda: self.loss(step))

    def model_loss_gradient(self, x_P: Tensor, batches: Sequence[Tensor]) -> Tensor:
        """Return the gradient of the mean loss that the network itself returns on batches, without randomness."""

        def loss() -> Tensor:
            with _Constant(streams.key(0)):
                return torch.stack([self._outputs(x_B) for x_B in batches]).mean()

        return self._gradient(x_P, loss)

    def differing_layer(self, other: PyTorchReference, x_P: Tensor, step: StepBatch) -> str:
        """Return the first layer whose outputs differ in another copy; "" if none does."""
        calls = []
        for each in (self, other):
            with each._at(x_P):
                calls.append(
                    record_layer_calls(
                        each.module, functools.partial(each._outputs_with_rng_key, step.x_B, step.key)
                    )
                )
        pairs = zip(*calls, strict=False)
        return next((a[0] for a, b in pairs if a[0] != b[0] or not equal(a[2], b[2], 1e-4)), "")

    def _gradient(self, x_P: Tensor, loss: Callable[[], Tensor]) -> Tensor:
        with self._at(x_P):
            loss().backward()
            trained = [get_parameter_or_buffer(self.module, name) for name in self.network.columns]
            gradients = [torch.zeros_like(p) if p.grad is None else p.grad.to_dense() for p in trained]
            return torch.cat([gradient.reshape(-1) for gradient in gradients])

    def _outputs_with_rng_key(self, x_B: Tensor, key: Tensor | None) -> Tensor:
        """Return outputs with the random numbers that raysim draws from a key. The key is None if it draws none."""
        if key is None:
            return self._outputs(x_B)
        for name, ours in self.network.dropouts.items():
            layer = self.module.get_submodule(name)
            layer.forward = functools.partial(_apply_dropout, layer, ours.copy_with_key(key))
        draws = self.network.facts.draws
        with KeyedRandomness(key, draws) if draws else contextlib.nullcontext():
            return self._outputs(x_B)

    def _outputs(self, x_B: Tensor) -> Tensor:
        args, named = network_call_arguments(self.network.inputs(x_B.clone()))
        return select_logits(self.module(*args, **named), self.network.facts.output).float()

    @contextlib.contextmanager
    def _at(self, x_P: Tensor) -> Iterator[None]:
        """Give the network these numbers and set it to train; put it back as it was afterwards."""
        network = self.network
        with (
            torch_generator.seeded(streams.key(0, "plain steps")),
            _restore_module(
                self.module, frozen=bool(network.facts.plain) or mode_switch_uses_weights(self.module)
            ),
            torch.enable_grad(),
        ):
            enter_train_mode(self.module)
            for name, value in network.unflatten_parameters(x_P).items():
                if name not in network.averaged:
                    get_parameter_or_buffer(self.module, name).data.copy_(value)
            self.module.zero_grad()
            yield


def uses_half_precision(loss: Tensor) -> bool:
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


def _apply_dropout(layer: nn.Module, ours: StreamDropout, x: Tensor) -> Tensor:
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
def _restore_module(module: nn.Module, frozen: bool) -> Iterator[None]:
    """Restore a network's numbers, gradients, modes and attributes afterwards; with ``frozen`` those parameters too."""
    layers = {id(vars(layer)) for layer in module.modules()}
    containers: dict[int, Any] = {}
    for layer in module.modules():
        _collect_containers(vars(layer), containers, DEPTH)
    contents = [(c, dict(c) if isinstance(c, dict) else list(c)) for c in containers.values()]
    parameters = [(p, p.grad, p.requires_grad) for p in module.parameters()]
    changing = [*(p for p, _, trained in parameters if trained or frozen), *module.buffers()]
    values = [(t, t.detach().clone()) for t in changing if t.layout == torch.strided]
    _copy_iterators(module)
    try:
        yield
    finally:
        for container, content in contents:
            # Features that a hook has stored would keep the network from being copied again.
            if _item_ids(container) != _item_ids(content) and (
                id(container) in layers or nested_tensors(container)
            ):
                container.clear()
                container.update(content) if isinstance(container, dict) else container.extend(content)
        for p, gradient, trained in parameters:
            p.requires_grad_(trained).grad = gradient
        for t, value in values:
            if t.shape != value.shape:
                t.data = value
            elif not torch.equal(t, value):  # a buffer may be an expanded view, which cannot be written
                t.data.copy_(value)


def _copy_iterators(module: nn.Module) -> None:
    """Put copies in the place of iterators such as ``itertools.count``, which cannot be set back."""
    for layer in module.modules():
        for name, value in list(vars(layer).items()):
            if isinstance(value, Iterator):
                with contextlib.suppress(TypeError):  # a generator has no copy
                    vars(layer)[name] = copy.copy(value)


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


def _item_ids(container: Any) -> list[int]:
    return [id(part) for part in (container.values() if isinstance(container, dict) else container)]
