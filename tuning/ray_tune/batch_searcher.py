"""A Ray Tune searcher that proposes trials in batches (stages), each after the previous one has ended."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

from ray import cloudpickle
from ray.tune.search import Searcher


class StageSearcher(Searcher):
    """Begins a stage when all trials of the last one have ended, so that their order changes nothing."""

    def __init__(self, metric: str | None, mode: str | None) -> None:
        super().__init__(metric=metric, mode=mode)
        self._queue: list[Any] = []
        self._max_concurrent = math.inf

    def set_max_concurrency(self, max_concurrent: int) -> bool:
        """Take over the limit of a ``ConcurrencyLimiter``, which would go on counting trials that a restart drops."""
        self._max_concurrent = max_concurrent
        return True

    def suggest(self, trial_id: str) -> Any:
        """Return the next configuration; None if the search waits for results, and ``FINISHED`` if it has ended."""
        unfinished = self._count_unfinished()
        if not self._queue and not unfinished:
            self._queue = self._next_stage()
            if not self._queue:
                return Searcher.FINISHED
        if not self._queue or unfinished >= self._max_concurrent:
            return None
        return self._start_trial(trial_id, self._queue.pop(0))

    def save(self, checkpoint_path: str) -> None:
        """Write the state to a file."""
        Path(checkpoint_path).write_bytes(cloudpickle.dumps(vars(self)))

    def _count_unfinished(self) -> int:
        """Return the number of trials that Ray Tune has taken and not yet ended."""
        raise NotImplementedError

    def _next_stage(self) -> list[Any]:
        """Return an entry for each trial of the next stage; [] if there is none."""
        raise NotImplementedError

    def _start_trial(self, trial_id: str, entry: Any) -> dict[str, Any]:
        """Count a trial as unfinished, and return its configuration."""
        raise NotImplementedError
