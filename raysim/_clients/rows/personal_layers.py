"""Layers that stay with each client (``Simulation.keep``): trained and evaluated, but never sent or averaged.

Rules, compressors, attacks and privacy see only rows of the shared parameters. Clients add their personal parameters
before they compute anything, and remove them from the result.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Annotated, Any, ClassVar

import torch
from torch import Tensor

from raysim._clients.client_state import ClientState
from raysim._clients.neural_network.features_and_head import head_names
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.regularisers import Pull, Shift, Term
from raysim._clients.row_layout import Layout, Training
from raysim._clients.training.training_inputs_and_result import freeze_columns
from raysim._core.interfaces import RuleTraits
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_calls import (
    call_optimizer_update,
    init_optimizer_state,
    join_optimizer_states,
    optimizer_substate,
)
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows
from raysim._core.plugin import ConfigError, Count, Opaque, Rate
from raysim._core.server_state import Server
from raysim._core.traits import get_component_trait

ROWS = "personal layers"
"""Name of the rows that hold the clients' personal parameters."""


def fit_layers(keep: Sequence[str], rule: RuleTraits, local: Local) -> None:
    """Check that the rule and local training can train layers that stay with the clients.

    Args:
        keep: ``Simulation.keep``.
        rule: the aggregation rule.
        local: local training.

    Raises:
        ConfigError: they cannot.
    """
    name = type(rule).__name__
    if local.head_steps and not keep:
        raise ConfigError(
            "Local.head_steps trains the layers in Simulation.keep, which names none. Set keep, for example to "
            "[head.*], or leave head_steps out."
        )
    if local.head_steps and (local.steps is None or local.work != "equal steps"):
        raise ConfigError(
            "Local.head_steps needs the same number of steps for all clients. Use Local.steps instead of epochs, and "
            "work: equal steps."
        )
    if local.head_steps and (not rule.averages or needs_loss(local.optimizer)):
        part = type(local.optimizer).__name__ if rule.averages else name
        raise ConfigError(
            f"Local.head_steps trains one part of the network at a time, but {part} needs steps of the whole network. "
            "Use Averaging with SGD, Adam or a similar optimiser."
        )
    if keep and rule.personal:
        raise ConfigError(
            f"Simulation.keep leaves layers with the clients, but under {name} they keep whole models. Use keep with "
            "Averaging or a similar rule, or this rule without keep."
        )
    if keep and rule.local_needs.get("steps") == 1:
        raise ConfigError(
            f"Layers in Simulation.keep are trained by the clients, but under {name} clients only send a gradient. Use "
            "Averaging or another rule with local steps."
        )


def default_personal_parameters(rule: RuleTraits, network: NetworkFunction) -> tuple[str, ...]:
    """Return the parameters that a rule leaves with the clients if ``Simulation.keep`` names none."""
    if not get_component_trait(rule, "keeps_head"):
        return ()
    head = head_names(network)
    if not 0 < len(head) < len(network.columns):
        raise ConfigError(
            f"{type(rule).__name__} leaves the last linear layer with the clients and shares the others, so both must "
            "be trainable. Use a model with a hidden layer, or name the clients' parameters in Simulation.keep."
        )
    return tuple(head)


def make_row_layout(network: NetworkFunction, keep: Sequence[str]) -> Layout:
    """Return the layout of rows when clients keep the layers that match ``Simulation.keep``."""
    return PersonalLayers(network, keep) if keep else Layout(network)


