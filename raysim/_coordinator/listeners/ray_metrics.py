"""A run's progress as Ray metrics, for Prometheus.

Metrics have one tag, the run, and never the client, since each value of a tag makes a new time series. Ray exports them
on each node's metrics port as ``ray_<name>`` (counters as ``ray_<name>_total``), about ten seconds late, and drops
gauges soon after their process ends.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from raysim._clients.hardware.malloc_tuning import resident
from raysim._report.events import Ended, Evaluated, Event, Listener, Ready, Resumed, RoundDone

if TYPE_CHECKING:
    from raysim._coordinator.run_outcome import RunningTotals

ASCII = "".join(map(chr, range(32, 127)))  # Ray allows no other characters in tags: "é" becomes "%C3%A9"
PERIOD = 1.0  # minimum seconds between updates, since there may be thousands of rounds per second

GAUGES = {
    "raysim_round": "Rounds done.",
    "raysim_rounds": "Rounds in total.",
    "raysim_loss": "Last finite loss on the test set.",
    "raysim_accuracy": "Accuracy on the test set, from 0 to 1.",
    "raysim_client_updates_per_second": "Client updates per second spent in rounds, since the last update.",
    "raysim_seconds_per_round": "Seconds per round, without evaluation and checkpoints, since the last update.",
    "raysim_coordinator_bytes": "Resident memory of the coordinator's process.",
    "raysim_clients_bytes": "Resident memory of all client actors; memory-mapped data count once per actor.",
}
COUNTERS = {
    "raysim_client_updates": "Client updates, including those of repeated rounds.",
    "raysim_bits_up": "Bits sent from clients to the server.",
    "raysim_bits_down": "Bits sent from the server to clients.",
}


def prometheus_metric_names() -> set[str]:
    """Return the metrics' names in Prometheus."""
    return {f"ray_{name}" for name in GAUGES} | {f"ray_{name}_total" for name in COUNTERS}


class Telemetry(Listener):
    """Exports a run's progress as Ray metrics, at most once per ``PERIOD``.

    Args:
        run: the run's name, the only tag.
        clock: returns increasing seconds.
    """

    def __init__(self, run: str, clock: Callable[[], float] = time.monotonic) -> None:
        from ray.util import metrics

        self.clock, self.due = clock, -math.inf
        self.tags = {"run": quote(run, safe=ASCII, errors="surrogateescape")}
        self.gauges = {name: metrics.Gauge(name, text, ("run",)) for name, text in GAUGES.items()}
        self.counters = {name: metrics.Counter(name, text, ("run",)) for name, text in COUNTERS.items()}
        self.latest: dict[str, float] = {}
        self.round = 0
        self.seen: dict[str, float] = dict.fromkeys(
            ("round", "client_updates", "bits_up", "bits_down", "seconds"), 0
        )
        self.more = dict.fromkeys(self.seen, 0.0)  # since the last update
        self.asked: list[Any] = []  # pending replies of client actors

    def on_event(self, event: Event, run: Any = None) -> None:
        """Handle an event, and update the metrics if an update is due."""
        if isinstance(event, (Evaluated, RoundDone, Resumed)):
            self._increment_counters(event.round, run.tally, again=isinstance(event, Resumed))
        if isinstance(event, Ended):  # the process ends soon
            self._export([])
            return
        if isinstance(event, Ready):
            self.latest["raysim_rounds"] = event.rounds
        if isinstance(event, Evaluated):
            known = {name: event.numbers[name] for name in ("loss", "accuracy") if name in event.numbers}
            self.latest |= {f"raysim_{name}": value for name, value in known.items()}
        now = self.clock()
        if now >= self.due:
            self.due = now + PERIOD
            self._export(getattr(run.worker_group, "actors", []))

    def _increment_counters(self, round: int, tally: RunningTotals, again: bool) -> None:
        """Add the work done since the last event; none if the run went back to an earlier round."""
        now: dict[str, float] = {
            name: round if name == "round" else getattr(tally, name) for name in self.seen
        }
        if not again and round >= self.round:
            self.more = {name: self.more[name] + now[name] - self.seen[name] for name in now}
        self.seen, self.round = now, round

    def _export(self, actors: list[Any]) -> None:
        more, self.more = self.more, dict.fromkeys(self.seen, 0.0)
        self.latest["raysim_round"] = self.round
        if more["seconds"] > 0 and more["round"] > 0:
            self.latest["raysim_client_updates_per_second"] = more["client_updates"] / more["seconds"]
            self.latest["raysim_seconds_per_round"] = more["seconds"] / more["round"]
        for name, counter in self.counters.items():
            if (number := more[name.removeprefix("raysim_")]) > 0:
                counter.inc(number, self.tags)
        self.latest["raysim_coordinator_bytes"] = resident()
        self._poll_actor_memory(actors)
        for name, value in self.latest.items():
            if math.isfinite(value):  # Ray drops others
                self.gauges[name].set(value, self.tags)

    def _poll_actor_memory(self, actors: list[Any]) -> None:
        """Collect the memory that client actors reported since the last call, and ask again without blocking."""
        import ray
        from ray.exceptions import RayError

        try:
            done, busy = (
                ray.wait(self.asked, num_returns=len(self.asked), timeout=0) if self.asked else ([], [])
            )
            if done and not busy:
                self.latest["raysim_clients_bytes"] = sum(ray.get(done))
            if not busy:
                self.asked = [actor.resident.remote() for actor in actors]
        except RayError:  # an actor died; the worker group replaces it
            self.asked = []


def name_of(folder: Any, otherwise: str) -> str:
    """Return a run's name, which is the name of its folder (a path or URL) if it has one."""
    return str(folder or "").rstrip("/").rpartition("/")[2] or otherwise or "run"
