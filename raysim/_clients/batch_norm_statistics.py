"""The running statistics (of batch normalisation) of a block's clients in one exchange.

Models that clients keep have their own statistics, which are trained and mixed with them. For the global model, the
clients' changes are collected here, whatever the rule does with its rows (see ``batch_norm_averaging.py``).
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.client_state import ClientState
from raysim._clients.row_layout import Layout


class BlockStatistics:
    """Follows how clients change running statistics. It does nothing for networks that have none.

    Args:
        layout: the columns of a row.
        state: the rows that the clients keep.
        begun: the statistics of the global model after the round's earlier steps, [S], or [C, S] in a stack of trials;
            None if they travel in the rows like parameters.
        latest: the same after gradients on all examples too; None if no earlier exchange has changed any.
    """

    def __init__(
        self, layout: Layout, state: ClientState, begun: Tensor | None, latest: Tensor | None = None
    ) -> None:
        self._clients = state.clients
        self._latest = latest
        self._layout, self._state, self._begun = layout, state, begun
        self._last = slice(layout.P - layout.statistics, None)
        self._moved_CS: Tensor | None = None
        self._trained = False
        self._end_CS: Tensor | None = None  # after the last training
        self._has_other_start = False  # than the global model's statistics
        self.returns_model = False
        """True once ``put_into`` has found the trained model in the place of the changes."""
        self.in_phases = False
        """True once a rule trains in phases, whose changes add up if each begins where the last one ended."""
        self._counted: set[tuple[int | None, int | None]] = set()  # (model that clients keep, step)

    def before(self, start: Tensor) -> Tensor | None:
        """Return the statistics before the phases that have led to ``start``, [C, S]; None if none have."""
        if not self.in_phases or self._end_CS is None or self._moved_CS is None:
            return None
        return self._end_CS - self._moved_CS if torch.equal(start[..., self._last], self._end_CS) else None

    def continue_from(self, start: Tensor, inplace: bool) -> Tensor:
        """Return the start of a training with the statistics of earlier exchanges, which the rule has not seen."""
        if (
            self._latest is None
            or self._begun is None
            or self._state.holds(start)
            or self.before(start) is not None
        ):
            return start
        if not inplace:
            start = start.expand(self._clients, -1) if self._begun.dim() > 1 else start
            start = start.clone(memory_format=torch.contiguous_format)
        start[..., self._last] = self._begun
        return start

    def fill_missing(self, at: Tensor) -> Tensor:
        """Return models with the latest statistics where they have only zeros, as a mean of trained models has."""
        if self._latest is None or at[..., self._last].any():
            return at
        at = at.expand(self._clients, -1).clone()
        at[:, self._last] = self._latest
        return at

    def without_step(self, at: Tensor) -> None:
        """Note that none of these clients takes a step. Other blocks may, and all must send the same parts."""
        if self._begun is not None and not self._layout.personal and not self._state.holds(at):
            self._record_change(self._begun.new_zeros(0, self._layout.statistics))

    def trained(self, start: Tensor, x_CP: Tensor, before_CS: Tensor | None = None) -> None:
        """Note the changes in local training from ``start`` to ``x_CP``, which replace those of single gradients."""
        if self._begun is not None and not self._state.holds(start):
            self._end_CS = x_CP[:, self._last].clone()
            self._moved_CS = self._end_CS - (start[..., self._last] if before_CS is None else before_CS)
            self._trained = True
            if before_CS is None:
                start_S = start[..., self._last]
                self._has_other_start = bool(start_S.any()) and not bool((start_S == self._begun).all())

    def update(self, start: Tensor, change: Callable[[Tensor], Tensor]) -> Tensor:
        """Return ``change(start)``, [C, P], with zeros in place of the changes of the server's statistics."""
        if self._begun is None or self._state.holds(start):
            return change(start)
        earlier_CS = None if self.before(start) is None else self._moved_CS
        start = start.expand(len(self._begun), -1) if self._begun.dim() > start.dim() else start
        start = start.clone(memory_format=torch.contiguous_format)
        start[..., self._last] = self._begun  # the rule may have changed them
        if earlier_CS is not None:
            start[:, self._last] += earlier_CS
        change_CP = change(start)
        if earlier_CS is not None:
            change_CP[:, self._last] += earlier_CS
        self._end_CS = None
        self._moved_CS, self._trained = change_CP[:, self._last].clone(), True
        change_CP[:, self._last] = 0
        return change_CP

    def for_gradient(
        self, at: Tensor, at_CP: Tensor, step: int | None, again: bool
    ) -> tuple[Tensor, Callable[[Tensor], object] | None]:
        """Return the models for a gradient, and a function that takes the statistics after it; None to drop them.

        Each step's batch changes them once, however often a rule uses it. After local training nothing changes the
        server's, and gradients change none if layers are personal.

        Args:
            at: the point that the rule gave.
            at_CP: the whole models of the clients that take the step, which are the first of the block.
            step: see ``Cohort.gradient``.
            again: see ``Cohort.gradient``.
        """
        if not self._layout.statistics or self._layout.personal:
            return at_CP, None
        if self._state.holds(at):
            return at_CP, at[: len(at_CP), self._last].copy_ if self._first(id(at), step) else None
        if self._begun is None or self._trained or (again if step is None else not self._first(None, step)):
            return at_CP, None
        begun = self._begun[: len(at_CP)] if self._begun.dim() > 1 else self._begun
        at_CP = at_CP.clone()
        at_CP[:, self._last] = begun if self._moved_CS is None else begun + self._moved_CS[: len(at_CP)]
        if step is None and self._moved_CS is None and self._latest is not None:
            at_CP[:, self._last] = self._latest
        return at_CP, lambda after_CS: self._record_change(after_CS - begun)

    def _first(self, model: int | None, step: int | None) -> bool:
        new = (model, step) not in self._counted
        self._counted.add((model, step))
        return new

    def _record_change(self, moved_CS: Tensor) -> None:
        if self._moved_CS is None:
            self._moved_CS = F.pad(moved_CS, (0, 0, 0, self._clients - len(moved_CS)))
        else:
            self._moved_CS[: len(moved_CS)] = moved_CS

    def put_into(self, parts: tuple[Tensor, ...]) -> tuple[tuple[Tensor, ...], int | None]:
        """Put the changes into the last columns of the first part that is as long as the model, if there are any.

        Rows that clients keep are the last choice, and their models keep their own statistics.

        Returns:
            The parts, and the position of that one.
        """
        if self._moved_CS is None:
            return parts, None
        places = [place for place, part in enumerate(parts) if part.shape[1:] == (self._layout.P,)]
        places = [place for place in places if not self._state.holds(parts[place], "model")]
        if not places:
            return parts, None
        place = min(places, key=lambda place: self._state.holds(parts[place]))
        moved_CS = self._moved_CS
        if self._end_CS is not None and self._begun is not None:
            last_CS = parts[place][:, self._last]
            self.returns_model = torch.allclose(last_CS, self._end_CS.to(last_CS), 0, 0, equal_nan=True)
            if self.returns_model and self._has_other_start:
                moved_CS = self._end_CS - self._begun
        part = torch.cat([self._layout.trained(parts[place]), moved_CS], 1)
        return (*parts[:place], part, *parts[place + 1 :]), place
