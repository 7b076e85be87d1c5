"""Interfaces of optimisers, for clients and the server, and of objectives.

Shape letters: C clients here, P parameters, B batch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import ClassVar, Literal, NamedTuple, Protocol

from torch import Size, Tensor

from raysim._core.plugin import MissingMethod, Plugin, Rate

Coefficient = float | Tensor
"""A number, or a column [C, 1] with one number per row."""
Rows = dict[str, Tensor]
"""Named tensors whose first axis is the clients: optimiser state, memories."""
SHAPES = "_shapes"  # attribute of an optimiser in a run: the ``Shapes`` of its layers


class Shapes(dict[str, Size]):
    """The shapes of trained parameters by name, in the order of a row.

    Args:
        shapes: the same as a mapping.
        hidden: names of the network's hidden matrices: not embeddings, output layer, gains or biases.
        experts: names of its tensors [experts, rows, columns], which hold a matrix for each expert.
        statistics: number of running statistics that follow them in the engine's rows.
    """

    def __init__(
        self,
        shapes: Mapping[str, Size],
        hidden: frozenset[str] = frozenset(),
        experts: frozenset[str] = frozenset(),
        statistics: int = 0,
    ) -> None:
        super().__init__(shapes)
        self.hidden = hidden
        self.experts = experts
        self.statistics = statistics

    def only(self, names: Iterable[str]) -> Shapes:
        """Return the shapes of some parameters."""
        return Shapes({name: self[name] for name in names}, self.hidden, self.experts)


class Accumulation(NamedTuple):
    """The first operation of a step: target <- beta target + alpha gradient.

    Args:
        target: parameters or state rows, [C, P].
        beta: a number, or a column [C, 1].
        alpha: a number, or a column [C, 1].
    """

    target: Tensor
    beta: Coefficient
    alpha: Coefficient


class Velocity(NamedTuple):
    """v <- momentum v + g, then x <- x - lr (gradient g + velocity v); v is the state's ``velocity``.

    With momentum 0 there is no v, and x <- x - lr g.
    """

    momentum: Coefficient = 0.0
    gradient: Coefficient = 0.0
    velocity: Coefficient = 1.0
    decay: Coefficient = 0.0


class Scaled(NamedTuple):
    """m <- beta1 m + (1 - beta1) g, then x <- (1 - lr shrink) x - lr m / (sqrt(v) + eps).

    v is a ``mean``, beta2 v + (1 - beta2) g², as in Adam; or ``bounded``, v - (1 - beta2) sign(v - g²) g², as in Yogi;
    or a ``sum``, v + g², as in Adagrad. m and v are the state's ``mean`` and ``square``; without a mean, beta1 is 0. A
    ``step`` in the state counts steps and turns on Adam's bias correction.
    """

    square: Literal["mean", "bounded", "sum"]
    beta1: Coefficient
    beta2: Coefficient
    eps: Coefficient
    decay: Coefficient = 0.0
    shrink: Coefficient = 0.0


Formula = Velocity | Scaled
"""A step that compiled loops can take. g is the gradient plus ``decay`` times x."""


class StepLoss(Protocol):
    """The clients' losses on the batch of one local step, with the rule's term. ``Optimizer.step`` receives it."""

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss [C] and its gradient [C, P] at ``x_CP``."""
        ...

    def value(self, x_CP: Tensor) -> Tensor:
        """Return the loss [C] at ``x_CP``."""
        ...

    def picked(self, index_A: Tensor) -> StepLoss:
        """Return the losses of the clients ``index_A`` (int64, increasing) alone."""
        ...

    def key(self, purpose: str) -> Tensor:
        """Return a random key for each client, [C], for one purpose in this step."""
        ...


