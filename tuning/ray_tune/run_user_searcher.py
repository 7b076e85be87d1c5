"""Runs a searcher or a scheduler of Ray Tune that the user has built.

Both work on copies. They hear a trial's mean over seeds under their own metric's name, and ``training_iteration``
counts rounds.
"""

from __future__ import annotations

import contextlib
import copy
import json
from typing import TYPE_CHECKING, Any

from ray import tune
from ray.tune.schedulers import TrialScheduler
from ray.tune.search import Searcher
from ray.tune.utils import flatten_dict

from raysim._core.plugin import ConfigError

from ..search.spaces import Listed, Space
from .deduplicating_searcher import ATTEMPTS, Point, Proposals, Waiting
from .reported_metric import has_fresh_objective

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition


def _add_standard_tune_keys(result: dict[str, Any], metric: str) -> dict[str, Any]:
    if "objective" not in result:
        return result
    return result | {metric: result["objective"], "training_iteration": result["round"]}


class GivenSearch(Proposals):
    """Lets a user's searcher propose the configurations of a sweep; further arguments as for ``Proposals``."""

    def __init__(
        self,
        searcher: Searcher,
        definition: SweepDefinition,
        known: list[tuple[Point, float]],
        first: list[Point],
    ) -> None:
        super().__init__(definition, known, first)
        self._searcher = copy.deepcopy(searcher)
        self._name = searcher.metric or "objective"
        domains = {path: _to_tune_domain(space) for path, space in self._spaces.items()}
        self._searcher.set_search_properties(self._name, definition.mode, domains)
        for point, value in known:
            with contextlib.suppress(NotImplementedError):  # it then learns from the new trials alone
                self._searcher.add_evaluated_point(point, value)
        self._ids: dict[str, str] = {}  # the searcher's, by Tune's id of a trial under way

    def on_trial_complete(
        self, trial_id: str, result: dict[str, Any] | None = None, error: bool = False
    ) -> None:
        """Tell the searcher the result of a trial."""
        if trial_id in self._ids:
            self._searcher.on_trial_complete(
                self._ids.pop(trial_id), result and _add_standard_tune_keys(result, self._name), error
            )

    def _propose(self, trial_id: str) -> Point | None:
        for attempt in range(ATTEMPTS):
            own_id = f"{trial_id}-{attempt}"
            config: Any = self._searcher.suggest(own_id)
            if config is None:
                raise Waiting
            if config == Searcher.FINISHED:
                return None
            point = self._config_to_point(flatten_dict(config, delimiter="."))
            if json.dumps(point) not in self._seen:
                self._ids[trial_id] = own_id
                return point
            self._searcher.on_trial_complete(own_id, error=True)
        return None

    def _config_to_point(self, config: dict[str, Any]) -> Point:
        if config.keys() != self._spaces.keys():
            raise ConfigError(
                f"{type(self._searcher).__name__} proposes {', '.join(config)}, but the sweep varies "
                f"{', '.join(self._spaces)}. Build the searcher without a space of its own."
            )
        plain = {path: value.item() if hasattr(value, "item") else value for path, value in config.items()}
        return {
            path: plain[path] if isinstance(s, Listed) else s.round_value(plain[path])
            for path, s in self._spaces.items()
        }


def _to_tune_domain(space: Space) -> Any:
    if isinstance(space, Listed):
        return tune.choice(list(space.values))
    if space.whole:
        return (tune.lograndint if space.log else tune.randint)(int(space.low), int(space.high) + 1)
    return (tune.loguniform if space.log else tune.uniform)(space.low, space.high)


class GivenScheduler(TrialScheduler):
    """Passes a user's scheduler the results of rounds in which the metric was measured.

    Args:
        scheduler: the user's.
        mode: "min" or "max".
    """

    _supports_buffered_results = False

    def __init__(self, scheduler: TrialScheduler, mode: str) -> None:
        super().__init__()
        self._scheduler = copy.deepcopy(scheduler)
        has_mode = getattr(scheduler, "_mode", None) is not None  # it would refuse to get one again
        self._scheduler.set_search_properties(
            None if scheduler.metric else "objective", None if has_mode else mode
        )
        self._name = self._scheduler.metric or "objective"

    def on_trial_add(self, tune_controller: Any, trial: Any) -> None:
        """Add a trial."""
        self._scheduler.on_trial_add(tune_controller, trial)

    def on_trial_error(self, tune_controller: Any, trial: Any) -> None:
        """Note a failure."""
        self._scheduler.on_trial_error(tune_controller, trial)

    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        """Decide whether a trial continues, if it was measured in this round."""
        if not has_fresh_objective(result):
            return self.CONTINUE
        return self._scheduler.on_trial_result(
            tune_controller, trial, _add_standard_tune_keys(result, self._name)
        )

    def on_trial_complete(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> None:
        """Note the end of a trial."""
        self._scheduler.on_trial_complete(tune_controller, trial, _add_standard_tune_keys(result, self._name))

    def on_trial_remove(self, tune_controller: Any, trial: Any) -> None:
        """Note that a trial that waits is removed."""
        self._scheduler.on_trial_remove(tune_controller, trial)

    def choose_trial_to_run(self, tune_controller: Any) -> Any:
        """Return the next trial."""
        return self._scheduler.choose_trial_to_run(tune_controller)

    def debug_string(self) -> str:
        """Return the scheduler's state in words."""
        return self._scheduler.debug_string()
