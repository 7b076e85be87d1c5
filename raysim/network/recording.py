"""Find the stages of a network by calling it, whether it is an ``nn.Sequential`` or has a forward of its own."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from raysim.core import streams
from raysim.network import torch_generator
from raysim.network.errors import failing_layer, first_line
from raysim.network.function import NetworkFunction, selected
from raysim.network.random_functions import StreamDropout
from raysim.network.running_statistics import Norm
from raysim.network.stage_table import OF_TOKENS, STAGES, Call
from raysim.network.stages import NONE, Dropout, Normalisation, Stage

READING = {"size", "dim", "numel", "__len__", "__get__"}
"""Functions that only read a tensor's shape or another property."""
BATCH_NORMS = (nn.BatchNorm1d, nn.BatchNorm2d, nn.SyncBatchNorm)


class NoStages(Exception):
    """A network does something that no stage does; the message says what, and in which layer."""


def find_stages(network: NetworkFunction, training: bool = True) -> list[Stage]:
    """Return the stages that compute the same as a network, one after the other.

    Args:
        network: the network, on a CPU.
        training: the mode to record.

    Raises:
        NoStages: the network does anything else, changes gradients, or does not use each parameter once.
    """
    x_n = _inputs(network)
    network.train(training)
    network.on_cpu.active = False
    initial = dict(zip(network.names, network.parameters.initial, strict=True))
    with (
        torch.enable_grad(),
        torch_generator.seeded(streams.key(0, "recording")),  # F.dropout draws from it
        network.parameters.at(initial, train=True),
    ):
        stages, alone = _recorded(network, x_n), _recorded(network, x_n[:1])
    sizes = lambda stage: (type(stage), [v for v in vars(stage).values() if not isinstance(v, np.ndarray)])
    if list(map(sizes, stages)) != list(map(sizes, alone)):
        raise NoStages("the network computes something else for a single example")
    return stages


def _recorded(network: NetworkFunction, x_n: Tensor) -> list[Stage]:
    try:
        return _Recorder(network).record(x_n)
    except NoStages:
        raise
    except Exception as error:  # also an error of the network itself, which other checks explain
        layer = failing_layer(network.module, lambda: _Recorder(network).record(x_n))
        what = str(error) if isinstance(error, NotImplementedError) else f"fails ({first_line(error)})"
        raise NoStages(
            f"{layer.replace(StreamDropout.__name__, 'Dropout') or 'the network'} {what}"
        ) from None


def _inputs(network: NetworkFunction) -> Tensor:
    """Return a few inputs, after checking what a recording would not show."""
    facts, x_n = network.facts, network.few
    if x_n is None or facts.inputs or facts.series:
        raise NoStages("the network takes its inputs by name, or as a series")
    if x_n.dtype not in (torch.float32, torch.int64):
        raise NoStages(f"the inputs are {x_n.dtype}")
    if any(itertools.chain(facts.draws, *facts.dropouts)):
        raise NoStages("the network drops numbers where the examples are not the first axis")
    if network.hooked:
        raise NoStages(f"the parameter '{network.hooked[0]}' has a hook on its gradient")
    for name, layer in network.module.named_modules():
        if layer._backward_hooks or layer._backward_pre_hooks:
            raise NoStages(f"layer '{name or type(layer).__name__}' has a hook on its gradient")
    return x_n


