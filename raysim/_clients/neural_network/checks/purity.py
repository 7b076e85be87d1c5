"""Check that a network computes a function of parameters, inputs and random key, and of nothing else.

Clients train in stacks, on any actor and in any order, and some batches are padded. So a network must keep nothing from
call to call, draw random numbers only from a client's key, and compute each example independently of the others.

``NetworkTrial`` runs a network on a few examples (about fifteen passes). ``find_facts`` determines how to call it,
``check`` raises an error for a network that depends on anything else, and names the layer. Such a network trains in
plain copies (``preparation/network_call_mode.py``). What a few examples do not show is left to ``_coordinator/audit``.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
import operator
import warnings
import zlib
from collections.abc import Callable, Iterator, Mapping, Sized
from contextlib import contextmanager, suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks.explain_layer_errors import (
    describe_first_layer,
    drop_first_examples,
    equal,
    explain_gradient_errors,
    find_differing_layer,
    nested_tensors,
    record_layer_calls,
)
from raysim._clients.neural_network.functional_call import NetworkFacts, NetworkFunction, perturbed_parameters
from raysim._clients.neural_network.keyed_random_functions import KeyedRandomness
from raysim._core import streams
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ResultWarning

FEW = 3
"""Examples in a trial batch."""
SAME_SIZE, OTHER_SIZE = 1e-5, 1e-2
"""Relative differences allowed between batches of the same size and of different sizes, which round differently."""
LAYOUT = 1e-3
"""Relative difference allowed between memory formats, which sum in a different order."""


class NetworkTrial:
    """Tries a network on a few examples.

    Args:
        network: the network, which may have computed before; it must not be used afterwards.
        x_n: inputs, [n, ...]; they stay unchanged.
    """

    def __init__(self, network: NetworkFunction, x_n: Tensor) -> None:
        self.network = network
        x_n = x_n[torch.arange(2 * FEW + 1) % len(x_n)]
        self.first, self.longer, self.other = x_n[:FEW], x_n[: FEW + 1], x_n[FEW : 2 * FEW]
        others = x_n[FEW + 1 :]
        self.last_changed = torch.cat([self.first, _pick_different_example(x_n[FEW], others)])
        self.first_changed = torch.cat([_pick_different_example(x_n[0], others), self.first[1:]])
        self.x_P = perturbed_parameters(network)
        self.state = network.unflatten_parameters(self.x_P)
        self.key, self.calls = streams.key(0, "purity"), 0

    def call(self, network: NetworkFunction, x_n: Tensor, training: bool, skip: int = 0) -> list[Tensor]:
        """Return the network's outputs, and refuse a network that draws from torch's generator.

        Args:
            network: the network.
            x_n: inputs.
            training: the mode.
            skip: first examples that do not count in statistics of the batch, like those after the first ``FEW``.
        """
        with self._forbid_global_rng(network, training):
            return self._outputs(network, x_n, training, skip)

    def _outputs(self, network: NetworkFunction, x_n: Tensor, training: bool, skip: int = 0) -> list[Tensor]:
        network.train(training)
        real_n = torch.tensor([skip <= i < FEW for i in range(len(x_n))]) if network.statistics else None
        out = network.outputs(dict(self.state), x_n.clone(), self.key if training else None, real_n)
        return [t.clone() for t in nested_tensors(out)]

    @contextmanager
    def _forbid_global_rng(self, network: NetworkFunction, training: bool) -> Iterator[None]:
        """Give torch's generator another state in every call, and refuse a network that draws from it."""
        self.calls += 1
        with torch_generator.seeded(streams.key(self.calls)):
            before = torch.get_rng_state()
            yield
            drew = not torch.equal(before, torch.get_rng_state())
        if drew:
            before = torch.get_rng_state()
            calls = record_layer_calls(network.module, self._call_without_vmap(network, self.first, training))
            name = describe_first_layer(
                [name for name, _, _, state in calls if not torch.equal(state, before)]
            )
            raise ConfigError(
                f"The model's {name} draws from torch's global generator in a way that raysim cannot replace."
            )

    # ---- how to call it ------------------------------------------------------------------------------------------

    @torch.no_grad()
    def find_facts(self) -> NetworkFacts:
        """Determine how to call the network: its random draws, whether it changes its inputs, and its memory format."""
        few, more = ({t: self._random_draw_shapes(n, t) for t in (True, False)} for n in (FEW, FEW + 1))
        axes = {t: _find_batch_axes(few[t][0], more[t][0]) for t in (True, False)}
        layers = [_find_batch_axes(*shapes) for shapes in zip(few[True][1], more[True][1], strict=True)]
        self._update_facts(
            dropouts=tuple(axes or (0,) for axes in layers),
            draws=axes[True],
            evaluation_draws=axes[False],
        )
        self._update_facts(writes_inputs=any(self._mutates_inputs(training) for training in (True, False)))
        if self.network.on_cpu.has_images:
            gains = self.network.on_cpu.gains_from_channels_last(
                lambda: self._outputs_with_cpu_layers(False, False)
            )
            self._update_facts(channels_last=gains and self._can_use_cpu_layers())
        if self.network.on_cpu.has_replacements:
            self._update_facts(replaced=True)
            self._update_facts(replaced=self._can_use_cpu_layers())
        return self.network.facts

    def _update_facts(self, **facts: Any) -> None:
        self.network.set_facts(dataclasses.replace(self.network.facts, **facts))

    def _random_draw_shapes(self, examples: int, training: bool) -> tuple[list, list[list]]:
        """Return the shapes of all draws of torch's random functions, and of the outputs of each dropout layer."""
        shapes: list[list] = [[] for _ in self.network.dropouts]
        hooks = [
            layer.register_forward_hook(_shape_recorder(into))
            for layer, into in zip(self.network.dropouts.values(), shapes, strict=True)
        ]
        try:
            with KeyedRandomness(self.key) as draws:
                self.call(self.network, self.longer[:examples], training)
        finally:
            for hook in hooks:
                hook.remove()
        return draws.shapes, shapes

    def _mutates_inputs(self, training: bool) -> bool:
        x_n = self.first.clone()
        self.network.train(training)
        self.network.outputs(dict(self.state), x_n, self.key if training else None)
        return not torch.equal(x_n, self.first)

    def _can_use_cpu_layers(self) -> bool:
        return not any(self._needs_plain_layers(training) for training in (False, True))

    def _needs_plain_layers(self, training: bool) -> bool:
        """Return whether the network fails or computes something else with ``CpuLayers``, as with ``x.view``."""
        changed = self._outputs_with_cpu_layers(True, training)
        if training and changed is not None:  # values may be random
            return False
        plain = self._outputs_with_cpu_layers(False, training)
        if plain is None or changed is None:
            return plain is not None
        return not equal(plain, changed, LAYOUT)

    def _outputs_with_cpu_layers(self, cpu_layers: bool, training: bool) -> list[Tensor] | None:
        """Return the outputs with or without ``CpuLayers``, after a backward pass in training; None if either fails."""
        network = self.network
        network.train(training)
        network.on_cpu.active = cpu_layers
        state = {name: part.detach().requires_grad_(training) for name, part in self.state.items()}
        try:
            with torch.set_grad_enabled(training):
                out = nested_tensors(network.outputs(dict(state), self.first.clone(), None))
                if training and any(t.requires_grad for t in out):
                    total = torch.stack([t.sum() for t in out if t.requires_grad]).sum()
                    torch.autograd.grad(total, list(state.values()), allow_unused=True)
            return [t.detach() for t in out]
        except Exception:  # other checks explain errors of the network itself
            return None
        finally:
            network.on_cpu.active = False

    # ---- what must hold ------------------------------------------------------------------------------------------

    def check(self, new: NetworkFunction) -> None:
        """Require that a network's result does not depend on its earlier calls.

        Args:
            new: the same network, which has not computed anything yet.

        Raises:
            ConfigError: the network depends on something else; the message names the layer and gives advice.
        """
        with torch.no_grad():
            for training in (True, False):
                self._check_calls_are_pure(new, training)
        self._reject_random_backward()
        if new.facts.evaluation_draws:
            warnings.warn(
                "The model uses randomness outside training too, as F.dropout(x) does without "
                "training=self.training: test losses include this randomness.",
                ResultWarning,
                stacklevel=3,
            )

    def _check_calls_are_pure(self, new: NetworkFunction, training: bool) -> None:
        before = _snapshot_module_state(new)
        first = self.call(new, self.first, training)
        other = self.call(new, self.other, training)
        longer = self.call(new, self.longer, training)
        self._require_tensors_unchanged(new, before)
        self._require_repeatable_output(new, self.first, first, training)
        called = _snapshot_module_state(new)
        self._require_repeatable_output(new, self.first, first, training)
        _require_same_attributes(called, _snapshot_module_state(new))
        # The network of this trial has computed other things before:
        if not equal(self.call(self.network, self.other, training), other):
            raise ConfigError(self._nondeterminism_message(new, training))
        if new.loss.of_network:  # it sees single examples, or batches without padding
            return
        last_changed = [t[:FEW] for t in self.call(new, self.last_changed, training) if t.dim()]
        lengthened = [t[:FEW] for t in longer if t.dim()]
        if not equal(lengthened, last_changed, SAME_SIZE) or not equal(first, lengthened, OTHER_SIZE):
            raise ConfigError(
                self._example_mixing_message(new, training, "one more example after them", self.longer)
            )
        if not training:
            return
        plain = self.call(new, self.first, True, skip=1) if new.statistics else first
        first_changed = self.call(new, self.first_changed, True, skip=1)
        if not equal(drop_first_examples(plain, 1), drop_first_examples(first_changed, 1), SAME_SIZE):
            raise ConfigError(
                self._example_mixing_message(
                    new, training, "another example before them", self.first_changed, skip=1
                )
            )

    def _require_repeatable_output(
        self, new: NetworkFunction, x_n: Tensor, expected: list[Tensor], training: bool
    ) -> None:
        if not equal(self.call(new, x_n, training), expected):
            raise ConfigError(self._nondeterminism_message(new, training))

    def _require_tensors_unchanged(self, new: NetworkFunction, before: ModuleState) -> None:
        written = before.changed_tensors(_snapshot_module_state(new))
        original = new.unflatten_parameters(perturbed_parameters(new))
        written += [name for name, part in self.state.items() if not torch.equal(part, original[name])]
        if written:
            raise ConfigError(f"The model changes '{written[0]}' in its forward pass.")

    def _reject_random_backward(self) -> None:
        """Refuse a backward pass that draws: it would recompute dropout with other units."""
        draws = self.network.facts.draws
        self._update_facts(draws=())
        gradients = []
        for _ in range(2):
            with self._forbid_global_rng(self.network, True), KeyedRandomness(self.key, draws) as drawn:
                gradients.append(self._gradient(drawn))
        if None in gradients or not equal(*gradients):
            raise ConfigError(
                "The model recomputes parts of its forward pass in the backward pass (gradient checkpointing), "
                "with random numbers."
            )

    def _gradient(self, drawn: KeyedRandomness) -> list[Tensor] | None:
        """Return the gradient of the summed outputs; None if the backward pass draws."""
        network = self.network
        network.train(True)
        layers = network.dropouts.values()
        for layer in layers:
            layer.key.fill_(self.calls)  # the backward pass would draw from another key in each call
        count = lambda: (len(drawn.shapes), [layer.use for layer in layers])
        with network.parameters.at(self.state, train=True) as state, explain_gradient_errors():
            out = [
                t
                for t in nested_tensors(network.outputs(state, self.first.clone(), self.key))
                if t.requires_grad
            ]
            if not out:
                return []
            before, total = count(), torch.stack([t.double().sum() for t in out]).sum()
            gradients = torch.autograd.grad(total, list(network.parameters.named.values()), allow_unused=True)
        return [g for g in gradients if g is not None] if count() == before else None

    # ---- messages ------------------------------------------------------------------------------------------------

    def _call_without_vmap(
        self, network: NetworkFunction, x_n: Tensor, training: bool, skip: int = 0
    ) -> Callable[[], Any]:
        """Return a call in which layers can be watched. For ``ModelLoss`` they would be inside of vmap otherwise."""
        if not network.loss.of_network:
            return lambda: self._outputs(network, x_n, training, skip)
        network.train(training)
        return lambda: network.raw_output(dict(self.state), x_n.clone(), self.key if training else None)

    def _differing_layer(
        self, new: NetworkFunction, training: bool, second: Tensor, tolerance: float = 0.0, skip: int = 0
    ) -> str:
        call = lambda x_n: self._call_without_vmap(new, x_n, training, skip)
        return find_differing_layer(new.module, call(self.first), call(second), tolerance, skip)

    def _nondeterminism_message(self, new: NetworkFunction, training: bool) -> str:
        name = self._differing_layer(new, training, self.first)
        return (
            f"The model's {name} is not deterministic: the same batch and parameters gave two different outputs"
            f"{' in training mode' if training else ''}."
        )

    def _example_mixing_message(
        self, new: NetworkFunction, training: bool, change: str, second: Tensor, skip: int = 0
    ) -> str:
        name = self._differing_layer(new, training, second, OTHER_SIZE, skip)
        advice = ""
        if any(getattr(layer, "batch_first", True) is False for layer in new.module.modules()):
            advice = (
                " Recurrent and attention layers need batch_first=True to have examples along the first axis."
            )
        return (
            f"The model's {name} mixes the examples of a batch: with {change}, the outputs of the same examples "
            f"changed{'' if training else ', also outside training'}.{advice}"
        )


