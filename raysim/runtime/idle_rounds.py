"""Warn of schedules that reach 0 before a run's last round."""

from __future__ import annotations

from collections.abc import Iterator

from raysim.core.plugin import schedules_in, shown
from raysim.engine.round_plan import Shards
from raysim.rules.asynchronous import pace_of
from raysim.simulation import Simulation


def idle_rounds(simulation: Simulation, shards: Shards, resumed: bool) -> Iterator[str]:
    """Yield a warning for each such schedule.

    Args:
        simulation: the experiment.
        shards: each client's examples.
        resumed: the run may have more rounds than it began with. In other runs only schedules by step are examined,
            whose length in rounds is easy to misjudge.
    """
    rounds, pace = simulation.rounds, pace_of(simulation.rule, simulation.cohort_size(shards.number))
    for path, schedule in schedules_in(simulation):
        if not resumed and not schedule.by_step:
            continue
        stretch, first = shards.stretch(simulation.local, pace), rounds
        while first and stretch.mean(schedule, first - 1) == 0:
            first -= 1
        if first < rounds:
            steps = f", which has {rounds * stretch.length * pace:,.0f} steps" if schedule.by_step else ""
            yield (
                f"{path} is 0 from round {first} on, so the last {rounds - first} of {rounds} rounds train nothing: it "
                f"is {shown(schedule)}. Start a run with a schedule that lasts as long as the run{steps}."
            )
