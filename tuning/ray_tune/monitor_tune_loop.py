"""Watches Ray Tune's loop: says what trials wait for, and ends it early with a snapshot from which it resumes."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Iterator
from typing import Any

import ray

from raysim._actors.cluster import capacity, ray_internals, reservations
from raysim._coordinator.listeners.events import stop_gracefully_on_signal
from raysim._core.plugin import ConfigError

GRACE = 10.0
"""Seconds after a signal in which running trials may reach a checkpoint. Slurm usually kills after 30."""


class Supervisor:
    """Decides when Ray Tune's loop ends.

    Args:
        wait: for the resources of one trial.
        concurrent: the number of trials that the user wants at once, if any.

    Attributes:
        error: why the sweep cannot continue; None if it can.
        stepped: True once the loop has begun.
    """

    def __init__(self, wait: reservations.ResourceWait, concurrent: int | None = None) -> None:
        self._concurrent = concurrent
        self._grows = capacity.growth() is not None
        self._pending = self._running = 0
        self.error: BaseException | None = None
        self.stepped = False
        self._wait = wait
        self._end = threading.Event()
        self._deadline = math.inf
        self._unsaved: set[str] = set()  # trials that ran when the signal came
        self._next_look = 0.0
        self._earlier = set(ray.util.placement_group_table())  # this program's other work among them

    @property
    def is_stopping(self) -> bool:
        """True after Ctrl-C or a signal."""
        return self._deadline < math.inf

    @contextlib.contextmanager
    def handle_signals(self) -> Iterator[None]:
        """Replace Tune's signal handlers, which would end trials without a checkpoint and stay installed."""
        with (
            ray_internals.NAMES.replace("catch_signals", lambda: self._end),
            stop_gracefully_on_signal(self._stop),
        ):
            yield

    def _stop(self) -> None:
        self._deadline = time.monotonic() + GRACE

    def fail(self, error: BaseException) -> None:
        """End the loop because of an error."""
        self.error = self.error or error
        self._end.set()

    def admit(self) -> bool:
        """Return whether a search may propose one more trial now, and count it if so.

        A trial that waits was chosen without the newest results. But the autoscaler hears only of those that wait, so
        on a cluster that can grow, as many may wait as run.
        """
        most = max(1, self._running) if self._grows else 1
        is_admitted = self._concurrent is not None or self._pending < most
        self._pending += is_admitted
        return is_admitted

    def note_checkpoint(self, trial: Any) -> None:
        """Note a trial's checkpoint."""
        self._unsaved.discard(trial.trial_id)

    def step(self, trials: list[Any]) -> None:
        """Look at the trials after a step of the loop."""
        running = {trial.trial_id for trial in trials if trial.status == "RUNNING"}
        self._running, self._pending = len(running), sum(trial.status == "PENDING" for trial in trials)
        now = time.monotonic()
        if self.is_stopping:
            if not self._unsaved & running or now > self._deadline:
                self._end.set()
            return
        self._unsaved = running
        if running or not self.stepped:
            self._wait.reset()
        elif now >= self._next_look:
            self._next_look = now + reservations.LOOK
            self._check_pending_placement()
        self.stepped = True

    def _check_pending_placement(self) -> None:
        job = ray.get_runtime_context().get_job_id()
        groups = ray.util.placement_group_table().items()
        # The id of a placement group ends with that of its job.
        own = [group for id, group in groups if id.endswith(job) and id not in self._earlier]
        states = {group["state"] for group in own} - {"REMOVED"}
        if not states or "CREATED" in states:  # a trial is starting
            self._wait.reset()
            return
        try:
            self._wait.check()
        except ConfigError as error:
            self.fail(error)
