"""Counts the passes of a training function through its network, and through copies of it."""

from __future__ import annotations

import contextlib
import functools
import warnings
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.graph import register_multi_grad_hook
from torch.utils.hooks import unserializable_hook

from raysim._clients.neural_network.functional_call import output_items
from raysim._clients.work_counts import FORWARD

MARK = "_raysim_counts"
"""An attribute of the network, which copies keep. With a hook of its own it could not be pickled or scripted."""
HOOK = -1
"""The hook's place in torch's tables. A new one for each client would make ``torch.compile`` compile again."""
COPIES = 4
_OF_HOOKS = (
    ".*when there are global hooks on modules"  # a warning of compiled modules, which is not about this hook
)
_counting: list[PassCounter] = []


class PassCounter:
    """What has gone through a network.

    Args:
        batch: examples in a call whose arguments show no number.

    Attributes:
        steps: backward passes.
        backward: their examples.
        full: backward passes with as many examples as a batch.
        forward: examples in forward passes.
        copies: the last other networks with the model's class and layers that were called with gradients, newest first.
        counts_copies: whether their passes count too. Those of a ``deepcopy`` always do.
    """

    def __init__(self, batch: int) -> None:
        self.steps = self.backward = self.forward = 0
        self.full = 0
        self.copies: list[nn.Module] = []
        self.counts_copies = False
        self._model: nn.Module | None = None
        self._batch = batch
        self._gradients = [0, 0]

    @property
    def gradients(self) -> int:
        """Backward passes that reached the first or the last trainable parameter, however the layers were called."""
        return max(self._gradients)

    @property
    def passes_per_step(self) -> float:
        """All passes for each step, where a forward and a backward pass together count 1."""
        return 1 + FORWARD * (self.forward / self.backward - 1) if self.backward else 1.0

    @contextlib.contextmanager
    def count_calls(self, model: nn.Module) -> Iterator[None]:
        """Count the calls of a network inside the context."""
        vars(model)[MARK] = True
        self._model = model
        if not any(getattr(rule[1], "pattern", "") == _OF_HOOKS for rule in warnings.filters):
            warnings.filterwarnings("ignore", _OF_HOOKS)
        tables = vars(nn.modules.module)
        hooks, with_kwargs = tables["_global_forward_hooks"], tables["_global_forward_hooks_with_kwargs"]
        hooks[HOOK], with_kwargs[HOOK] = _forward_counting_hook, True
        _counting.append(self)
        trained = [p for p in model.parameters() if p.requires_grad]
        handles = [
            p.register_hook(unserializable_hook(functools.partial(self._count_gradient, end)))
            for end, p in enumerate(trained[:1] + trained[-1:])
        ]
        try:
            yield
        finally:
            for handle in handles:
                handle.remove()
            _counting.remove(self)
            if not _counting:
                del hooks[HOOK], with_kwargs[HOOK]

    def note(self, module: nn.Module) -> bool:
        """Remember a module that is like the model, and return whether its passes count."""
        model = self._model
        if module is model or type(module) is not type(model) or model is None:
            return MARK in vars(module)
        is_copy = dict(module.named_children()).keys() == dict(model.named_children()).keys()
        if is_copy and torch.is_grad_enabled():
            self.copies = [module, *(other for other in self.copies if other is not module)][:COPIES]
        return MARK in vars(module) or (is_copy and self.counts_copies)

    def count_forward(self, args: Any, kwargs: Any, out: Any) -> None:
        """Count a forward pass, and later the backward passes through its outputs."""
        examples = next((len(t) for t in _nested_tensors((args, kwargs)) if t.dim()), self._batch)
        self.forward += examples
        back = functools.partial(self._count_backward, examples)
        outputs = [t for t in _nested_tensors(out) if t.grad_fn is not None]
        if len(outputs) == 1:  # several times as fast
            outputs[0].register_hook(back)
        elif outputs:
            register_multi_grad_hook(outputs, back, mode="any")

    def _count_gradient(self, end: int, gradient: Any) -> None:
        self._gradients[end] += 1

    def _count_backward(self, examples: int, gradient: Any) -> None:
        self.steps += 1
        self.full += examples == self._batch
        self.backward += examples


def current_network_copies() -> list[nn.Module]:
    """Return ``PassCounter.current_network_copies`` of the training function that is running; none outside one."""
    return _counting[-1].copies if _counting else []


def enable_counting_of_copies() -> None:
    """Set ``PassCounter.counts_copies`` for the training function that is running."""
    if _counting:
        _counting[-1].counts_copies = True


def _forward_counting_hook(module: nn.Module, args: Any, kwargs: Any, out: Any) -> None:
    if not torch.compiler.is_compiling() and _counting[-1].note(module):
        _counting[-1].count_forward(args, kwargs, out)


def _nested_tensors(value: Any, depth: int = 4) -> Iterator[Tensor]:
    if isinstance(value, Tensor):
        yield value
    elif depth:
        for part in output_items(value).values():
            yield from _nested_tensors(part, depth - 1)
