"""``Local.layers`` as one optimiser of whole rows, which hands each part of a row to the optimiser of its layers."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

import torch
from torch import Tensor

from raysim._clients.optimizer_formulas import by_coordinate
from raysim._core.layer_settings import Group, resolve_parameter_groups
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_calls import (
    call_optimizer_update,
    init_optimizer_state,
    join_optimizer_states,
    optimizer_substate,
)
from raysim._core.optimizer_interface import SHAPES, Coefficient, Optimizer, Rows, Shapes
from raysim._core.plugin import Plugin

T = TypeVar("T", bound=Plugin)

LARGE = 1 << 16
"""Size from which a parameter is a part of its own, and is not copied. The names of kept state depend on it."""


def bind_layer_shapes(part: T, shapes: Shapes, fit: bool = True) -> T:
    """Return an optimiser, or a part that holds some, as a copy in which ``Optimizer.layers_of`` knows these layers.

    Raises:
        ConfigError: with ``fit``, an optimiser refuses the layers.
    """
    known = vars(part).get(SHAPES)
    if isinstance(part, ByLayer) or (
        known is not None and known == shapes and known.statistics == shapes.statistics
    ):
        return part
    if fit and isinstance(part, Optimizer):
        part.fit_layers(shapes)
    inner = {
        name: bind_layer_shapes(v, shapes, fit) for name, v in vars(part).items() if isinstance(v, Optimizer)
    }
    if not inner and not isinstance(part, Optimizer):
        return part
    copied = object.__new__(type(part))  # copy.copy would call a user's own __reduce__
    vars(copied).update(vars(part) | inner | ({SHAPES: shapes} if isinstance(part, Optimizer) else {}))
    return copied


class OptimizerParamGroup(NamedTuple):
    """Parameters that an optimiser takes as one row.

    Args:
        optimizer: it knows their names and shapes.
        group: index in ``ByLayer.groups``.
        layers: their positions among the trained parameters.
        sizes: their numbers of entries.
    """

    optimizer: Optimizer
    group: int
    layers: list[int]
    sizes: list[int]


class ByLayer(Optimizer):
    """Trains each group of layers with its own optimiser, state and learning rate.

    The learning rate that ``update`` receives is one for all groups, or a tuple with one for each.

    Args:
        local: local training, with settings by layer.
        shapes: the trained parameters, in the order of a row.

    Raises:
        ConfigError: the settings do not fit the network.
    """

    def __init__(self, local: Local, shapes: Shapes) -> None:
        self.main, self.lr = local.optimizer, local.optimizer.lr
        each = resolve_parameter_groups(
            self.main, local.layers, {name: len(shape) for name, shape in shapes.items()}
        )
        self.groups: list[Group] = [group for i, group in enumerate(each) if group not in each[:i]]
        self.one_step_size = all(g.lr_factor == 1 and g.optimizer.lr == self.lr for g in self.groups)
        """True if all layers have the learning rate of ``Local.optimizer``."""
        self.weight_decay = max(getattr(group.optimizer, "weight_decay", 0.0) for group in self.groups)
        names, sizes = list(shapes), [shape.numel() for shape in shapes.values()]
        ends = itertools.pairwise(itertools.accumulate(sizes, initial=0))
        self.columns = list(itertools.starmap(slice, ends))
        self.parts: list[OptimizerParamGroup] = []
        for g, group in enumerate(self.groups):
            # Settings may split one optimiser's layers into groups, so it judges them together.
            alike = (
                n for n, of in zip(names, each, strict=True) if type(of.optimizer) is type(group.optimizer)
            )
            group.optimizer.fit_layers(shapes.only(alike))
            mine = [i for i, of in enumerate(each) if of == group]
            apart = group.optimizer.layerwise or by_coordinate(group.optimizer)
            large = [i for i in mine if apart and sizes[i] >= LARGE]
            for layers in filter(None, [*([i] for i in large), [i for i in mine if i not in large]]):
                optimizer = bind_layer_shapes(
                    group.optimizer, shapes.only(names[i] for i in layers), fit=False
                )
                self.parts.append(OptimizerParamGroup(optimizer, g, layers, [sizes[i] for i in layers]))

    def __eq__(self, other: object) -> bool:
        return self is other

    __hash__ = object.__hash__

    def __repr__(self) -> str:
        return f"{self.main!r} with Local.layers"

    def init(self, x_CP: Tensor) -> Rows:
        """The state of all parts; its names begin with the part's number."""
        states = (
            init_optimizer_state(part.optimizer, _concat_views(self._group_column_views(x_CP, part)))
            for part in self.parts
        )
        return join_optimizer_states({f"{p}.": state for p, state in enumerate(states)})

    def split_state_by_group(self, state: Rows) -> list[Rows]:
        """Return the state of each part, by the names that its optimiser knows."""
        found: list[Rows] = [{} for _ in self.parts]
        for name, rows in state.items():
            p, _, own = name.partition(".")
            if p.isdigit():  # an optimiser around this one may have more
                found[int(p)][own] = rows
        return [optimizer_substate(state, rows, f"{p}.") for p, rows in enumerate(found)]

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Any) -> None:
        """Take one step; overwrites the gradient."""
        self.take(
            self.cut(x_CP, state),
            self.concat_gradients_by_group([grad_CP[:, part] for part in self.columns]),
            lr,
        )

    def concat_gradients_by_group(self, gradients: Sequence[Tensor]) -> list[Tensor]:
        """Return the gradient of each part, from one [C, size] for each parameter."""
        return [_concat_views([gradients[i] for i in part.layers]) for part in self.parts]

    def cut(self, x_CP: Tensor, state: Rows) -> list[tuple[list[Tensor], Rows]]:
        """Return for each part views of its parameters, and its state."""
        return [
            (self._group_column_views(x_CP, p), own)
            for p, own in zip(self.parts, self.split_state_by_group(state), strict=True)
        ]

    def take(
        self,
        cut: Sequence[tuple[list[Tensor], Rows]],
        gradients: Sequence[Tensor],
        lr: Coefficient | tuple[Coefficient, ...],
    ) -> None:
        """Take a step in what ``cut`` returned, with the gradient of each part."""
        for part, (views, state), grad in zip(self.parts, cut, gradients, strict=True):
            x = _concat_views(views)
            call_optimizer_update(
                part.optimizer, x, grad, state, lr[part.group] if isinstance(lr, tuple) else lr
            )
            if len(views) > 1:
                torch._foreach_copy_(views, x.split_with_sizes(part.sizes, 1))

    def state_of(self, state: Rows) -> list[Rows]:
        """Return for each parameter views of the state that has a number for each of its entries."""
        found: list[Rows] = [{} for _ in self.columns]
        for part, own in zip(self.parts, self.split_state_by_group(state), strict=True):
            for name, rows in own.items():
                if rows.shape[1:] == (sum(part.sizes),):
                    for i, view in zip(part.layers, rows.split_with_sizes(part.sizes, 1), strict=True):
                        found[i][name] = view
        return found

    def _group_column_views(self, x_CP: Tensor, part: OptimizerParamGroup) -> list[Tensor]:
        return [x_CP[:, self.columns[i]] for i in part.layers]


def _concat_views(views: Sequence[Tensor]) -> Tensor:
    return views[0] if len(views) == 1 else torch.cat(list(views), 1)


def find_per_layer_optimizer(optimizer: Optimizer) -> ByLayer | None:
    """Return the settings by layer that an optimiser applies, itself or through one inside it; None if none."""
    if isinstance(optimizer, ByLayer):
        return optimizer
    inner = (
        find_per_layer_optimizer(value) for value in vars(optimizer).values() if isinstance(value, Optimizer)
    )
    return next(filter(None, inner), None)