class PersonalLayers(Layout):
    """The layout of rows that have the shared parameters alone, while the others stay with each client.

    Args:
        network: the network.
        patterns: patterns of the names of the clients' personal parameters, such as ``head.*``.

    Raises:
        ConfigError: a pattern matches no parameter, or the patterns match all of them.
    """

    personal = True

    def __init__(self, network: NetworkFunction, patterns: Sequence[str]) -> None:
        super().__init__(network)
        names, shapes = network.names, network.shapes
        known = f"It has {', '.join(names[:12])}{' ...' if len(names) > 12 else ''}."
        for pattern in patterns:
            if not any(fnmatchcase(name, pattern) for name in names):
                raise ConfigError(
                    f"Simulation.keep has {pattern!r}, which matches no parameter of the network. {known}"
                )
        is_personal = [any(fnmatchcase(name, pattern) for pattern in patterns) for name in names]
        if all(is_personal):
            raise ConfigError(
                f"Simulation.keep matches all parameters of the network, so nothing would be sent. {known} Keep fewer "
                "of them, or use the rule LocalOnly to train without communication."
            )
        self.names = [name for name, stays in zip(names, is_personal, strict=True) if not stays]
        self.shapes = [shape for shape, stays in zip(shapes, is_personal, strict=True) if not stays]
        sizes = [math.prod(shape) for shape in shapes]
        personal_P = torch.repeat_interleave(torch.tensor(is_personal), torch.tensor(sizes)).to(
            network.device
        )
        self.own_K, self.shared_S = personal_P.nonzero().squeeze(1), (~personal_P).nonzero().squeeze(1)
        self.P = len(self.shared_S)
        columns = list(itertools.starmap(slice, itertools.pairwise(itertools.accumulate(sizes, initial=0))))
        head = list(itertools.compress(columns, is_personal))
        self._columns = (head, [part for part in columns if part not in head])
        self.statistics = int((network.P - network.statistics <= self.shared_S).sum())
        self.initial_K = network.initial()[self.own_K]
        """Initial values of the clients' personal parameters."""

    def personal_rows(self, state: ClientState) -> Tensor:
        """Return the personal parameters of some clients, [C, K], which may be written in place."""
        return state.rows(ROWS, self.initial_K)

    def shared(self, whole: Tensor) -> Tensor:
        """See ``Layout``."""
        return whole[..., self.shared_S]

    def whole(self, rows: Tensor, state: ClientState) -> Tensor:
        """See ``Layout``."""
        return self.join_shared_and_personal(rows, self.personal_rows(state))

    def store(self, whole_CP: Tensor, state: ClientState) -> Tensor:
        """See ``Layout``."""
        self.personal_rows(state).copy_(whole_CP[:, self.own_K])
        return self.shared(whole_CP)

    def change(self, train: Training, start: Tensor, state: ClientState) -> Tensor:
        """See ``Layout``."""
        return self.store(train(self.whole(start, state), change=False), state).sub_(start)

    def join_shared_and_personal(self, shared: Tensor, own: Tensor) -> Tensor:
        """Join shared and personal parameters into whole rows, in new memory.

        Args:
            shared: shared parameters, [S] for all clients or [C, S].
            own: personal parameters, [K] or [C, K].

        Returns:
            [P] if both are one row, else [C, P].
        """
        rows = max(shared, own, key=Tensor.dim).shape[:-1]
        x = shared.new_empty(*rows, len(self.own_K) + len(self.shared_S))
        x[..., self.shared_S], x[..., self.own_K] = shared, own
        return x

    def local(self, local: Local) -> Local:
        """Return local training whose first ``head_steps`` steps change only the personal parameters."""
        local = super().local(local)
        if not local.head_steps:
            return local
        optimizer = HeadFirst(local.optimizer.lr, local.optimizer, local.head_steps, *self._columns)
        return replace(local, optimizer=optimizer)

    def spread(
        self, optimizer: Optimizer | None, term: Term | None, pull: Pull | None
    ) -> tuple[Term | None, Pull | None]:
        """Extend a term and a pull from the shared parameters to full models, without effect on personal layers.

        Raises:
            ConfigError: the rule's own optimiser holds rows of shared parameters.
        """
        rows = [v for v in vars(optimizer).values() if isinstance(v, Tensor) and v.dim()] if optimizer else []
        if any(row.shape[-1] == len(self.shared_S) for row in rows):
            raise ConfigError(
                "Simulation.keep leaves layers with the clients, which this rule's local steps do not support. Use "
                "Averaging or another rule, or leave keep out."
            )
        if isinstance(pull, Shift):
            pull = Shift.by(self._zero_pad_personal_columns(pull.towards))
        elif pull is not None:
            pull = Pull(
                self._expand_over_shared_columns(pull.strength), self._zero_pad_personal_columns(pull.towards)
            )
        if term is not None:
            centres = tuple(
                (self._expand_over_shared_columns(s), self._zero_pad_personal_columns(z))
                for s, z in term.centres
            )
            linear = None if term.linear is None else self._zero_pad_personal_columns(term.linear)
            term = Term(self._expand_over_shared_columns(term.scale), linear, centres)
        return super().spread(optimizer, term, pull)

    def _expand_over_shared_columns(self, value: float | Tensor) -> Tensor:
        """Repeat a number or a column [C, 1] over the shared columns of a full model, with zeros in the others."""
        column = value if isinstance(value, Tensor) else torch.tensor([value], device=self.own_K.device)
        return self._zero_pad_personal_columns(
            column.to(torch.float32).expand(*column.shape[:-1], len(self.shared_S))
        )

    def _zero_pad_personal_columns(self, shared: Tensor) -> Tensor:
        """Rows of shared parameters extended to whole rows, with zeros for the others."""
        return self.join_shared_and_personal(shared, shared.new_zeros(len(self.own_K)))


