"""Calls probes and checks the numbers that they return."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from torch import Tensor

from raysim.channel.clients import Clients
from raysim.core.plugin import ConfigError, shown
from raysim.core.server import Server
from raysim.evaluation.metric import COLUMNS
from raysim.evaluation.probe import Probe
from raysim.rule import Rule


def measure(probes: list[Probe], clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
    """Measurements of probes that all run before the round, or all after it."""
    seen: dict[str, float] = {}
    if any(not probe.after for probe in probes):
        server = rule.informed(clients, server)
    for probe in probes:
        seen |= {
            name: _plain(probe, name, value) for name, value in probe.measure(clients, rule, server).items()
        }
    return seen


def _plain(probe: Probe, name: str, value: Any) -> Any:
    """A measurement as a plain number, also from numpy and torch."""
    if name in COLUMNS:
        raise ConfigError(
            f"{type(probe).__name__}.measure returns {name!r}, which is a column of every run's metrics. Give it "
            "another name."
        )
    if isinstance(value, (np.generic, np.ndarray, Tensor)) and math.prod(value.shape) == 1:
        value = value.item()
    if value is None or isinstance(value, (bool, str, float)):
        return value
    if isinstance(value, int):
        return value if abs(value) < 1 << 53 else float(value)
    raise ConfigError(
        f"{type(probe).__name__}.measure must return a number for each name, got {shown(value)} for {name!r}. Reduce "
        "it to one number, or give each of its numbers a name."
    )
