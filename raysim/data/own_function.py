"""Users' functions and plain arrays in place of a data set."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from raysim.core.callable_parts import Called, called_without_fields
from raysim.core.interfaces import Data, Dataset
from raysim.core.plugin import ConfigError, shown
from raysim.data.arrays import Arrays

_NEEDED = "x_train, y_train, x_test, y_test"


class OwnData(Called, Data):
    """Base class of data sets that call a user's function, whose parameters become the fields."""

    def load(self) -> Dataset:
        """Call the function, which returns a ``Dataset`` or arrays that ``as_data`` accepts."""
        returned = self.call()
        if isinstance(returned, Dataset):
            return returned
        data = as_data(returned)
        if not isinstance(data, Data):
            raise ConfigError(
                f"{type(self).__name__} is used as data and must return ({_NEEDED}), a mapping with these names, or a "
                f"Dataset, got {shown(returned)}."
            )
        return data.load()


def as_data(value: Any) -> Any:
    """Convert arrays in a tuple or mapping, or a function that returns them, to a data set; return others unchanged."""
    if isinstance(value, Mapping):
        missing = [name for name in _NEEDED.split(", ") if name not in value]
        if missing:
            raise ConfigError(
                f"Data as a mapping need {_NEEDED}; {' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} "
                "missing."
            )
        try:
            return Arrays(**value)
        except TypeError:
            raise ConfigError(
                f"Data as a mapping take the fields of raysim.data.Arrays, got {', '.join(map(str, value))}."
            ) from None
    if isinstance(value, (tuple, list)):
        flat = [part for pair in value for part in pair] if _is_pairs(value) else value
        if len(flat) != 4:
            raise ConfigError(
                f"Data as a tuple must be ({_NEEDED}), got {len(flat)} parts. Without a test set, hold out some "
                "examples."
            )
        return Arrays(*flat)
    return called_without_fields(value, OwnData) if inspect.isfunction(value) else value


def _is_pairs(value: tuple[Any, ...] | list[Any]) -> bool:
    """Return whether these are (x_train, y_train), (x_test, y_test)."""
    return len(value) == 2 and all(isinstance(pair, (tuple, list)) and len(pair) == 2 for pair in value)