def _shape_recorder(into: list[tuple[int, ...]]) -> Callable[[nn.Module, Any, Tensor], None]:
    return lambda _layer, _inputs, out: into.append(tuple(out.shape))


def _pick_different_example(x: Tensor, x_n: Tensor) -> Tensor:
    """Return one example, [1, ...], that differs from ``x`` if there is one."""
    differs = [i for i, other in enumerate(x_n) if not torch.equal(other, x)]
    return x_n[differs[0] : differs[0] + 1] if differs else x_n[:1]


def _find_batch_axes(few: list[tuple[int, ...]], more: list[tuple[int, ...]]) -> tuple[int, ...]:
    """Return the axis that grows with the number of examples in each shape; 0 if none does."""
    grown = [
        [i for i, (a, b) in enumerate(zip(s, t, strict=False)) if a != b]
        for s, t in zip(few, more, strict=False)
    ]
    return tuple(axes[0] if axes else 0 for axes in grown)


# ---- the state of a module ---------------------------------------------------------------------------------------


OF_TORCH = {"training", *vars(nn.Module())}
"""Attributes of every module: its parts, mode and hooks."""
PLAIN = (bool, int, float, str, list, dict, set, tuple, itertools.count)
DEPTH, ENTRIES = 4, 200
"""Limits for nested attributes and for entries of a container."""


