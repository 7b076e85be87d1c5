"""Apply a rule's regularisers (a gradient term, and a pull towards a model) in the steps of torch optimisers."""

from __future__ import annotations

import contextlib
import numbers
import weakref
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from raysim._clients.neural_network.buffers_and_frozen_weights import cast_from_float32, view_complex_as_real
from raysim._clients.regularisers import Pull, Shift, Term
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.user_training.match_copied_parameters import CopiedParameterMap
from raysim._core.plugin import ConfigError

Chosen = dict[int, Tensor]
"""Parameters of the model or of a copy, by their index among the tensors of a row."""


class ClientRegularisers:
    """What a rule adds to one client's steps.

    Args:
        modules: converts between the module and its row.
        tensors: the module's tensors, in the order of the row.
        term: added to the loss; None for nothing.
        pull: a move after each step; None for none.
    """

    def __init__(
        self, modules: ClientModuleFactory, tensors: list[Tensor], term: Term | None, pull: Pull | None
    ) -> None:
        self._modules, self._tensors, self.term, self.pull = modules, tensors, term, pull
        self._trained = tensors[: len(modules.network.columns)]
        self._shifted: set[int] = set()

    def _row(self, chosen: Chosen) -> Tensor:
        x_1P = torch.empty(1, self._modules.network.P, device=self._modules.network.device)
        self._modules.read([chosen.get(i, tensor) for i, tensor in enumerate(self._tensors)], x_1P[0])
        return x_1P

    @torch.no_grad()
    def add_gradient(self, chosen: Chosen | None = None, optimizer: Any = None) -> Tensor | float:
        """Add the term's gradient to that of the chosen parameters, or of all; return the term's value."""
        if self.term is None:
            return 0.0
        if chosen is None:
            chosen = dict(enumerate(self._trained))
        network = self._modules.network
        x_1P = self._row(chosen)[:, : network.P - network.statistics]
        grad_1P = torch.zeros_like(x_1P)
        self.term.add_gradient(x_1P, grad_1P)
        scale = getattr(optimizer, "grad_scale", None)  # GradScaler leaves the division to a fused optimiser
        if scale is not None:
            grad_1P.mul_(scale.to(grad_1P))
        columns = list(network.columns.values())
        for i, p in chosen.items():
            if p.requires_grad:
                part = grad_1P[0, columns[i]].view(network.shapes[i])
                more = cast_from_float32("", part, p.dtype).to(p)
                p.grad = _add_to_gradient(p, more, sparse=isinstance(optimizer, torch.optim.SparseAdam))
        return self.term.whole_value(x_1P)[0]

    @torch.no_grad()
    def move(self, chosen: Chosen | None = None) -> None:
        """Apply the pull to the chosen parameters, or to all, and to the tensors that no optimiser trains."""
        pull = self.pull
        if pull is None:
            return
        moved = dict(enumerate(self._tensors))
        if chosen is not None:
            moved = chosen | {i: tensor for i, tensor in moved.items() if i >= len(self._trained)}
        if isinstance(pull, Shift) and (self._shifted or pull.strength.any()):
            # Each of several optimisers has a first step of its own.
            moved = {i: tensor for i, tensor in moved.items() if i not in self._shifted}
            self._shifted.update(moved)
            pull.strength.fill_(1)
        x_1P = self._row(moved)
        pull.apply(x_1P)
        network = self._modules.network
        parts = list(network.unflatten_parameters(x_1P[0]).values())
        for i, tensor in moved.items():
            # Through .data, since another optimiser's backward pass may still hold running statistics.
            real = view_complex_as_real(tensor.data)
            if real.is_floating_point() and network.names[i] not in network.unset:
                real.copy_(parts[i])

    def forget(self) -> None:
        """Let a shift take place again, in a training that is repeated."""
        if isinstance(self.pull, Shift) and self._shifted:
            self.pull.strength.fill_(1)

    @contextlib.contextmanager
    def roll_back_on_error(self) -> Iterator[None]:
        """Forget a training that fails inside the context, since it may be repeated on another device."""
        try:
            yield
        except Exception:
            self.forget()
            raise

    def in_steps(self, of_copies: bool) -> OptimizerStepHooks:
        """Return the hooks for a training function, which trains the model's own parameters or copies of them."""
        return OptimizerStepHooks(self, self._trained, of_copies)

    def require_applied(self, steps: OptimizerStepHooks, model: nn.Module, begin_P: Tensor) -> None:
        """Refuse a model that has been trained without the additions. A client may well take no step at all."""
        if self.term is None and self.pull is None:
            return
        trained = self._modules.tensors(model)[: len(self._trained)]
        if steps.applied:
            right = steps.copies is None or steps.copies.is_consistent(trained, self._have_same_regularisers)
        else:
            initial = self._modules.network.unflatten_parameters(begin_P).values()
            pairs = zip(map(view_complex_as_real, trained), initial, strict=False)
            right = all(torch.equal(p, begin.to(p)) for p, begin in pairs)
        if not right:
            raise ConfigError(
                "This rule changes every local step, but the function in Local.train took no step of a torch optimiser "
                "on the model's parameters, or on a copy in which raysim finds them. Train the model that it receives "
                "with torch.optim, or use a rule that only needs the clients' updates, such as Averaging."
            )

    def _have_same_regularisers(self, i: int, j: int) -> bool:
        """Return whether two parameters have the same additions."""
        columns = list(self._modules.network.columns.values())
        values = [self.term.scale, self.term.linear] if self.term else []
        if self.pull:
            values += [self.pull.strength, self.pull.towards]
        rows = [v for v in values if isinstance(v, Tensor) and v.dim() and v.shape[-1] >= columns[-1].stop]
        return all(torch.equal(row[..., columns[i]], row[..., columns[j]]) for row in rows)


