"""A torch scheduler as a list of learning rates, and the local training of raysim's that equals a torch optimiser's."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NamedTuple

import numpy as np
import torch

from raysim._clients.neural_network.buffers_and_frozen_weights import NeedsPlainCopies
from raysim._clients.user_training.kept_optimizer import take_step
from raysim._clients.user_training.scheduler_length import is_short
from raysim._core.local_training_settings import Local

NOT_A_LIST = "Local.scheduler does more than follow a list of learning rates."
DIFFERS = "Local.optimizer or Local.scheduler does not take the steps that its settings gave before round 1."


class TorchSettings(NamedTuple):
    """A torch optimiser without its parameters: its class, its defaults and the settings of each group."""

    kind: type[Any]
    defaults: dict[str, Any]
    groups: list[dict[str, Any]]

    def stand_in(self) -> Any:
        """Return such an optimiser with one small parameter in each group."""
        groups = [group | {"params": [torch.zeros(4, requires_grad=True)]} for group in self.groups]
        fields = {name: value for name, value in self.defaults.items() if name != "decoupled_weight_decay"}
        return self.kind(groups, **fields)


def has_hooks(optimizer: Any) -> bool:
    """Return whether other code runs with an optimiser's step."""
    step = vars(optimizer).get("step")
    is_replaced = step is not None and not hasattr(step, "_wrapped_by_lr_sched")
    return bool(is_replaced or optimizer._optimizer_step_pre_hooks or optimizer._optimizer_step_post_hooks)


class _Course:
    """One scheduler, which takes steps as far as its rates are asked for.

    It finds neither parameters nor state in its optimiser, and of the client only ``steps``. So one that needs more
    fails.
    """

    def __init__(self, local: Local, settings: TorchSettings, steps: int) -> None:
        assert local.scheduler is not None
        self._settings, self._optimizer = settings, settings.stand_in()
        self._optimizer.state = None
        for group in self._optimizer.param_groups:
            group["params"] = None
        self.scheduler = local.scheduler.bound()(self._optimizer, client=SimpleNamespace(steps=steps))
        self.is_placed = getattr(self.scheduler, "last_epoch", 0) > 0
        self._rates = [self._read()]

    def _read(self) -> dict[float, float]:
        """Return the present rate for each initial one."""
        rates: dict[float, float] = {}
        for was, now in zip(self._settings.groups, self._optimizer.param_groups, strict=True):
            is_changed = any(now[name] != value for name, value in was.items() if name != "lr")
            if (
                is_changed
                or rates.setdefault(was["lr"], now["lr"]) != now["lr"]
                or has_hooks(self._optimizer)
            ):
                raise NeedsPlainCopies.because(NOT_A_LIST, None)
        return rates

    def between(self, first: int, end: int) -> list[dict[float, float]]:
        """Return the rates of some steps. As in a loop, the scheduler also steps after the last."""
        self.after(end)
        return self._rates[first:end]

    def after(self, end: int) -> dict[float, float]:
        """Return the rates after so many steps."""
        if len(self._rates) <= end:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # that it steps before the optimiser
                while len(self._rates) <= end:
                    try:
                        take_step(self.scheduler)
                    except (AttributeError, TypeError):
                        raise NeedsPlainCopies.because(NOT_A_LIST, None) from None
                    self._rates.append(self._read())
        return self._rates[end]


@dataclass(frozen=True)
class ListedRates:
    """The rates that ``Local.scheduler`` gives, at the places to which ``OptimizerKeeper`` would bring it."""

    local: Local
    settings: TorchSettings
    _courses: dict[int, _Course] = field(default_factory=dict, compare=False, repr=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return ListedRates, (self.local, self.settings)

    def of_client(self, round: int, steps: int, done: int) -> list[dict[float, float]]:
        """Return for each step the rate of the groups with each initial rate. ``done`` counts kept steps."""
        local = self.local
        assert local.scheduler is not None
        takes_client = local.scheduler.takes_client
        key = steps * takes_client
        course = self._courses.get(key) or self._courses.setdefault(key, _Course(local, self.settings, steps))
        each = steps if local.keep_state else local.steps or steps
        first = done if local.keep_state else round * each * local.may_continue_scheduler
        if first and local.may_continue_scheduler:
            rates = course.after(each).values()
            if course.is_placed or is_short(course.scheduler, max(each, steps), takes_client, rates):
                first = 0
        return course.between(first, first + steps)

    def of_clients(
        self, initial: Sequence[float], round_C: np.ndarray, steps_C: np.ndarray, done_C: np.ndarray
    ) -> np.ndarray:
        """Return the rates of the groups with these initial ones, [C, K, G]; zero for steps that are not taken."""
        lr_CKG = np.zeros((len(steps_C), int(steps_C.max(initial=0)), len(initial)))
        for round, steps, done in set(zip(round_C.tolist(), steps_C.tolist(), done_C.tolist(), strict=True)):
            if steps:
                alike_C = (round_C == round) & (steps_C == steps) & (done_C == done)
                lr_CKG[alike_C, :steps] = [
                    [r[lr] for lr in initial] for r in self.of_client(round, steps, done)
                ]
        return lr_CKG


@dataclass(frozen=True)
class Equivalent:
    """Local training with raysim's optimisers that takes the steps of a torch optimiser.

    Args:
        local: that training, at the rates with which the optimiser is created.
        settings: the torch optimiser.
        rates: its scheduler's; None without one.
    """

    local: Local
    settings: TorchSettings
    rates: ListedRates | None

    @property
    def has_one_rate(self) -> bool:
        """True if all layers have the same learning rate."""
        lr = self.local.optimizer.lr
        return all(each.optimizer and each.optimizer.lr == lr for each in self.local.layers)

    @property
    def counts_steps(self) -> bool:
        """True if each client's place in the list of rates depends on the steps that it has taken."""
        return self.rates is not None and bool(self.local.keep_state)

    @property
    def needs_all_gradients(self) -> bool:
        """True if torch treats a parameter without a gradient otherwise: it counts steps and decays by parameter."""
        return any("betas" in group or group["weight_decay"] for group in self.settings.groups)
