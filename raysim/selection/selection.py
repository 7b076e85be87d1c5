"""The interface of selections, and users' functions as selections."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import Any, ClassVar

from raysim._core.callable_components import Called, wrap_callable_no_arguments
from raysim._core.plugin import MissingMethod, Plugin
from raysim.selection.pool import Pool


class Selection(Plugin):
    """Chooses the clients of each round. What it needs in later rounds belongs in ``Pool.state``."""

    remembers: ClassVar[bool] = True
    """The server keeps each client's history for it, in 25 bytes that are copied in every round."""

    work_follows_cohort: ClassVar[bool] = False
    """The clients' work is in proportion to ``Simulation.cohort``. Subclasses do not inherit this."""

    needs_smaller_cohort: ClassVar[bool] = False
    """It has no effect if the cohort is all clients. Subclasses do not inherit this."""

    gives_no_weights: ClassVar[bool] = False
    """It returns only clients, so under a privacy mechanism they weigh the same. Subclasses do not inherit this."""

    may_choose_nobody: ClassVar[bool] = False
    """An empty cohort is part of the method, and needs no warning. Subclasses do not inherit this."""

    def choose(self, pool: Pool) -> Iterable[int] | Iterable[str]:
        """Return available clients in any order. There may be more or fewer than ``pool.size``.

        They are numbers or names in a list, set, array or tensor, or a mask [N]. A dictionary gives each of them a
        weight, which takes the place of its number of examples in this round's means. With none the round is skipped.
        A client that is listed twice trains twice, on other batches, and counts as two in means and bits.

        Args:
            pool: the clients, and what the server knows of them.
        """
        raise MissingMethod.of(self, "choose")

    def fit(self, clients: int, cohort: int) -> None:
        """Raise ConfigError if it cannot choose a cohort of this size from so many clients."""


class OwnSelection(Called, Selection):
    """Base class of selections that call a user's function with the pool. Its other parameters become the fields."""

    _first: ClassVar[tuple[str, ...]] = ("pool",)

    def choose(self, pool: Pool) -> Iterable[int] | Iterable[str]:
        """Call the function."""
        return type(self).thing(pool, **self._arguments())


def as_selection(value: Any) -> Any:
    """Convert a function to a selection; leave other values unchanged."""
    return wrap_callable_no_arguments(value, OwnSelection) if inspect.isfunction(value) else value
