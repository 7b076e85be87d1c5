"""A rule's term and pull, on the parameters of a module."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from raysim.core.plugin import ConfigError
from raysim.engine.own.modules import Modules
from raysim.engine.terms import Pull, Term


class Additions:
    """What a rule adds to one client's steps.

    Args:
        modules: converts between the module and its row.
        tensors: the module's tensors, in the order of the row.
        term: added to the loss; None for nothing.
        pull: a move after each step; None for none.
    """

    def __init__(self, modules: Modules, tensors: list[Tensor], term: Term | None, pull: Pull | None) -> None:
        self._modules, self._tensors, self.term, self.pull = modules, tensors, term, pull
        self._trained = tensors[: len(modules.network.columns)]

    def _row(self) -> Tensor:
        x_1P = torch.empty(1, self._modules.network.P, device=self._modules.network.device)
        self._modules.read(self._tensors, x_1P[0])
        return x_1P

    @torch.no_grad()
    def add_gradient(
        self, chosen: Callable[[Tensor], bool] = lambda p: True, scale: Tensor | None = None
    ) -> Tensor | float:
        """Add the term's gradient, times ``scale``, to that of the chosen parameters; return the term's value."""
        if self.term is None:
            return 0.0
        network = self._modules.network
        x_1P = self._row()[:, : network.P - network.statistics]
        grad_1P = torch.zeros_like(x_1P)
        self.term.add_gradient(x_1P, grad_1P)
        if scale is not None:
            grad_1P.mul_(scale.to(grad_1P))
        for p, part in zip(self._trained, network.columns.values(), strict=True):
            if p.requires_grad and chosen(p):
                more = grad_1P[0, part].view(p.shape).to(p)
                p.grad = more if p.grad is None else p.grad.add_(more)
        return self.term.whole_value(x_1P)[0]

    @torch.no_grad()
    def move(self, chosen: Callable[[Tensor], bool] = lambda p: True) -> None:
        """Apply the pull to the chosen parameters."""
        if self.pull is None:
            return
        x_1P = self._row()
        self.pull.apply(x_1P)
        for tensor, part in zip(self._tensors, self._modules.network.named(x_1P[0]).values(), strict=True):
            if chosen(tensor):
                tensor.copy_(part)

    @contextlib.contextmanager
    def in_all_steps(self) -> Iterator[None]:
        """Apply both in the steps of every torch optimiser that trains these parameters inside the context.

        Raises:
            ConfigError: there is something to apply, and no such step was taken.
        """
        if self.term is None and self.pull is None:
            yield
            return
        hooks = _Hooks(self, self._trained)
        with register_optimizer_step_pre_hook(hooks.before), register_optimizer_step_post_hook(hooks.after):
            yield
        if not hooks.steps:
            raise ConfigError(
                "This rule changes every local step, but the function in Local.train took no step of a torch optimiser "
                "on the model's own parameters. Train the model that it receives with torch.optim, or use a rule that "
                "only needs the clients' updates, such as Averaging."
            )


class _Hooks:
    """Hooks around the steps of torch optimisers, which may call closures and other optimisers."""

    def __init__(self, additions: Additions, parameters: list[Tensor]) -> None:
        self.additions, self.steps, self._depth = additions, 0, 0
        self._all = {id(p) for p in parameters}

    def _of(self, optimizer: Any) -> set[int]:
        return {id(p) for group in optimizer.param_groups for p in group["params"]} & self._all

    def before(self, optimizer: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        mine, closure = self._of(optimizer), kwargs.get("closure", args[1] if len(args) > 1 else None)
        self._depth += bool(mine)
        if not mine or self._depth > 1:  # as Lookahead calls its inner optimiser: the outer step has the term
            return None
        scale = getattr(optimizer, "grad_scale", None)  # GradScaler leaves the division to a fused optimiser
        add = lambda: self.additions.add_gradient(lambda p: id(p) in mine, scale)
        if not callable(closure):
            add()
            return None

        def with_term() -> Any:
            loss: Any = closure()
            value = add()
            return None if loss is None else loss + value

        if len(args) > 1:
            return (args[0], with_term, *args[2:]), kwargs
        return args, kwargs | {"closure": with_term}

    def after(self, optimizer: Any, args: Any, kwargs: Any) -> None:
        mine = self._of(optimizer)
        self._depth -= bool(mine)
        if mine and not self._depth:
            self.steps += 1
            if not getattr(optimizer, "found_inf", False):  # or it has skipped the step, as GradScaler asked
                self.additions.move(lambda tensor: id(tensor) in mine or id(tensor) not in self._all)
