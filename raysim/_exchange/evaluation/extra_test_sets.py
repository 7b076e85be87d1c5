"""Further test sets, on which the global model is measured under their names."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Any

from raysim._core.common.name_hints import with_argument_hints
from raysim._core.files.path_fields import PathText
from raysim._core.interfaces import Data
from raysim._core.plugin import ConfigError, CountOrZero, Opaque, Plugin, shown


@with_argument_hints
@dataclass(frozen=True, eq=False)
class TestSet(Plugin):
    """A further test set. It adds the columns ``NAME_loss``, ``NAME_accuracy``, and one for each metric.

    Its examples come from ``data``, from ``path``, or from ``x`` and ``y``. Without these, they are the experiment's
    own test examples. ``labels`` then filters them, and ``change`` changes them.

    They are encoded as the training examples were: bytes are standardised by the training set's mean and standard
    deviation, classes are matched by their names, and the rows of a table get the training rows' scales and
    categories. Examples for which this is not possible are refused.

    Paper: none.

    Args:
        name: the beginning of its columns: letters, digits and _.
        data: another data set, whose test examples are used.
        path: an .npz file with the arrays x and y, or x_test and y_test. If the experiment's data are a ``Table``, a
            file or pattern with more rows, all of which are used.
        x: inputs, as for ``Arrays``. Without ``y``, a data set of PyTorch, or a DataFrame with more rows of the
            experiment's ``Table``.
        y: their labels or targets.
        labels: keep only the examples of these classes, by name or number; None keeps all.
        change: a function (x, y) -> (x, y), called once with tensors of all examples as the network reads them; x is a
            dictionary if there are several inputs. It may leave examples out. Its random numbers are the same in every
            run.
    """

    __test__ = False  # pytest would collect a class with this name
    example_fields = ({"name": "low", "labels": [0, 1]},)

    name: str
    _: KW_ONLY
    data: Data | None = None
    path: PathText | None = None
    x: Annotated[Any, Opaque] = None
    y: Annotated[Any, Opaque] = None
    labels: tuple[CountOrZero | str, ...] | None = None
    change: Annotated[Callable[..., Any] | None, Opaque] = None

    def check(self) -> None:
        """Require a name that works in columns, and one source of examples at most."""
        if not re.fullmatch(r"[^\W_]\w*", self.name):
            raise ConfigError(
                f"TestSet.name must be one word of letters, digits and _, got {shown(self.name)}."
            )
        sources = [field for field in ("data", "path", "x") if getattr(self, field) is not None]
        if len(sources) > 1:
            raise ConfigError(f"The test set {self.name} has {' and '.join(sources)}. Keep one of them.")
        if self.y is not None and self.x is None:
            raise ConfigError(f"The test set {self.name} has y without x. Give both, or neither.")
        if self.labels == ():
            raise ConfigError(f"The test set {self.name} has an empty list of labels. Name some classes.")
        if not sources and self.labels is None and self.change is None:
            raise ConfigError(
                f"The test set {self.name} would repeat the experiment's own. Give it data, path, x and y, labels or "
                "change."
            )

    def column(self, metric: str) -> str:
        """Return the column of a metric on this set."""
        return f"{self.name}_{metric}"