STEP, HEAD = "head_step", "head."
"""Names in the state of ``HeadFirst``."""


@dataclass(frozen=True, eq=False)
class HeadFirst(Optimizer):
    """Moves only the personal layers in the first steps of a round, and only the shared ones after them.

    Both parts have their own state, as with two separate optimisers.

    Paper: Collins, Hassani, Mokhtari, Shakkottai, Exploiting Shared Representations for Personalized Federated
    Learning, 2021, https://arxiv.org/abs/2102.07078

    Args:
        lr: the optimiser's learning rate.
        optimizer: the optimiser that moves both parts.
        steps: steps for the personal layers.
        head: the columns of the personal layers.
        body: those of the shared layers.
    """

    searches: ClassVar[bool] = True  # a step depends on the number of steps before, so it is not compiled
    counted: ClassVar[tuple[str, ...]] = (STEP,)

    lr: Rate
    optimizer: Optimizer
    steps: Count
    head: Annotated[Any, Opaque]
    body: Annotated[Any, Opaque]

    def init(self, x_CP: Tensor) -> Rows:
        """The optimiser's state, twice, and the number of steps that each client has taken in this round."""
        state = join_optimizer_states(
            {prefix: init_optimizer_state(self.optimizer, x_CP) for prefix in ("", HEAD)}
        )
        state[STEP] = x_CP.new_zeros(len(x_CP), 1)
        return state

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Take the optimiser's step and undo it for the part that must not move. All clients are at the same step."""
        head = int(state[STEP][0, 0]) < self.steps
        active_state = {
            n.removeprefix(HEAD): r for n, r in state.items() if n != STEP and n.startswith(HEAD) == head
        }
        with freeze_columns(x_CP, self.body if head else self.head):
            call_optimizer_update(
                self.optimizer,
                x_CP,
                grad_CP,
                optimizer_substate(state, active_state, HEAD if head else ""),
                lr,
            )
        state[STEP] += 1


def server_model_with_personal_mean(server: Server) -> Tensor:
    """Return the full model, [P]: the server's shared parameters and the mean of the clients' personal ones."""
    personal, shared_S = server.state.personal, server.x_P
    if personal is None:
        return shared_S
    columns_K = personal.columns_K
    x_P = shared_S.new_empty(len(columns_K) + len(shared_S))
    personal_P = torch.zeros(len(x_P), dtype=torch.bool)
    personal_P[columns_K] = True
    x_P[personal_P], x_P[~personal_P] = personal.mean_K, shared_S
    return x_P
