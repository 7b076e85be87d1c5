"""Runs the rounds of a prepared experiment without evaluating them, so that two ways to run them can be compared."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from raysim._clients.hardware import global_random_generators
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.measuring.examples_seen import examples_seen
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.worker_group import RunWorkerGroup
from raysim._core.server_state import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._experiment.storage import checkpoint

Watch = Callable[[Clients | Arrivals, Server, Server], object]
"""Is called with a round's cohort, and with the server before and after the round."""


class RoundsResult(NamedTuple):
    """The server after some rounds, and what each of them measured and counted."""

    server: Server
    rounds: list[dict[str, float]]


def run_all_rounds(
    prepared: PreparedExperiment,
    worker_group: RunWorkerGroup,
    start: Server | None = None,
    watch: Watch | None = None,
) -> RoundsResult:
    """Run all rounds, from the initial model or another one, on a worker group that forgets its rows first."""
    worker_group.load_rows([])
    return _continue_rounds(
        prepared,
        worker_group,
        RoundsResult(start or Server(prepared.initial()), []),
        prepared.simulation.rounds,
        watch,
    )


def run_with_interruptions(
    prepared: PreparedExperiment,
    worker_groups: Sequence[RunWorkerGroup],
    folder: Path,
    every: int,
    forget: Callable[[], None] = lambda: None,
) -> RoundsResult:
    """Run all rounds on one worker group after the other, each from the checkpoint of the last.

    Args:
        prepared: the experiment.
        worker_groups: the last one runs to the end.
        folder: for the checkpoints.
        every: rounds on each of the others.
        forget: removes what a new process would not have.
    """
    worker_groups[0].load_rows([])
    played = _continue_rounds(prepared, worker_groups[0], RoundsResult(Server(prepared.initial()), []), every)
    for number, (last, worker_group) in enumerate(itertools.pairwise(worker_groups), 2):
        saved = checkpoint.save(folder, played.server, last.save_rows, {})
        forget()
        worker_group.load_rows(saved.rows())
        until = prepared.simulation.rounds if number == len(worker_groups) else number * every
        played = _continue_rounds(
            prepared, worker_group, RoundsResult(saved.server(prepared.P), played.rounds), until
        )
    return played


def _continue_rounds(
    prepared: PreparedExperiment,
    worker_group: RunWorkerGroup,
    played: RoundsResult,
    until: int,
    watch: Watch | None = None,
) -> RoundsResult:
    sim = prepared.simulation
    run = Coordinator(prepared, worker_group)
    run.server = played.server
    rounds = list(played.rounds)
    while run.server.round < until:
        before = run.server
        with global_random_generators.seed_generators_inside(sim.seed, before.round, "server"):
            clients = run.clients()
            run.probe(clients, after=False)
            run.server = run.step(before, clients)
            run.probe(clients, after=True)
        examples = examples_seen(clients, sim.local, prepared.shards)
        counts = {"bits_up": clients.bits_up, "bits_down": clients.bits_down, "examples_seen": examples}
        rounds.append(clients.measured() | counts)
        if watch:
            watch(clients, before, run.server)
    return RoundsResult(run.server, rounds)
