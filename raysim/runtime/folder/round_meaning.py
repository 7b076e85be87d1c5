"""Lets a stored run of ``AsyncDiLoCo`` keep the meaning of a round that it had, although its file does not name it."""

from __future__ import annotations

from dataclasses import replace

from raysim.rules import AsyncDiLoCo
from raysim.simulation import Simulation
from raysim.stored.checkpoint import Checkpoint


def with_rounds_as_begun(simulation: Simulation, last: Checkpoint | None) -> Simulation:
    """Return the experiment that continues a checkpoint.

    The server's state decides, since the checkpoints of a resumed run have today's format. Only a server that steps
    for each arrival counts those in its buffer.
    """
    rule = simulation.rule
    if last is None or not isinstance(rule, AsyncDiLoCo) or rule.buffer == 1 or rule.round_is:
        return simulation
    state = last.server().state
    if "velocity" in state and "buffered" not in state:
        return simulation.replaced(rule=replace(rule, round_is="buffer"))
    return simulation
