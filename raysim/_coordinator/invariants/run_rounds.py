"""Runs the rounds of a prepared experiment without evaluating them, so that two ways to run them can be compared."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from raysim._clients.hardware import global_generators
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.measuring.examples_seen import examples_seen
from raysim._coordinator.prepare import Prepared
from raysim._coordinator.worker_group import RunFleet
from raysim._core.server import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients import Clients
from raysim._experiment.storage import checkpoint

Watch = Callable[[Clients | Arrivals, Server, Server], object]
"""Is called with a round's cohort, and with the server before and after the round."""


class Play(NamedTuple):
    """The server after some rounds, and what each of them measured and counted."""

    server: Server
    rounds: list[dict[str, float]]


def play(ready: Prepared, fleet: RunFleet, start: Server | None = None, watch: Watch | None = None) -> Play:
    """Run all rounds, from the initial model or another one, on a fleet that forgets its rows first."""
    fleet.load_rows([])
    return _go_on(ready, fleet, Play(start or Server(ready.initial()), []), ready.simulation.rounds, watch)


def play_interrupted(
    ready: Prepared,
    fleets: Sequence[RunFleet],
    folder: Path,
    every: int,
    forget: Callable[[], None] = lambda: None,
) -> Play:
    """Run all rounds on one fleet after the other, each from the checkpoint of the last.

    Args:
        ready: the experiment.
        fleets: the last one runs to the end.
        folder: for the checkpoints.
        every: rounds on each of the others.
        forget: removes what a new process would not have.
    """
    fleets[0].load_rows([])
    played = _go_on(ready, fleets[0], Play(Server(ready.initial()), []), every)
    for number, (last, fleet) in enumerate(itertools.pairwise(fleets), 2):
        saved = checkpoint.save(folder, played.server, last.save_rows, {})
        forget()
        fleet.load_rows(saved.rows())
        until = ready.simulation.rounds if number == len(fleets) else number * every
        played = _go_on(ready, fleet, Play(saved.server(ready.P), played.rounds), until)
    return played


def _go_on(ready: Prepared, fleet: RunFleet, played: Play, until: int, watch: Watch | None = None) -> Play:
    sim = ready.simulation
    run = Coordinator(ready, fleet)
    run.server = played.server
    rounds = list(played.rounds)
    while run.server.round < until:
        before = run.server
        with global_generators.seeded(sim.seed, before.round, "server"):
            clients = run.clients()
            run.probe(clients, after=False)
            run.server = run.step(before, clients)
            run.probe(clients, after=True)
        examples = examples_seen(clients, sim.local, ready.shards.sizes_N)
        counts = {"bits_up": clients.bits_up, "bits_down": clients.bits_down, "examples_seen": examples}
        rounds.append(clients.measured() | counts)
        if watch:
            watch(clients, before, run.server)
    return Play(run.server, rounds)
