"""Additions of rules to local training: a term in the clients' loss, or a pull after every step.

FedProx, SCAFFOLD, FedDyn, EASGD and LSGD all add (s/2) ||y||² + <b, y> for some number s and row b. One type serves
them all, and the in-place backend can fold s into its factor of the parameters.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from raysim._clients.training.per_trial_hyperparameters import slice_hyperparameters


@dataclass(frozen=True)
class Term:
    """(scale/2) ||y||² + <linear, y>, added to every client's loss. Its gradient is scale y + linear.

    Args:
        scale: a number, a column [C, 1], or numbers for every parameter, [P] or [C, P].
        linear: rows [C, P], one row [P] for all clients, or None for zero.
        centres: pairs (s, z) of which the term contains (s/2) ||y - z||²: scale and linear hold all of this except the
            constants (s/2) ||z||², which are computed from the centres.
    """

    scale: float | Tensor = 0.0
    linear: Tensor | None = None
    centres: tuple[tuple[float | Tensor, Tensor], ...] = ()

    def rows(self, a: int, b: int) -> Term:
        """The term of clients a..b-1."""
        return self._map_fields(lambda v: slice_hyperparameters(v, a, b))

    def picked(self, index_A: Tensor) -> Term:
        """The term of the clients ``index_A``."""
        return self._map_fields(lambda v: v[index_A] if isinstance(v, Tensor) and v.dim() == 2 else v)

    def without_last(self, columns: int) -> Term:
        """The term without the last ``columns`` parameters."""
        return self._map_fields(
            lambda v: v[..., :-columns] if isinstance(v, Tensor) and v.shape[-1] > 1 else v
        )

    def in_columns(self, first: int, width: int) -> Term:
        """The term for some columns, for its gradient only."""

        def part(value: Any) -> Any:
            wide = isinstance(value, Tensor) and value.dim() and value.shape[-1] > 1
            return value[..., first : first + width] if wide else value

        return Term(part(self.scale), part(self.linear))

    def _map_fields(self, change: Callable[[Any], Any]) -> Term:
        centres = tuple((change(s), change(z)) for s, z in self.centres)
        return Term(change(self.scale), change(self.linear), centres)

    def __add__(self, other: Term) -> Term:
        """The sum of both terms."""
        linear = self.linear
        if other.linear is not None:
            linear = other.linear if linear is None else linear + other.linear
        return Term(self.scale + other.scale, linear, self.centres + other.centres)

    def value(self, y_CP: Tensor) -> Tensor:
        """The term's value, [C], without the constants of its centres, which do not matter in comparisons."""
        value_C = 0.5 * _scaled_sum_of_squares(self.scale, y_CP.square())
        return value_C if self.linear is None else value_C + (self.linear * y_CP).sum(1)

    def whole_value(self, y_CP: Tensor) -> Tensor:
        """The term's value with all constants, [C], computed from y - z to keep all digits where y is close to z."""
        if not self.centres:
            return self.value(y_CP)
        value_C = torch.zeros_like(y_CP[:, 0])
        scale = self.scale
        linear = self.linear
        for s, z in self.centres:
            value_C = value_C + 0.5 * _scaled_sum_of_squares(s, (y_CP - z).square())
            scale = scale - s
            linear = z * s if linear is None else linear + z * s
        return value_C + Term(scale, linear).value(y_CP)

    def add_gradient(self, y_CP: Tensor, grad_CP: Tensor) -> None:
        """Add the term's gradient at ``y_CP`` to ``grad_CP``, in place."""
        if isinstance(self.scale, Tensor):
            grad_CP.addcmul_(y_CP, self.scale.expand_as(y_CP))
        elif self.scale:
            grad_CP.add_(y_CP, alpha=self.scale)
        if self.linear is not None:
            grad_CP.add_(self.linear)


def proximal(mu: float, centre: Tensor) -> Term:
    """(mu/2) ||y - centre||², as in FedProx, EASGD and LSGD.

    Args:
        mu: strength, at least 0.
        centre: one row [P] for all clients, or rows [C, P].
    """
    return Term(mu, centre * -mu, ((mu, centre),))


def correction(linear: Tensor) -> Term:
    """<linear, y>: a constant added to every gradient, as SCAFFOLD's control variates are."""
    return Term(0.0, linear)


def _scaled_sum_of_squares(scale: float | Tensor, square_CP: Tensor) -> Tensor:
    """Sum over the parameters of scale times the squares, [C]."""
    if not isinstance(scale, Tensor):
        return scale * square_CP.sum(1)
    return (scale * square_CP).sum(1) if scale.shape[-1] > 1 else scale.squeeze(1) * square_CP.sum(1)


@dataclass(frozen=True)
class Pull:
    """After every local step, y <- (1 - strength) y + strength towards.

    Args:
        strength: in [0, 1): a number, a column [C, 1], or numbers for every parameter, [P] or [C, P].
        towards: one row [P] for all clients, or rows [C, P].
    """

    strength: float | Tensor
    towards: Tensor

    def rows(self, a: int, b: int) -> Pull:
        """The pull on clients a..b-1."""
        return Pull(slice_hyperparameters(self.strength, a, b), slice_hyperparameters(self.towards, a, b))

    def apply(self, y_CP: Tensor) -> None:
        """Move the rows, in place."""
        torch.lerp(y_CP, self.towards.expand_as(y_CP), self.strength, out=y_CP)


@dataclass(frozen=True)
class Shift(Pull):
    """After the first local step only, y <- y + towards.

    Args:
        strength: ones until a client has moved, on the CPU, [C, 2]. A pull with several strengths is left to torch by
            the compiled loops (see ``LocalStep.features``).
        towards: each client's move, [C, P].
    """

    strength: Tensor

    @classmethod
    def by(cls, move_CP: Tensor) -> Shift:
        """A shift for one local training."""
        return cls(torch.ones(len(move_CP), 2, device="cpu"), move_CP)

    def rows(self, a: int, b: int) -> Shift:
        """The shift of clients a..b-1."""
        return Shift(self.strength[a:b], self.towards[a:b])

    def apply(self, y_CP: Tensor) -> None:
        """Move the rows in place, if they have not moved yet. All clients are at the same step."""
        if self.strength.any():
            y_CP.add_(self.towards)
            self.strength.zero_()
