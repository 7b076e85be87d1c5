"""Hooks on the gradients of parameters, such as those that keep pruned weights at zero.

torch leaves them out when it copies or pickles a parameter.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.checks.explain_layer_errors import ON_TWO_DEVICES


class ParameterHooks(NamedTuple):
    """The hooks of a parameter.

    Args:
        before: those of ``register_hook``, which take the gradient and may return another.
        after: those of ``register_post_accumulate_grad_hook``, which take the parameter.
    """

    before: list[Callable[..., Any]]
    after: list[Callable[..., Any]]


def parameter_hooks(p: Tensor) -> ParameterHooks:
    """Return the hooks of a parameter."""
    return ParameterHooks(
        *(list((held or {}).values()) for held in (p._backward_hooks, p._post_accumulate_grad_hooks))
    )


def names_with_hooks(module: nn.Module) -> list[str]:
    """Return the names of the trainable parameters that have hooks."""
    return [name for name, p in module.named_parameters() if p.requires_grad and any(parameter_hooks(p))]


def register_gradient_hooks(p: Tensor, hooks: ParameterHooks) -> None:
    """Give a copy of a parameter its hooks, even if it has been frozen since it got them."""
    trained = p.requires_grad
    p.requires_grad_(True)
    for hook in hooks.before:
        wrapped = isinstance(hook, functools.partial) and hook.func is _call_hook_on_any_device
        p.register_hook(hook if wrapped else functools.partial(_call_hook_on_any_device, hook))
    for hook in hooks.after:
        p.register_post_accumulate_grad_hook(hook)
    p.requires_grad_(trained)


def _call_hook_on_any_device(hook: Callable[[Tensor], Tensor | None], gradient: Tensor) -> Tensor | None:
    """Call a hook whose own tensors, such as a mask, did not move to the device with the network."""
    try:
        return hook(gradient)
    except RuntimeError as error:
        if not (ON_TWO_DEVICES.search(str(error)) and torch.cuda.is_available()):
            raise
    there = gradient.cpu() if gradient.is_cuda else gradient.cuda()
    changed = hook(there)
    return (there if changed is None else changed).to(gradient.device)


def run_post_accumulate_hooks(p: Tensor, gradient: Tensor | None) -> Tensor | None:
    """Return a gradient as ``backward`` would leave it in ``p.grad``; ``autograd.grad`` calls only the other hooks."""
    if gradient is None or not p._post_accumulate_grad_hooks:
        return gradient
    p.grad = gradient.clone()
    try:
        with torch.no_grad():
            for hook in parameter_hooks(p).after:
                hook(p)
        return p.grad
    finally:
        p.grad = None


def pickle_parameter_with_hooks(p: nn.Parameter) -> Any:
    """Tell ``pickle`` how to rebuild a parameter with its hooks."""
    plain, hooks = p.__reduce_ex__(2), parameter_hooks(p)
    # As the state, hooks are pickled after the parameter, so they may refer to its network.
    return (*plain, hooks, None, None, register_gradient_hooks) if any(hooks) else plain
