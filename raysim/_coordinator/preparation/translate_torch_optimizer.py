"""Finds the optimisers of raysim's that take the steps of an unchanged torch SGD, Adam, AdamW or Adagrad."""

from __future__ import annotations

import glob
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
from torch import nn, optim

from raysim._clients.hardware.global_random_generators import seed_generators_inside
from raysim._clients.neural_network.copy_network import deep_copy
from raysim._clients.user_training.listed_rates import Equivalent, ListedRates, TorchSettings, has_hooks
from raysim._core.layer_settings import Layers
from raysim._core.local_training_settings import Local
from raysim._core.machine import torch_internals
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import Schedule
from raysim._core.user_training_components import OwnOptimizer
from raysim.optimizers import SGD, Adagrad, Adam, AdamW

KNOWN = (optim.SGD, optim.Adam, optim.AdamW, optim.Adagrad)
_NO_EFFECT = {"foreach", "fused", "capturable"}
_PROBES = (0.25, 0.125)
"""Learning rates that stand for a schedule of raysim's, to see that all groups get it."""


def may_translate(local: Local) -> bool:
    """Return whether the settings alone leave open that a torch optimiser has an equivalent."""
    code = local.optimizer
    if local.train is not None or not isinstance(code, OwnOptimizer) or code.takes_client:
        return False
    return code.is_function or type(code).thing in KNOWN


def translate(local: Local, network: Callable[[], nn.Module], steps: int) -> Equivalent | None:
    """Return the equivalent of a torch optimiser and its scheduler; None if there is none.

    Args:
        local: local training.
        network: returns the network, which stays unchanged.
        steps: local steps of some client, for which the scheduler is tried.
    """
    if not may_translate(local) or torch_internals.hooks_before_steps or torch_internals.hooks_after_steps:
        return None
    try:
        # A function must give the same at other weights and with other random numbers.
        first, second = (_try_translation(local, network, probe) for probe in range(2))
        if first is None or second is None or first.local != second.local:
            return None
        if first.rates:
            with seed_generators_inside("scheduler", starts_cuda=False):
                rounds = (first.rates.of_client(round, steps, round * steps) for round in range(2))
                if not any(any(rates.values()) for listed in rounds for rates in listed):
                    return None  # the backend "own" warns that nothing moves
    except Exception:  # the user's code may raise anything, and does so again where torch trains
        return None
    return first


def _try_translation(local: Local, network: Callable[[], nn.Module], probe: int) -> Equivalent | None:
    code = local.optimizer
    assert isinstance(code, OwnOptimizer)
    has_schedule = isinstance(code.lr, Schedule)
    lr = _PROBES[probe] if isinstance(code.lr, Schedule) else code.lr
    with seed_generators_inside("optimizer", probe, starts_cuda=False):
        model = deep_copy(network(), share_frozen=True) if code.is_function else nn.Linear(1, 1)
        trained = {p: name for name, p in model.named_parameters() if p.requires_grad}
        for p in trained:
            p.data.add_(0.1 * probe)
        before = _outline(model)
        made = code.of_model()(model, None, lr)
    if type(made) not in KNOWN or has_hooks(made) or _outline(model) != before:
        return None
    held = [p for group in made.param_groups for p in group["params"]]
    is_new = all(not any(map(torch.any, state.values())) for state in made.state.values())
    if len(set(held)) < len(held) or not set(held) <= set(model.parameters()):
        return None
    if not (is_new or made.defaults.get("initial_accumulator_value")):
        return None
    groups = [
        {name: value for name, value in group.items() if name != "params"} for group in made.param_groups
    ]
    if has_schedule and any(group["lr"] != lr for group in groups):
        return None
    settings = TorchSettings(type(made), made.defaults, groups)
    entries = []
    for group, own in zip(made.param_groups, optimizers_of(settings, code.lr), strict=True):
        if names := tuple(glob.escape(trained.pop(p)) for p in group["params"] if p in trained):
            entries.append(Layers(names, optimizer=own))
    main = entries[0].optimizer
    layers = [entry for entry in entries if entry.optimizer != main]
    if trained:  # the optimiser does not hold them
        layers.append(Layers(tuple(map(glob.escape, trained.values())), lr_factor=0.0))
    equal = replace(local, optimizer=main, scheduler=None, layers=tuple(layers))
    return Equivalent(equal, settings, local.scheduler and ListedRates(local, settings))


def optimizers_of(settings: TorchSettings, rate: float | Schedule = math.nan) -> list[Optimizer]:
    """Return raysim's optimiser for each group, with ``rate`` as its learning rate if that is a schedule.

    Raises:
        ValueError: it lacks one of the settings.
    """
    found: list[Optimizer] = []
    for group in settings.groups:
        left = {name: group[name] for name in settings.defaults.keys() - _NO_EFFECT}
        take = left.pop
        lr = take("lr")
        lr = rate if isinstance(rate, Schedule) else lr
        if settings.kind is optim.SGD:
            found.append(SGD(lr, take("momentum"), take("nesterov"), take("weight_decay")))
        elif settings.kind is optim.Adagrad:
            take("initial_accumulator_value")  # torch reads only the default
            found.append(Adagrad(lr, take("eps"), settings.defaults["initial_accumulator_value"]))
        else:
            kind = AdamW if take("decoupled_weight_decay") else Adam
            beta1, beta2 = take("betas")
            found.append(kind(lr, beta1, beta2, take("eps"), take("weight_decay")))
        if any(left.values()) or any(map(torch.is_tensor, group.values())):
            raise ValueError(f"No optimiser of raysim's has the settings {group}.")
    return found


def _outline(model: nn.Module) -> list[Any]:
    """Return what shows that a function has changed a network: its attributes, hooks, flags and weights."""
    values = [value for layer in model.modules() for value in vars(layer).values()]
    found: list[Any] = [[*map(id, v.values())] if isinstance(v, dict) else id(v) for v in values]
    for p in (*model.parameters(), *model.buffers()):
        hooks = bool(p._backward_hooks or p._post_accumulate_grad_hooks)
        found.append((p.requires_grad, hooks, p._version, repr(float(p.detach().sum()))))
    return found
