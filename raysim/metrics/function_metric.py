"""Users' functions as metrics."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from torch import Tensor

from raysim._core.plugin import ConfigError, Opaque, shown
from raysim._exchange.evaluation.metric_interface import Metric


@dataclass(frozen=True)
class OwnMetric(Metric):
    """A function of outputs and targets as a metric: ``OwnMetric(f, better="max", name="recall_at_half")``.

    Paper: none. Your own function.

    Args:
        function: (out [n, ...], y [n, ...]) -> a number, from tensors of all examples on the CPU. It should return NaN
            if it is undefined, for instance for a client with a single class.
        better: whether larger ("max") or smaller ("min") values are better.
        name: name of its column in the metrics.
    """

    function: Annotated[Callable[[Tensor, Tensor], Any], Opaque]
    better: Literal["max", "min"] = dataclasses.field()  # type: ignore[misc]  # a ClassVar in the base class
    name: str = dataclasses.field()

    def check(self) -> None:
        """Require a name that works as a column."""
        if not self.name.isidentifier():
            raise ConfigError(
                f"OwnMetric.name must be one word of letters, digits and _, got {shown(self.name)}."
            )

    @property
    def column(self) -> str:
        """Return the name."""
        return self.name

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Call the function with copies, which it may change.

        Raises:
            ConfigError: the function fails, or does not return a number.
        """
        try:
            value = self.function(out.clone(), y.clone())
        except Exception as error:  # a user's function can raise anything
            reason = next(iter(str(error).splitlines()), "")
            raise ConfigError(
                f"The metric {self.name} fails on outputs {list(out.shape)} and targets {list(y.shape)}: "
                f"{type(error).__name__}: {reason} Return float('nan') if it is undefined."
            ) from error
        try:
            return float(value)
        except (TypeError, ValueError, RuntimeError):
            raise ConfigError(
                f"The metric {self.name} must return one number for all examples, got {shown(value)}."
            ) from None
