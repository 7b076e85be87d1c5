"""Recovers the trials of a search of regimes begun by a release up to format 6, which proposed other configurations."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Callable, Mapping, Sequence

from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.simulation import Simulation

from ..search.configuration_vectors import Point
from ..search.spaces import Space
from ..storage.run_cache import RunCache


class LegacyTrials:
    """The experiments that a release up to 0.6 has stored in a cache of runs."""

    def __init__(self, cache: RunCache) -> None:
        self._cache = cache

    @functools.cached_property
    def _stored_experiments(self) -> list[Simulation]:
        experiments = []
        for text in filter(None, self._cache.legacy_experiment_yamls()):
            with contextlib.suppress(ConfigError):  # its code is gone, so its run is of no use
                experiments.append(Simulation.from_yaml(text))
        return experiments

    def find(
        self, spaces: Mapping[str, Space], make: Callable[[Point, int], Sequence[Simulation]], most: int
    ) -> list[tuple[Point, int]]:
        """Return the configurations whose runs are all stored, each with the rounds of its longest ones.

        Args:
            spaces: the fields that were tuned.
            make: returns the experiments of a configuration with so many rounds.
            most: the limit of rounds.
        """
        lengths: dict[str, set[int]] = {}
        for experiment in self._stored_experiments:
            with contextlib.suppress(ConfigError):  # it is of another variant
                point = {
                    path: space.encode_value(field_type_and_value(experiment, path)[1])
                    for path, space in spaces.items()
                }
                lengths.setdefault(json.dumps(point), {most}).add(min(experiment.rounds, most))
        found = []
        for name, tried in lengths.items():
            point = json.loads(name)
            with contextlib.suppress(ConfigError):
                stored = (
                    rounds for rounds in sorted(tried, reverse=True) if self._cache.has(make(point, rounds))
                )
                found += [(point, rounds)] if (rounds := next(stored, 0)) else []
        return found