@dataclasses.dataclass(frozen=True)
class ModuleState:
    """A network's state other than its trainable parameters, for comparison with a later one.

    Args:
        tensors: copies of buffers and checksums of frozen parameters, by name.
        attributes: summaries of all other attributes of its layers, by name.
    """

    tensors: dict[str, Tensor | int]
    attributes: dict[str, Any]

    def changed_tensors(self, after: ModuleState) -> list[str]:
        """Return names of buffers and parameters that changed or are new."""
        return [
            name
            for name in [*self.tensors, *(n for n in after.tensors if n not in self.tensors)]
            if not _same_tensor(self.tensors.get(name), after.tensors.get(name))
        ]


def _snapshot_module_state(network: NetworkFunction) -> ModuleState:
    module, row = network.module, set(network.names)
    parameters = {n: _checksum(p) for n, p in module.named_parameters() if n not in row}
    buffers = {n: b.detach().clone() for n, b in module.named_buffers() if n not in row}
    attributes = {
        f"{layer_name}.{name}".lstrip("."): _comparable_summary(value, DEPTH)
        for layer_name, layer in module.named_modules()
        for name, value in _layer_attributes(layer).items()
    }
    return ModuleState(parameters | buffers, attributes)


def _require_same_attributes(before: ModuleState, after: ModuleState) -> None:
    names = [*before.attributes, *(n for n in after.attributes if n not in before.attributes)]
    for name in names:
        was, now = before.attributes.get(name), after.attributes.get(name)
        if was != now:
            raise ConfigError(
                f"The model's attribute '{name}' changes from call to call (from {str(was)[:40]} to {str(now)[:40]}). "
                "Each local training begins with its first value."
            )


