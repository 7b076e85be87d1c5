"""A searcher for Ray Tune that proposes no configuration twice; Optuna or a user's searcher does the choosing."""

from __future__ import annotations

import itertools
import json
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ray.tune.search import Searcher

from ..search.spaces import Listed, Range, Space, share
from .result_callbacks import can_start_another_trial

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition

Point = dict[str, Any]

STARTUP = 10
"""Searchers draw at random until they have about so many results, so these trials need not wait for each other."""
ATTEMPTS = 4
"""Proposals that may all be known, before a new configuration is drawn at random."""


class Waiting(Exception):
    """A searcher needs more results before it can propose again."""


class Proposals(Searcher):
    """Proposes the configurations of a sweep.

    Args:
        definition: the sweep.
        known: configurations of earlier runs with their objectives, from which the search learns.
        first: configurations to run before any is drawn, since some of their seeds have run.
    """

    def __init__(
        self, definition: SweepDefinition, known: list[tuple[Point, float]], first: list[Point]
    ) -> None:
        super().__init__(metric="objective", mode=definition.mode)
        self._seed = definition.block.seed + len(known)  # the same seed would draw the same values
        # Coded, since the user's parts may not be fit to pickle.
        self._spaces = {path: _encode_space(space) for path, space in definition.spaces.items()}
        self._first = list(first)
        self._seen = {json.dumps(point) for point in (*first, *(point for point, _ in known))}

    def set_search_properties(
        self, metric: str | None, mode: str | None, config: dict[str, Any], **_: Any
    ) -> bool:
        """Accept Tune's settings, which are the sweep's."""
        return True

    def suggest(self, trial_id: str) -> Any:
        """Return a new configuration; None if it should wait for more results."""
        if not self._first and len(self._seen) >= STARTUP and not can_start_another_trial():
            return None
        try:
            proposed = None if self._first else self._propose(trial_id)
        except Waiting:
            return None
        point = proposed or (self._first.pop(0) if self._first else next(self._untried_points(), None))
        if point is None:
            return Searcher.FINISHED
        if proposed is None:
            self._note_other(trial_id, point)
        self._seen.add(json.dumps(point))
        return {"point": point}

    def save(self, checkpoint_path: str) -> None:
        """Write the state, as part of Tune's snapshot."""
        Path(checkpoint_path).write_bytes(pickle.dumps(vars(self)))

    def restore(self, checkpoint_path: str) -> None:
        """Read what ``save`` wrote."""
        vars(self).update(pickle.loads(Path(checkpoint_path).read_bytes()))

    def _propose(self, trial_id: str) -> Point | None:
        """Return a configuration that has not been seen; None if a few attempts find none."""
        raise NotImplementedError

    def _note_other(self, trial_id: str, point: Point) -> None:
        """Note a trial that ``_propose`` has not chosen."""

    def _untried_points(self) -> Iterator[Point]:
        """Yield new configurations: drawn at random, and then in order, since few may be left."""
        draws = range(len(self._seen) * 100, (len(self._seen) + 1) * 100)
        drawn = (
            {path: s.draw(share(self._seed, path, i)) for path, s in self._spaces.items()} for i in draws
        )
        yield from (point for point in drawn if json.dumps(point) not in self._seen)
        every = itertools.product(
            *(_first_grid_values(space, len(self._seen) + 1) for space in self._spaces.values())
        )
        listed = (dict(zip(self._spaces, values, strict=True)) for values in every)
        yield from (point for point in listed if json.dumps(point) not in self._seen)


def _encode_space(space: Space) -> Space:
    return Listed(tuple(space.every())) if isinstance(space, Listed) else space


def _first_grid_values(space: Space, most: int) -> list[Any]:
    if not isinstance(space, Range):
        return list(space.values)
    step = space.step or (1 if space.whole else space.high - space.low)
    return [space.round_value(space.low + i * step) for i in range(most)]
