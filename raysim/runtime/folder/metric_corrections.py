"""What the releases up to the fourth measured or watched wrongly."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim.report.headline import meant
from raysim.runtime.guessed_loss import doubt
from raysim.runtime.prepare import Prepared

if TYPE_CHECKING:
    from raysim.simulation import Simulation


def wrong_metrics_in_format_4(ready: Prepared) -> Iterator[str]:
    """Yield a clause for each fault in the metrics or the early stop of a run."""
    yield from wrong_patience(ready.simulation)
    yield from _wrong_loss(ready)


def wrong_patience(simulation: Simulation) -> Iterator[str]:
    """Yield the fault of the early stop, which is known without the data."""
    by_default = any(rule.patience and rule.metric is None for rule in simulation.stop)
    if by_default and meant("loss", [simulation]) != "loss":
        yield "patience watched the server's model instead of the clients' own"


def _wrong_loss(ready: Prepared) -> Iterator[str]:
    if doubt(ready).left_out:
        yield "the column loss was a guess that may not fit the training function"
