"""Trace a forward pass into a graph of stages, for an ``nn.Sequential`` or a network with a custom ``forward``."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks.explain_layer_errors import error_summary_line, find_failing_layer
from raysim._clients.neural_network.functional_call import NetworkFunction, select_logits
from raysim._clients.neural_network.keyed_random_functions import StreamDropout
from raysim._clients.neural_network.tracing.layer_descriptions import (
    Dropout,
    Graph,
    Node,
    Normalisation,
    Stage,
    TokenShift,
)
from raysim._clients.neural_network.tracing.supported_functions import (
    JOINING,
    OF_TOKENS,
    OF_TWO,
    RESHAPING,
    STAGES,
    TracedCall,
)
from raysim._clients.neural_network.tracing.traced_weight_offsets import TracedWeights
from raysim._core import streams
from raysim._core.machine.torch_internals import DisableTorchFunction, Norm

READING = {"size", "dim", "numel", "__len__", "__get__", "_set_grad_enabled"}
"""Functions that only read a tensor's shape or another property, or take no tensor."""
BATCH_NORMS = (nn.BatchNorm1d, nn.BatchNorm2d, nn.SyncBatchNorm)


class NoStages(Exception):
    """A network does something that no stage does; the message says what, and in which layer."""


def trace_stage_graph(network: NetworkFunction, training: bool = True) -> Graph:
    """Return the stages that compute the same as a network.

    Args:
        network: the network, on a CPU.
        training: the mode to record.

    Raises:
        NoStages: the network does anything else, changes gradients, or does not use each trained parameter once.
    """
    x_n = _checked_trace_inputs(network)
    network.train(training)
    network.on_cpu.active = False
    initial = dict(zip(network.names, network.parameters.initial, strict=True))
    with (
        torch.enable_grad(),
        torch_generator.seeded(streams.key(0, "recording")),  # F.dropout draws from it
        network.parameters.at(initial, train=True),
    ):
        graph = _record_graph(network, x_n)
        alone = _record_graph(network, x_n[:1])
    if list(map(_node_signature, graph.nodes)) != list(map(_node_signature, alone.nodes)):
        raise NoStages("the network computes something else for a single example")
    return graph


def _node_signature(node: Node) -> list[Any]:
    fields = (v.tobytes() if isinstance(v, np.ndarray) else v for v in vars(node.stage).values())
    return [type(node.stage), node.inputs, *fields]


def _record_graph(network: NetworkFunction, x_n: Tensor) -> Graph:
    try:
        return _Recorder(network).record(x_n)
    except NoStages:
        raise
    except Exception as error:  # also an error of the network itself, which other checks explain
        layer = find_failing_layer(network.module, lambda: _Recorder(network).record(x_n))
        what = (
            str(error) if isinstance(error, NotImplementedError) else f"fails ({error_summary_line(error)})"
        )
        raise NoStages(
            f"{layer.replace(StreamDropout.__name__, 'Dropout') or 'the network'} {what}"
        ) from None


def _checked_trace_inputs(network: NetworkFunction) -> Tensor:
    """Return a few inputs, after checking what a recording would not show."""
    facts, x_n = network.facts, network.few
    if x_n is None or facts.inputs:
        raise NoStages("the network takes its inputs by name")
    if x_n.dtype not in (torch.float32, torch.int64):
        raise NoStages(f"the inputs are {x_n.dtype}")
    if any(itertools.chain(facts.draws, *facts.dropouts)):
        raise NoStages("the network drops numbers where the examples are not the first axis")
    if network.hooked:
        raise NoStages(f"the parameter '{network.hooked[0]}' has a hook on its gradient")
    for name, layer in network.module.named_modules():
        if layer._backward_hooks or layer._backward_pre_hooks:
            raise NoStages(f"layer '{name or type(layer).__name__}' has a hook on its gradient")
    return x_n.squeeze(1) if facts.series else x_n


class _TracedTensor(NamedTuple):
    """A tensor as a stage has left it. A function with a gradient of its own would give it another ``grad_fn``."""

    number: int
    tensor: Tensor
    grad_fn: Any
    version: int