class Optimizer(Plugin):
    """A first-order method for many clients at once: each client's parameters are a row of x_CP.

    ``init`` creates the state, and ``update`` writes one step into ``x_CP``, and changes or assigns entries of the
    state. Your optimiser gets the trained parameters alone, without the running statistics of batch normalisation.

    Operations act on the last axis, so that the same code serves one row, a thousand
    rows and the server's single row. A field that is a number may also be a column [C, 1] with a number for each row,
    in vectorised runs. So multiply by it, and do not pass it as ``alpha``.

    The state is reset in every round, unless ``Local.keep_state`` holds. State that lasts for one round may hold
    anything. Kept state is what ``init`` made at a client's first training. Every run tries your local optimiser on two
    made-up clients. If the step of one depends on the other, the run warns and uses blocks of one client.
    """

    searches: ClassVar[bool] = False
    """True if a step's cost depends on the data, as in a line search; such steps are not compiled."""
    reported: ClassVar[tuple[str, ...]] = ()
    """State rows of width 1 that are reported as metrics after each local training."""
    counted: ClassVar[tuple[str, ...]] = ()
    """Reported rows that are counters: reset to zero before each local training, even if clients keep their state."""

    gradients: ClassVar[int] = 1
    """Gradients that a step computes, without those of a search."""
    layerwise: ClassVar[bool] = False
    """True if a layer's step depends on no other layer. ``Local.layers`` then hands over large ones without a copy."""
    clippable: ClassVar[bool] = True
    """False if a step needs the true gradient of the loss, so that ``Local.clip_norm`` is refused."""
    needs_plain_mean: ClassVar[bool] = False
    """True if kept state is only right where each round replaces a client's model by the plain mean of all."""

    lr: Rate

    @property
    def reads(self) -> bool:
        """True if a step uses the value of the loss, not only gradients or comparisons of two losses."""
        return type(self).step is not Optimizer.step and not self.searches

    def layers_of(self, rows: Tensor) -> dict[str, Tensor]:
        """Return views [C, *shape] of the trained parameters in rows [C, P], by name. They may be written.

        The rows may be parameters, gradients or state. Outside a run, as when raysim tries the optimiser on a few
        numbers, a row is a single matrix [1, P] without a name.
        """
        views, first = {}, 0
        for name, shape in vars(self).get(SHAPES, {"": Size((1, rows.shape[1]))}).items():
            views[name] = rows[:, first : first + shape.numel()].view(len(rows), *shape)
            first += shape.numel()
        return views

    def fit_layers(self, shapes: Shapes) -> None:
        """Raise ConfigError if it cannot train the parameters with these names and shapes."""

    def init(self, x_CP: Tensor) -> Rows:
        """Return the state before the first step: tensors with a row for each row of ``x_CP``, of any width."""
        return {}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor | None:
        """Take one step in place; or leave ``x_CP`` as it is, and return the new parameters.

        Args:
            x_CP: parameters.
            grad_CP: gradients; they may be overwritten.
            state: the state returned by ``init``.
            lr: learning rate, a number or a column [C, 1].
        """
        raise MissingMethod.of(self, "update")

    def step(self, objective: StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Take one step on an objective, and return loss_C before the step.

        An optimiser that overrides this works on clients only. It skips a client's step by not asking for its loss; see
        ``StepLoss.picked``. Such a step is not counted as work, except under asynchronous rules.

        Args:
            objective: the clients' losses, on the same batch however often they are computed.
            x_CP: parameters, changed in place.
            state: the state returned by ``init``.
            lr: learning rate, a number or a column [C, 1].
        """
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        self.update(x_CP, grad_CP, state, lr)
        return loss_C

    def still(self, grad_CP: Tensor) -> str:
        """Return why no client moves despite these gradients, as a message for the user, or "" if that is correct.

        Called in the first round in which a reported number is zero for all clients of a block.
        """
        return ""

    def accumulates(self, x_CP: Tensor, state: Rows, lr: Coefficient) -> Accumulation | None:
        """Return the accumulation that a step begins with, or None if it begins otherwise.

        A network whose backward pass can accumulate directly (backend ``inplace``) then calls ``settle`` instead of
        ``update``.
        """
        return None

    def settle(self, x_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Take the rest of a step, after the gradient has been accumulated."""

    def formula(self, state: Rows, lr: Coefficient) -> Formula | None:
        """Return what ``update`` computes as a ``Velocity`` or ``Scaled``, or None if there is none.

        Called before a series of steps with the same ``lr``; it may prepare the state for them. If neither the formula
        nor this depends on ``lr``, the learning rate may also change within the series.
        """
        return None


class Objective(Plugin):
    """A replacement for the plain loss on a batch: the loss at modified inputs."""

    @property
    def gradients(self) -> int:
        """Number of gradients that it computes per batch."""
        return 0

    def inputs(self, gradient: Callable[[Tensor], Tensor], x_CB: Tensor, key_C: Tensor) -> Tensor:
        """Return the inputs to train on instead of ``x_CB``, [C, B, ...].

        Args:
            gradient: x_CB -> gradient of each example's loss by its input, at the clients' current parameters.
            x_CB: the batch's inputs; your objective gets a copy.
            key_C: random keys, one per client and step.
        """
        raise MissingMethod.of(self, "inputs")
