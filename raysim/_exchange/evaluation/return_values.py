"""Converts the return value of a user's evaluation function to a dictionary of named numbers."""

from __future__ import annotations

import re
import warnings
from collections.abc import Mapping
from typing import Any

from raysim._clients.user_training.return_values import MOST, as_scalar_or_none
from raysim._core.plugin import ConfigError, shown
from raysim._core.warning_categories import ResultWarning

WHERE = "The function in Evaluation.function"
_SET = re.compile(r"^(test|val|valid|eval)_")


def parse_returned_metrics(returned: Any) -> dict[str, float]:
    """Return the numbers in what a function returned.

    A name loses a first word such as "test", since one function measures all sets: "val_loss" becomes "loss".

    Raises:
        ConfigError: the meaning of the numbers is not clear, or there are too many.
    """
    numbers = {}
    for name, given in _name_returned_values(returned).items():
        word = re.sub(r"\W+", "_", str(name)).strip("_")
        value = as_scalar_or_none(given)
        if value is None:
            warnings.warn(
                f"{WHERE} returns {name!r}, which is no number and gets no column.",
                ResultWarning,
                stacklevel=2,
            )
        elif not word or word in numbers:
            raise ConfigError(f"{WHERE} returns {name!r}, which gives no column of its own. Rename it.")
        else:
            numbers[word] = value
    if len(numbers) > MOST:
        raise ConfigError(f"{WHERE} returns {len(numbers)} numbers; the limit is {MOST}.")
    short = [_SET.sub("", word) for word in numbers]
    return {
        name if short.count(name) == 1 else word: value
        for name, (word, value) in zip(short, numbers.items(), strict=True)
    }


def _name_returned_values(returned: Any) -> Mapping[Any, Any]:
    if fields := getattr(returned, "_fields", None):  # a named tuple
        return dict(zip(fields, returned, strict=True))
    entries = list(returned) if isinstance(returned, (tuple, list)) else [returned]
    match [entry if isinstance(entry, Mapping) else as_scalar_or_none(entry) for entry in entries]:
        case [Mapping() as named]:  # Lightning returns it in a list
            return named
        case [float(loss)]:
            return {"loss": loss}
        case [float(loss), float(accuracy)]:
            return {"loss": loss, "accuracy": accuracy}
        case [float(loss), Mapping() as named] | [float(loss), float(), Mapping() as named]:  # as in Flower
            return {"loss": loss, **named}
        case _:
            raise ConfigError(
                f"{WHERE} must return a loss, (loss, accuracy) or a dictionary of numbers, got {shown(returned)}."
            )
