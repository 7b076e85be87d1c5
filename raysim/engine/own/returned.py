"""What a training function returns, as metrics."""

from __future__ import annotations

import math
import numbers
import re
import warnings
from collections.abc import Mapping
from typing import Any

import numpy as np
from torch import Tensor, nn

from raysim.core.plugin import ConfigError
from raysim.core.values import FLOATS

MOST = 100  # metrics of a function


def metrics_of(returned: Any, model: nn.Module) -> dict[str, float]:
    """Return the numbers in what a function returned, by column: a loss is "train_loss", the entry x "train_x".

    Raises:
        ConfigError: it returned another network, whose weights would be lost, or too many numbers.
    """
    if isinstance(returned, nn.Module):
        own = {id(p) for p in model.parameters()}
        if not any(id(p) in own for p in returned.parameters()):
            raise ConfigError(
                "The function in Local.train returns another network than it received, but raysim reads the trained "
                "weights from the one that it gave. End the function with model.load_state_dict(trained.state_dict())."
            )
        return {}
    if returned is None:
        return {}
    named = returned if isinstance(returned, Mapping) else {"loss": returned}
    found = {_column(name): value for name, given in named.items() if (value := _number(given)) is not None}
    if len(found) > MOST:
        raise ConfigError(f"The function in Local.train returns {len(found)} numbers; the limit is {MOST}.")
    if len(found) < len(named):
        lost = [repr(name) for name, given in named.items() if _number(given) is None][:3]
        what = f"the entries {', '.join(lost)}" if named is returned else f"a {type(returned).__name__}"
        warnings.warn(
            f"The function in Local.train returns {what if lost else 'two names for one column'}, of which no metric "
            "is made. Return a loss, or a dictionary of numbers such as {'loss': ..., 'accuracy': ...}.",
            stacklevel=2,
        )
    # NaN stands for a number that a client lacks, and an infinite loss for one that has diverged.
    unfit = lambda name: math.inf if name == "train_loss" else math.nan
    return {name: value if abs(value) < FLOATS else unfit(name) for name, value in found.items()}


def _number(value: Any) -> float | None:
    if isinstance(value, Tensor):
        return float(value.detach()) if value.numel() == 1 else None
    if isinstance(value, np.ndarray):
        value = value.item() if value.size == 1 else None
    return float(value) if isinstance(value, (numbers.Real, np.bool_)) else None


def _column(name: Any) -> str:
    """Return a name that no other column has, and that tables and files can hold."""
    word = re.sub(r"\W+", "_", str(name)).strip("_")[:60]
    return f"train_{word.removeprefix('train_')}"
