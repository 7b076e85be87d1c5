"""The shapes of the parameters in a row, together with their names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import torch


class NamedShapes(list[torch.Size]):
    """A list of shapes that also has the names, so that these pass every compressor that wraps another.

    Args:
        shapes: of the parameters, in the order of the row.
        names: of the parameters. Further ones, such as those of running statistics, are dropped.
        among: all names that a pattern may mean, if the row is only a fragment of the model; None for ``names``.
    """

    def __init__(
        self, shapes: Iterable[torch.Size], names: Sequence[str], among: Sequence[str] | None = None
    ) -> None:
        super().__init__(shapes)
        self.names = tuple(names[: len(self)])
        self.among = self.names if among is None else tuple(among)
