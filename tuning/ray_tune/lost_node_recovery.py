"""Makes Ray Tune continue trials whose machines are lost, and no others, and keep the processes that are starting."""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from ray.exceptions import OutOfMemoryError, RayError, RayTaskError
from ray.tune.experiment import Trial
from ray.tune.schedulers import PopulationBasedTraining

from raysim._actors.cluster import ray_internals
from raysim._actors.cluster.placement_groups import actor_start_failure_reason
from raysim._coordinator.worker_group import HostLost

from .reported_metric import has_fresh_objective

NODE, PROCESS = "lost its node", "lost its process"
RETRIES = {NODE: 10, PROCESS: 1}
"""How often a trial continues from the same checkpoint. A process that dies twice there has itself to blame."""
PATIENCE = 60.0
"""Seconds that a trial waits for its own process to start, if another is idle. Its node may have been lost."""


def loss(error: Exception | None) -> str | None:
    """Return what a trial has lost; None if it has failed by its own fault."""
    if error is None or actor_start_failure_reason(error):
        return None
    cause = error.cause if isinstance(error, RayTaskError) else error
    if getattr(cause, "preempted", False):
        return NODE
    if isinstance(cause, OutOfMemoryError) or "worker process has died" in str(cause):
        return PROCESS
    return NODE if isinstance(cause, (RayError, HostLost)) else None


@contextlib.contextmanager
def retry_lost_trials(tell: Callable[[Any, str], object]) -> Iterator[None]:
    """Within this context the cause of a failure decides on a retry. Tune's ``max_failures`` counts all alike.

    Args:
        tell: called with each trial that continues, and what it has lost.
    """
    ray_internals.require_tune_fields()
    handle_error, pause_trial = ray_internals.handle_error, ray_internals.pause_trial
    task_failure = ray_internals.trial_task_failure
    losses: Counter[tuple[str, str | None, str | None]] = Counter()

    def decide(trial: Any, exc: Any = None) -> None:
        lost = loss(exc)
        key = trial.trial_id, lost, trial.checkpoint and trial.checkpoint.path
        losses[key] += 1
        if lost and losses[key] <= RETRIES[lost]:
            tell(trial, lost)  # Tune continues a trial that has no failure on record
        else:
            handle_error(trial, exc)

    def fail(self: Any, trial: Any, exception: Exception) -> None:
        if trial in self._resetting_trials and trial not in self._trial_to_actor:
            # Tune reports the death of a reused actor twice, and would end the trial that it has just queued again.
            self._resetting_trials.remove(trial)
        else:
            task_failure(self, trial, exception)

    def pause(self: Any, trial: Any, should_checkpoint: bool = True) -> None:
        pause_trial(self, trial, should_checkpoint)
        if not should_checkpoint:
            # PBT may replace a trial while it saves. Tune then notes "stop", and would do so at its next checkpoint.
            self._cached_trial_decisions.pop(trial.trial_id, None)

    with (
        ray_internals.NAMES.replace("handle_error", decide),
        ray_internals.NAMES.replace("trial_task_failure", fail),
        ray_internals.NAMES.replace("pause_trial", pause),
    ):
        yield


@contextlib.contextmanager
def keep_starting_processes() -> Iterator[None]:
    """Within this context a trial whose process is starting waits for it, and leaves an idle one to the next trial.

    Tune would abandon the starting process, which holds its resources until it has started. The next trial would then
    reserve more than the sweep's limit, and the autoscaler would add a machine.
    """
    ray_internals.require_tune_fields()
    reuse_actor = ray_internals.reuse_actor
    deadlines: dict[Any, float] = {}

    def reuse(self: Any, trial: Any) -> bool:
        own = self._trial_to_actor.get(trial)
        if own and trial not in self._resetting_trials and self._actor_manager.is_actor_started(own):
            deadline = deadlines.setdefault(own, time.monotonic() + PATIENCE)
            if time.monotonic() < deadline:
                return False
        return reuse_actor(self, trial)

    with ray_internals.NAMES.replace("reuse_actor", reuse):
        yield


class LastingPBT(PopulationBasedTraining):
    """Ray's synchronous population-based training, for trials that may fail or lose their node."""

    def on_trial_add(self, tune_controller: Any, trial: Any) -> None:
        """Add a trial. One that continues keeps its state: Ray would take it for one at round 0."""
        if trial not in self._trial_state:
            super().on_trial_add(tune_controller, trial)

    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        """Let a trial wait for the others only in a round in which it was measured."""
        return (
            super().on_trial_result(tune_controller, trial, result)
            if has_fresh_objective(result)
            else self.CONTINUE
        )

    def choose_trial_to_run(self, tune_controller: Any) -> Any:
        """Return the next trial. If the last one that all waited for has failed, Ray would let them wait for ever."""
        live = [trial for trial in tune_controller.get_trials() if not trial.is_finished()]
        all_wait = live and all(trial.status == Trial.PAUSED for trial in live)
        if all_wait and super().choose_trial_to_run(tune_controller) is None:
            barrier = self._next_perturbation_sync
            self.on_trial_result(tune_controller, live[-1], live[-1].last_result)
            self._next_perturbation_sync = max(
                self._next_perturbation_sync, barrier + self._perturbation_interval
            )
        return super().choose_trial_to_run(tune_controller)