class _Recorder(TorchFunctionMode):
    """Records calls of torch's functions, each of which must take the result of the one before."""

    def __init__(self, network: NetworkFunction) -> None:
        super().__init__()
        self._network, self._stages = network, list[Stage]()
        self._names = {id(p): name for name, p in network.parameters.named.items()}
        self._unused, self._draws, self._uses = dict(network.columns), itertools.count(), Counter[int]()
        self._last, self._node = torch.empty(0), None

    def record(self, x_n: Tensor) -> list[Stage]:
        """Call the network, and return its stages."""
        self._last = x_n = x_n.clone()
        with self._own_layers(), self:
            out = self._network.module(x_n)
        if not self._is_last(selected(out, self._network.facts.output)):
            raise NoStages("the network does not return the result of its last layer")
        if self._unused:
            raise NoStages(f"the network does not use its parameter '{next(iter(self._unused))}'")
        return self._stages

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = getattr(func, "__name__", ""), kwargs or {}
        if name in READING:
            return func(*args, **kwargs)
        entry, shown = name.removesuffix("_"), name.strip("_")
        if entry not in STAGES or not args:
            raise NotImplementedError(f"calls {shown}")
        x, *rest = args
        self._take(x)
        shape, tokens = x.shape, not x.is_floating_point()
        out = func(*args, **kwargs)
        kind = torch.float32 if entry == "embedding" else x.dtype
        if not isinstance(out, Tensor) or out.dtype != kind or (tokens and entry not in OF_TOKENS):
            raise NotImplementedError(f"calls {shown} with other numbers than float32")
        if out.shape[:1] != shape[:1]:
            raise NotImplementedError(f"calls {shown} across examples")
        again = lambda other: func(other, *rest, **kwargs)
        call = Call(tuple(shape[1:]), tuple(out.shape[1:]), tokens, again, self._column, self._draw)
        try:
            stage = STAGES[entry](call, *rest, **kwargs)
        except (NotImplementedError, TypeError) as error:
            words = error if isinstance(error, NotImplementedError) else "with unusual arguments"
            raise NotImplementedError(f"calls {shown} {words}") from None
        self._stages += [stage] if stage else []
        self._last, self._node = out, out.grad_fn
        return out

    def _is_last(self, x: Any) -> bool:
        """Return whether this is the last result. A function with a gradient of its own would have another node."""
        return x is self._last and x.grad_fn is self._node

    def _take(self, x: Any) -> None:
        if not torch.is_grad_enabled():
            raise NotImplementedError("computes without gradients, or has a gradient of its own")
        if not self._is_last(x):
            raise NotImplementedError("takes something other than the result of the layer before")

    def _column(self, parameter: Any, shape: Sequence[int]) -> int:
        if parameter is None:
            return NONE
        name = self._names.get(id(parameter))
        if name not in self._network.columns or parameter.shape != tuple(shape):
            raise NotImplementedError("with weights that are frozen or computed")
        if name not in self._unused:
            raise NotImplementedError("with weights that were used before")
        return self._unused.pop(name).start

    def _draw(self) -> tuple[tuple[int | str, ...], ...]:
        """The purposes of a key in ``KeyedRandomness``."""
        return (("network", next(self._draws)),)

    # Dropout layers and batch normalisation are raysim's own, and are recorded as a whole.

    @contextlib.contextmanager
    def _own_layers(self) -> Iterator[None]:
        network = self._network
        norms = {name: network.module.get_submodule(name) for name in network.running.names}
        own: dict[nn.Module, Callable[..., Stage | None]] = dict.fromkeys(
            network.dropouts.values(), self._dropout
        )
        own |= {layer: functools.partial(self._batch_norm, name) for name, layer in norms.items()}
        before = [(layer, vars(layer).get("forward")) for layer in own]
        for layer, stage in own.items():
            layer.forward = functools.partial(self._own_layer, stage, layer)
        try:
            yield
        finally:
            for layer, forward in before:
                vars(layer).update(forward=forward) if forward else vars(layer).pop("forward")

    def _own_layer(self, stage_of: Callable[..., Stage | None], layer: nn.Module, x: Tensor) -> Tensor:
        self._take(x)
        if (stage := stage_of(layer)) is None:
            return x
        self._stages.append(stage)
        with torch._C.DisableTorchFunction():
            self._last = x.clone()  # a network may go on with the input, which is then not the last result
            self._node = self._last.grad_fn
        return self._last

    def _dropout(self, layer: StreamDropout) -> Stage | None:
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
            columns = self._column(layer.weight, (C,)), self._column(layer.bias, (C,))
        except NotImplementedError as error:
            raise NotImplementedError(f"normalises {error}") from None
        return Normalisation(C, C, layer.eps, *columns, running, layer.momentum or 0.0)
