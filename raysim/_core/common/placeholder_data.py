"""Placeholder arrays, with a row of zeros per example, for data that only the user's functions can read."""

from __future__ import annotations

from dataclasses import dataclass

from raysim._core.interfaces import Dataset, Loss
from raysim._core.plugin import ConfigError


@dataclass(frozen=True)
class Unread(Loss):
    """Takes the place of the loss in such data.

    Args:
        reason: why the items are not read, as a sentence.
    """

    reason: str = "raysim does not read the items of Loaders."


def placeholder_reason(dataset: Dataset) -> str:
    """Return why the arrays do not hold the examples; "" if they do."""
    return dataset.loss.reason if isinstance(dataset.loss, Unread) else ""


def require_real_arrays(dataset: Dataset, what: str, cure: str = "Leave it out") -> None:
    """Raise ConfigError if the arrays do not hold the examples, which ``what`` needs."""
    if reason := placeholder_reason(dataset):
        raise ConfigError(
            f"{what} needs the examples as arrays. {reason} {cure}, or give pairs (x, y) of one shape to "
            "raysim.data.TorchDataset."
        )
