"""What the releases up to the fourth measured or watched wrongly."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from raysim.core.interfaces import DataError
from raysim.core.plugin import ConfigError
from raysim.report.headline import meant
from raysim.runtime.guessed_loss import doubt, is_guessed
from raysim.runtime.prepare import Prepared, prepare

if TYPE_CHECKING:
    from raysim.simulation import Simulation

FOURTH = 4
"""The format of the fourth release's runs."""


def wrong_metrics_in_fourth(ready: Prepared) -> Iterator[str]:
    """Yield a clause for each fault in the metrics or the early stop of a run."""
    yield from _wrong_patience(ready.simulation)
    yield from _wrong_loss(ready)


def warn_of_reused(where: str, simulations: Iterable[Simulation]) -> None:
    """Warn of the first wrong run among finished ones of these releases, which a study or a sweep only reads."""
    checked: list[Simulation] = []
    for simulation in simulations:
        faults = list(_wrong_patience(simulation))
        known = any(simulation.model is s.model and simulation.data is s.data for s in checked)
        if is_guessed(simulation) and not known:
            checked.append(simulation)
            faults += _wrong_loss_if_prepared(simulation)
        if faults:
            warnings.warn(
                f"{where} reuses runs of an earlier release of raysim, in which {'; and '.join(faults)}. Compute them "
                "again with --fresh (in Python: fresh=True).",
                stacklevel=2,
            )
            return


def _wrong_patience(simulation: Simulation) -> Iterator[str]:
    by_default = any(rule.patience and rule.metric is None for rule in simulation.stop)
    if by_default and meant("loss", [simulation]) != "loss":
        yield "patience watched the server's model instead of the clients' own"


def _wrong_loss(ready: Prepared) -> Iterator[str]:
    if doubt(ready).left_out:
        yield "the column loss was a guess that may not fit the training function"


def _wrong_loss_if_prepared(simulation: Simulation) -> list[str]:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # they were shown before the run
            return list(_wrong_loss(prepare(simulation)))
    except (ConfigError, DataError):  # the data or the device are elsewhere
        return []