def _layer_attributes(layer: nn.Module) -> dict[str, Any]:
    """Return a layer's own attributes, and plain ones of its classes outside torch."""
    classes = [
        c
        for c in reversed(type(layer).__mro__)
        if c.__module__.partition(".")[0] not in ("torch", "builtins")
    ]
    shared = {name: value for c in classes for name, value in vars(c).items() if isinstance(value, PLAIN)}
    own = {name: value for name, value in vars(layer).items() if name not in OF_TORCH}
    return {name: value for name, value in {**shared, **own}.items() if not name.startswith("__")}


def _checksum(p: Tensor) -> int:
    """Return a checksum; copies of a large frozen network might not fit into memory."""
    return zlib.crc32(p.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data)


def _same_tensor(a: Tensor | int | None, b: Tensor | int | None) -> bool:
    if not isinstance(a, Tensor) or not isinstance(b, Tensor):
        return a is b or bool(a == b)
    return a.shape == b.shape and torch.equal(a.nan_to_num(), b.nan_to_num())


def _comparable_summary(value: Any, depth: int) -> Any:
    """Summarise a value: numbers and strings by value, containers by entry, larger tensors by type only.

    A stored tensor does no harm unless a later call uses it, and then the outputs differ.
    """
    if value is None or isinstance(value, (bool, int, float, complex, str, bytes)):
        return repr(value)
    if isinstance(value, Iterator):  # such as itertools.count, which shows its next number
        return repr(value) if isinstance(value, itertools.count) else operator.length_hint(value)
    if (
        isinstance(value, (Tensor, np.ndarray, np.generic)) and math.prod(value.shape) == 1
    ):  # perhaps a counter
        with suppress(RuntimeError):  # it was stored inside of vmap
            return repr(value.item())
    if isinstance(value, (Tensor, nn.Module)) or depth == 0:
        return type(value).__name__
    if isinstance(value, Mapping):
        entries = list(value.items())[:ENTRIES]
        return {repr(k)[:80]: _comparable_summary(v, depth - 1) for k, v in entries} | {"": len(value)}
    if isinstance(value, (list, tuple)):
        return [len(value), *(_comparable_summary(v, depth - 1) for v in list(value)[:ENTRIES])]
    if isinstance(value, (set, frozenset)):
        return [len(value), *sorted(repr(v)[:80] for v in value)[:ENTRIES]]
    held = getattr(value, "__dict__", None)
    length = len(value) if isinstance(value, Sized) and not isinstance(value, type) else None
    inside = _comparable_summary(held, depth - 1) if isinstance(held, dict) and not callable(value) else None
    return [type(value).__name__, length, inside]