class _Recorder(TorchFunctionMode):
    """Records calls of torch's functions, which must take results of earlier ones, parameters and constants."""

    def __init__(self, network: NetworkFunction) -> None:
        super().__init__()
        self._network = network
        self._weights = TracedWeights(network)
        self._nodes: list[Node] = []
        self._results: dict[int, _TracedTensor] = {}  # by the id of the tensor
        self._draws = itertools.count()
        self._uses = Counter[int]()

    def record(self, x_n: Tensor) -> Graph:
        """Call the network, and return its stages."""
        x_n = x_n.clone()
        self._add([], (0,), x_n)
        with self._patch_layers(), self:
            out = self._network.module(x_n)
        out = select_logits(out, self._network.facts.output)
        if not self._is_traced_tensor(out) or self._number(out) != len(self._nodes):
            raise NoStages("the network does not return the result of its last layer")
        if self._weights.unused:
            raise NoStages(f"the network does not use its parameter '{next(iter(self._weights.unused))}'")
        graph = Graph(self._nodes, self._weights.constants)
        if len(graph.result_use_counts()) < len(graph.nodes):
            raise NoStages("the network does not use the result of one of its layers")
        # The backend shifts the training set once, so all stages must see the shifted tokens.
        before = itertools.takewhile(
            lambda node: isinstance(node.stage, TokenShift), graph.split_into_chains()[0]
        )
        if sum(isinstance(stage, TokenShift) for stage in graph.stages) > len(list(before)) * (
            graph.result_use_counts()[0] == 1
        ):
            raise NoStages("the network adds numbers to only some of its tokens")
        return graph

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = getattr(func, "__name__", ""), kwargs or {}
        if name in READING:
            return func(*args, **kwargs)
        entry = name.strip("_")
        if entry not in STAGES or not args:
            raise NotImplementedError(f"calls {entry}")
        operands = list(args[0]) if entry in JOINING else [*args, *kwargs.values()][: 1 + (entry in OF_TWO)]
        results = list(filter(self._is_traced_tensor, operands))
        _require_gradients([*operands, *args, *kwargs.values()], cut=entry == "detach")
        if not results:
            if entry not in (*RESHAPING, "getitem") or name == f"{entry}_":
                raise NotImplementedError(f"calls {entry} on something other than the result of a layer")
            return self._weights.view(args[0], func(*args, **kwargs))
        if entry in OF_TWO:  # the other one is broadcast
            results.sort(key=lambda result: -result.numel())
        x = results[0]
        swapped = x is not operands[0]
        if swapped and (name == f"{entry}_" or kwargs):
            raise NotImplementedError(f"calls {entry} with unusual arguments")
        rest = args if entry in JOINING else args[:1] if swapped else args[1:]
        inputs = tuple(map(self._number, results))
        before = torch.empty_like(x, device="meta")
        returned = func(*args, **kwargs)
        for k, out in enumerate(_as_tuple(returned)):
            again = lambda other, k=k: _as_tuple(func(other, *rest, **kwargs))[k]
            call = self._call(entry, before, out, again, swapped)
            self._add(_stages_for_call(entry, call, *rest, **kwargs), inputs, out)
        return returned

    def _call(
        self, entry: str, x: Tensor, out: Any, again: Callable[[Tensor], Tensor], swapped: bool
    ) -> TracedCall:
        tokens = not x.is_floating_point()
        kind = torch.float32 if entry == "embedding" else x.dtype
        if not isinstance(out, Tensor) or out.dtype != kind or (tokens and entry not in OF_TOKENS):
            raise NotImplementedError(f"calls {entry} with other numbers than float32")
        if out.shape[:1] != x.shape[:1]:
            raise NotImplementedError(f"calls {entry} across examples")
        return TracedCall(
            len(x), tuple(x.shape[1:]), tuple(out.shape[1:]), tokens, again, self._weights.column,
            self._next_random_key_parts,
            self._is_traced_tensor, self._weights.constant, swapped,
        )  # fmt: skip

    def _add(self, stages: list[Stage], inputs: tuple[int, ...], out: Tensor) -> None:
        """Note stages that follow each other, and their result."""
        for stage in stages:
            self._nodes.append(Node(stage, inputs))
            inputs = (len(self._nodes),)
        self._results[id(out)] = _TracedTensor(inputs[0], out, out.grad_fn, out._version)

    def _is_traced_tensor(self, x: Any) -> bool:
        return id(x) in self._results

    def _number(self, x: Tensor) -> int:
        result = self._results.get(id(x))
        if result is not None and x._version != result.version:
            raise NotImplementedError("takes a tensor that was changed through a view of it")
        if result is None or x.grad_fn is not result.grad_fn:
            raise NotImplementedError("takes something other than the result of a layer")
        return result.number

    def _next_random_key_parts(self) -> tuple[tuple[int | str, ...], ...]:
        """The purposes of a key in ``KeyedRandomness``."""
        return (("network", next(self._draws)),)

    # Dropout layers and batch normalisation are raysim's own, and are recorded as a whole.

    @contextlib.contextmanager
    def _patch_layers(self) -> Iterator[None]:
        network = self._network
        norms = {name: network.module.get_submodule(name) for name in network.running.names}
        own: dict[nn.Module, Callable[..., Stage | None]] = dict.fromkeys(
            network.dropouts.values(), self._dropout_stage
        )
        own |= {layer: functools.partial(self._batch_norm, name) for name, layer in norms.items()}
        before = [(layer, vars(layer).get("forward")) for layer in own]
        for layer, stage in own.items():
            layer.forward = functools.partial(self._record_layer, stage, layer)
        try:
            yield
        finally:
            for layer, forward in before:
                vars(layer).update(forward=forward) if forward else vars(layer).pop("forward")

    def _record_layer(self, stage_of: Callable[..., Stage | None], layer: nn.Module, x: Tensor) -> Tensor:
        with DisableTorchFunction():
            number = self._number(x)
            _require_gradients([x, *layer.parameters()])
            if (stage := stage_of(layer)) is None:
                return x
            out = x + 0 * sum(p.sum() for p in layer.parameters())  # it needs a gradient if the layer's would
            self._add([stage], (number,), out)
        return out

    def _dropout_stage(self, layer: StreamDropout) -> Stage | None:
        if not layer.training or layer.p == 0:
            return None
        use = self._uses[layer.layer]
        self._uses[layer.layer] += 1
        return Dropout(layer.p, 0, ((layer.layer,), (use,)) if use else ((layer.layer,),))

    def _batch_norm(self, name: str, layer: Norm) -> Stage:
        network, C = self._network, layer.num_features
        if not layer.training or not isinstance(layer, BATCH_NORMS) or self._uses[id(layer)]:
            raise NotImplementedError("is not batch normalisation that trains and is used once")
        self._uses[id(layer)] += 1
        first = network.names.index(f"{name}.running_mean".lstrip("."))
        running = sum(network.sizes[len(network.columns) : first])
        try:
            columns = self._weights.column(layer.weight, (C,)), self._weights.column(layer.bias, (C,))
        except NotImplementedError as error:
            raise NotImplementedError(f"normalises {error}") from None
        return Normalisation(C, C, layer.eps, *columns, running, layer.momentum or 0.0)


def _as_tuple(returned: Any) -> tuple[Any, ...]:
    return returned if isinstance(returned, tuple) else (returned,)


def _require_gradients(arguments: list[Any], cut: bool = False) -> None:
    """Refuse a call that passes no gradient back, unless it is in a frozen part, which needs none."""
    if any(isinstance(value, Tensor) and value.requires_grad for value in arguments):
        if cut:
            raise NotImplementedError("calls detach")
        if not torch.is_grad_enabled():
            raise NotImplementedError("computes without gradients, or has a gradient of its own")


def _stages_for_call(entry: str, call: TracedCall, /, *args: Any, **kwargs: Any) -> list[Stage]:
    try:
        found = STAGES[entry](call, *args, **kwargs) or []
    except (NotImplementedError, TypeError) as error:
        words = error if isinstance(error, NotImplementedError) else "with unusual arguments"
        raise NotImplementedError(f"calls {entry} {words}") from None
    return found if isinstance(found, list) else [found]
