"""Time and memory of each selection, and of two levels: ``raysim bench selection 10000 100000``."""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

from raysim._clients.backend_choice import Execution
from raysim._core.local_training_settings import Local
from raysim._core.placement import Placement
from raysim._exchange.clock.devices import Devices
from raysim._experiment.simulation import Simulation
from raysim._report.events import Event, RoundDone
from raysim._tools.bench.timing_helpers import Stopwatch, call_in_process
from raysim.data import Logistic
from raysim.devices import LogNormal, Sessions
from raysim.models import Linear
from raysim.optimizers import SGD
from raysim.rules import Hierarchical
from raysim.selection import BySize, Oort, Poisson, PowerOfChoice, RoundRobin, Uniform

COHORT, ROUNDS = 100, 60
SELECTIONS = (Uniform(), BySize(), Poisson(), RoundRobin(), PowerOfChoice(2 * COHORT), Oort())
Case = Callable[[int], dict[str, Any]]
"""Number of clients -> fields of the experiment."""

CASES: dict[str, Case] = {type(s).__name__: lambda _, s=s: {"selection": s} for s in SELECTIONS}
EVERYONE = {"cohort": None, "rounds": 8}
LEVELS: dict[str, Case] = {
    "Averaging": lambda clients: {},
    "5 groups": lambda clients: {"rule": Hierarchical(5, 4)},
    "groups of 100": lambda clients: {"rule": Hierarchical(max(1, clients // 100), 4)},
}
LEVELS |= {
    f"{name}, all": lambda clients, case=case: case(clients) | EVERYONE for name, case in LEVELS.items()
}


def measure(name: str, clients: int, sessions: bool) -> dict[str, float]:
    """Return the median milliseconds of a round of a case, by the wall clock and on the CPU."""
    fields = (CASES | LEVELS)[name](clients)
    stopwatch = Stopwatch()
    ends: dict[str, list[float]] = {"wall": [], "cpu": []}

    def watch(event: Event) -> None:
        if isinstance(event, RoundDone):
            ends["wall"].append(stopwatch.seconds())
            ends["cpu"].append(stopwatch.cpu_seconds())

    Simulation(
        data=Logistic(clients=clients, dimension=10, examples=10, test=100),
        model=Linear(),
        local=Local(optimizer=SGD(lr=0.1), steps=5),
        cohort=COHORT,
        devices=Devices(speed=LogNormal(), availability=Sessions(3600, 3600) if sessions else None),
        rounds=ROUNDS,
        evaluate_every=ROUNDS,
        execution=Execution(form="inplace"),
        placement=Placement(device="cpu", threads=1),
    ).replaced(**fields).run(None, progress=False, on_event=watch)
    return {clock: 1000 * statistics.median(b - a for a, b in pairwise(ends[clock])) for clock in ends}


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each case with each number of clients, each in a new process."""
    parser = argparse.ArgumentParser("raysim bench selection", description=__doc__)
    parser.add_argument("clients", type=int, nargs="+")
    parser.add_argument("--sessions", action="store_true", help="half of the clients are offline at any time")
    parser.add_argument("--levels", action="store_true", help="measure Hierarchical instead of selections")
    args = parser.parse_args(arguments)
    for name in LEVELS if args.levels else CASES:
        cells = []
        for clients in args.clients:
            ms, peak = call_in_process(
                "raysim._tools.bench.client_selection_timing", "measure", name, clients, args.sessions
            )
            cells.append(
                f"{clients:,} clients: {ms['wall']:5.1f} ms a round ({ms['cpu']:.1f} on the CPU), "
                f"{peak.total / 1e6:4.0f} MB"
            )
        print(f"{name:18}", *cells, sep="   ", flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
