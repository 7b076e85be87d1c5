"""Optuna's search (TPE) for Ray Tune, which draws no configuration twice."""

from __future__ import annotations

import itertools
import json
import logging
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import optuna
from optuna.distributions import BaseDistribution, CategoricalDistribution, FloatDistribution, IntDistribution
from optuna.trial import TrialState
from ray.tune.search import Searcher

from ..spaces import Listed, Range, Space, share
from .callbacks import admits_more

if TYPE_CHECKING:
    from ..definition import SweepDefinition

Point = dict[str, Any]

STARTUP = 10
"""Optuna draws at random until it has so many results, so these trials need not wait for each other."""
ATTEMPTS = 4
"""Proposals that may all be known, before a new configuration is drawn at random."""


class Search(Searcher):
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
        logging.getLogger("optuna").setLevel(logging.WARNING)
        self._seed = definition.block.seed + len(known)  # the same seed would draw the same values
        # Coded, since the user's parts may not be fit to pickle.
        self._spaces = {path: _coded_space(space) for path, space in definition.spaces.items()}
        self._distributions = {path: _distribution(space) for path, space in self._spaces.items()}
        self._study = optuna.create_study(
            sampler=optuna.samplers.TPESampler(seed=self._seed, n_startup_trials=STARTUP),
            direction="minimize" if definition.mode == "min" else "maximize",
        )
        for point, value in known:
            params = self._as_params(point)
            self._study.add_trial(
                optuna.create_trial(params=params, distributions=self._distributions, value=value)
            )
        self._first = list(first)
        self._seen = {json.dumps(point) for point in (*first, *(point for point, _ in known))}
        self._numbers: dict[str, int] = {}  # Optuna's, by Tune's id of a trial under way

    def set_search_properties(
        self, metric: str | None, mode: str | None, config: dict[str, Any], **_: Any
    ) -> bool:
        """Accept Tune's settings, which are the sweep's."""
        return True

    def suggest(self, trial_id: str) -> Any:
        """Return a new configuration; None if it should wait for more results."""
        if not self._first and len(self._seen) >= STARTUP and not admits_more():
            return None
        point = self._first.pop(0) if self._first else self._propose(trial_id) or next(self._unseen(), None)
        if point is None:
            return Searcher.FINISHED
        if trial_id not in self._numbers:
            self._study.enqueue_trial(self._as_params(point))
            self._numbers[trial_id] = self._study.ask(self._distributions).number
        self._seen.add(json.dumps(point))
        return {"point": point}

    def on_trial_complete(
        self, trial_id: str, result: dict[str, Any] | None = None, error: bool = False
    ) -> None:
        """Tell Optuna the result of a trial."""
        number, value = self._numbers.pop(trial_id, None), (result or {}).get("objective")
        if number is not None:
            self._study.tell(number, value, TrialState.FAIL if value is None else TrialState.COMPLETE)

    def save(self, checkpoint_path: str) -> None:
        """Write the state, as part of Tune's snapshot."""
        Path(checkpoint_path).write_bytes(pickle.dumps(vars(self)))

    def restore(self, checkpoint_path: str) -> None:
        """Read what ``save`` wrote."""
        vars(self).update(pickle.loads(Path(checkpoint_path).read_bytes()))

    def _propose(self, trial_id: str) -> Point | None:
        for _ in range(ATTEMPTS):
            trial = self._study.ask(self._distributions)
            point = {path: _value(space, trial.params[path]) for path, space in self._spaces.items()}
            if json.dumps(point) not in self._seen:
                self._numbers[trial_id] = trial.number
                return point
            self._study.tell(trial, state=TrialState.FAIL)  # which the sampler ignores
        return None

    def _unseen(self) -> Iterator[Point]:
        """Yield new configurations: drawn at random, and then in order, since few may be left."""
        draws = range(len(self._seen) * 100, (len(self._seen) + 1) * 100)
        drawn = (
            {path: s.draw(share(self._seed, path, i)) for path, s in self._spaces.items()} for i in draws
        )
        yield from (point for point in drawn if json.dumps(point) not in self._seen)
        every = itertools.product(
            *(_some_values(space, len(self._seen) + 1) for space in self._spaces.values())
        )
        listed = (dict(zip(self._spaces, values, strict=True)) for values in every)
        yield from (point for point in listed if json.dumps(point) not in self._seen)

    def _as_params(self, point: Point) -> dict[str, Any]:
        position = lambda space, value: [json.dumps(each) for each in space.values].index(json.dumps(value))
        spaces = self._spaces.items()
        return {
            path: position(s, point[path]) if isinstance(s, Listed) else point[path] for path, s in spaces
        }


def _coded_space(space: Space) -> Space:
    return Listed(tuple(space.every())) if isinstance(space, Listed) else space


def _distribution(space: Space) -> BaseDistribution:
    """Listed values are drawn by position: to Optuna, 1, 1.0 and True are the same."""
    if isinstance(space, Listed):
        return CategoricalDistribution(range(len(space.values)))
    if space.whole:
        return IntDistribution(int(space.low), int(space.high), log=space.log)
    return FloatDistribution(space.low, space.high, log=space.log)


def _value(space: Space, param: Any) -> Any:
    return space.values[param] if isinstance(space, Listed) else param


def _some_values(space: Space, most: int) -> list[Any]:
    if isinstance(space, Range) and space.whole:
        return list(range(int(space.low), int(space.high) + 1)[:most])
    return list(space.values) if isinstance(space, Listed) else [space.low, space.high]