def _add_to_gradient(p: Tensor, more: Tensor, sparse: bool) -> Tensor:
    """Return a parameter's gradient plus a dense one. If ``sparse``, only the rows that either of them has."""
    if sparse:
        return more.to_sparse(1) if p.grad is None else p.grad + more.to_sparse(p.grad.sparse_dim())
    if p.grad is None:
        return torch.empty_like(p).copy_(more)  # fused optimisers need the parameter's memory format
    if p.grad.is_sparse or 0 in p.grad.stride():  # autograd.grad may return an expanded number
        return more + p.grad
    return p.grad.add_(more)


class OptimizerStepHooks:
    """Hooks around the steps of torch optimisers, which may call closures and other optimisers.

    Args:
        additions: what to apply.
        parameters: the model's trainable parameters.
        of_copies: apply it to copies of them instead.

    Attributes:
        applied: steps that had the additions.
    """

    def __init__(self, additions: ClientRegularisers, parameters: list[Tensor], of_copies: bool) -> None:
        self.applied = 0
        self.copies = CopiedParameterMap(parameters) if of_copies else None
        self._additions = additions
        self._index = {id(p): i for i, p in enumerate(parameters)}
        self._depth = 0
        self._any_step = False
        self._own_step = False
        self._used: dict[int, tuple[Any, weakref.ref[Tensor], int]] = {}

    @property
    def is_copy_guess_wrong(self) -> bool:
        """Whether ``of_copies`` was wrong. Copies trained beside the model (meta-learning) get no term or pull."""
        return self._any_step and self._own_step == (self.copies is not None)

    @contextlib.contextmanager
    def install_hooks(self) -> Iterator[None]:
        """Apply the additions in the steps of every torch optimiser inside the context."""
        if self._additions.term is None and self._additions.pull is None:
            yield
            return
        with (
            register_optimizer_step_pre_hook(self._pre_step_hook),
            register_optimizer_step_post_hook(self._post_step_hook),
        ):
            yield

    def _regularised_parameters(self, optimizer: Any) -> Chosen:
        parameters = [p for group in optimizer.param_groups for p in group["params"]]
        own = {self._index[id(p)]: p for p in parameters if id(p) in self._index}
        self._any_step = True
        self._own_step |= bool(own)
        if self.copies is None:
            return own
        return {i: p for p in parameters if (i := self.copies.index(p)) is not None}

    def _is_term_already_added(self, p: Tensor, optimizer: Any) -> bool:
        """Return whether another optimiser has taken a step with this very gradient."""
        if p.grad is None or id(p) not in self._used:
            return False
        other, gradient, version = self._used[id(p)]
        return other is not optimizer and gradient() is p.grad and version == p.grad._version

    def _pre_step_hook(self, optimizer: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        mine = self._regularised_parameters(optimizer)
        self._depth += bool(mine)
        if not mine or self._depth > 1:  # as Lookahead calls its inner optimiser: the outer step has the term
            return None

        def add() -> Tensor | float:
            lacking = {i: p for i, p in mine.items() if not self._is_term_already_added(p, optimizer)}
            return self._additions.add_gradient(lacking, optimizer)

        closure = kwargs.get("closure", args[1] if len(args) > 1 else None)
        if not callable(closure):
            add()
            return None

        def with_term(*arguments: Any, **options: Any) -> Any:
            loss: Any = closure(*arguments, **options)
            value = add()
            return loss + value if isinstance(loss, (Tensor, numbers.Real)) else loss

        if len(args) > 1 and "closure" not in kwargs:
            return (args[0], with_term, *args[2:]), kwargs
        return args, kwargs | {"closure": with_term}

    def _post_step_hook(self, optimizer: Any, args: Any, kwargs: Any) -> None:
        mine = self._regularised_parameters(optimizer)
        self._depth -= bool(mine)
        if not mine or self._depth:
            return
        self.applied += 1
        for p in mine.values():
            if p.grad is not None:
                self._used[id(p)] = (optimizer, weakref.ref(p.grad), p.grad._version)
        if not getattr(optimizer, "found_inf", False):  # or it has skipped the step, as GradScaler asked
            self._additions.move(mine)
