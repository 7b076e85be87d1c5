"""Timelines of each client's activity in the first rounds of an experiment."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.restart_on_changed_buffers import retry_on_new_shared_state
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.clock.base_classes import SECOND, NoMoreRounds
from raysim._exchange.clock.client_times import ClientTimes
from raysim._exchange.clock.in_flight_clients import BEGIN, CLIENT, END, STATUS, WORKING, InFlightQueue
from raysim._exchange.clock.round_clock import Span, simulated_seconds
from raysim._experiment.simulation import Simulation

MOST = 600  # tasks


@dataclass(frozen=True)
class Timeline:
    """The clients' activities, in seconds of simulated time.

    Args:
        spans: (activity, client, begin, end) in the order in which rounds end, including activities in progress.
        changes: times at which the global model changed.
    """

    spans: list[tuple[str, int, float, float]]
    changes: list[float]


def timeline(simulation: Simulation, rounds: int = 5) -> Timeline:
    """The first rounds of an experiment, run in this process.

    Args:
        simulation: the experiment.
        rounds: number of rounds. An asynchronous rule runs until clients have finished about as many tasks.

    Raises:
        ConfigError: the experiment has no simulated time, or no round can end.
    """
    sim = simulation.replaced(placement=Placement(), rounds=MOST, evaluate_every=MOST, probes=())
    if sim.devices is None and sim.rule.waits:
        raise ConfigError(
            "This experiment has no simulated time. Set devices, for example devices: {speed: LogNormal}."
        )
    return retry_on_new_shared_state(
        lambda found: _record_timeline(start_standalone_coordinator(sim, found=found), rounds)
    )


def _record_timeline(run: Coordinator, rounds: int) -> Timeline:
    tasks = 0
    spans, changes, arrivals = list[tuple[str, int, float, float]](), list[float](), None
    assert run.prepared.times is not None
    try:
        while tasks < min(MOST, rounds * run.prepared.cohort):
            clients = run.clients()
            run.server = run.step(clients=clients)
            changes.append(simulated_seconds(run.server.state))
            if isinstance(clients, Arrivals):
                arrivals, done = clients, clients.done
                spans += _task_spans(
                    arrivals, done.ids_C, done.begin_C, done.end_C, done.waited_C2, run.prepared.times
                )
            else:
                spans += _spans_in_seconds(clients.clock.spans if clients.clock else [])
            tasks += max(1, clients.number)
        if arrivals is not None:
            spans += _task_spans(arrivals, *_tasks_in_flight(arrivals.flight), run.prepared.times)
    except NoMoreRounds as error:
        if not spans:
            raise ConfigError(str(error)) from None
    finally:
        run.worker_group.close()
    return Timeline(spans, changes)


def _task_spans(
    arrivals: Arrivals,
    ids_C: np.ndarray,
    begin_C: np.ndarray,
    end_C: np.ndarray,
    waited_C2: np.ndarray | None,
    times: ClientTimes,
) -> list[tuple[str, int, float, float]]:
    """Return the three phases of each task of an asynchronous rule, with the message sizes of those that arrived."""
    received, sent = arrivals.received, (arrivals.bits_up - arrivals.bits_between) / arrivals.number
    down_C, up_C = (0, 0) if waited_C2 is None else waited_C2.T
    there_C = np.minimum(begin_C + down_C + times.download(ids_C, received), end_C)
    computed_C = np.maximum(there_C, end_C - up_C - times.upload(ids_C, sent))
    moments = [begin_C, there_C, computed_C, end_C]
    names = ("receives", "computes", "sends")
    return _spans_in_seconds(
        [(name, ids_C, a, b) for name, a, b in zip(names, moments, moments[1:], strict=False)]
    )


def _tasks_in_flight(flight: InFlightQueue) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray | None]:
    """Return the busy clients, the start and end of their tasks, and their delays at the server's link."""
    flight.drain()
    tasks = flight.tasks
    at = np.flatnonzero(tasks[:, STATUS] == WORKING)
    waited_C2 = flight.link.waited_K2[at] if flight.link else None
    return tasks[at, CLIENT], tasks[at, BEGIN], tasks[at, END], waited_C2


def _spans_in_seconds(spans: list[Span]) -> list[tuple[str, int, float, float]]:
    return [
        (what, int(client), begin / SECOND, end / SECOND)
        for what, ids_C, begin_C, end_C in spans
        for client, begin, end in zip(ids_C, begin_C, end_C, strict=True)
        if end > begin
    ]
