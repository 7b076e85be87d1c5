"""Public data: examples that the server and all clients have before the first round."""

from __future__ import annotations

import numbers
from collections.abc import Callable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, Any

import numpy as np
from pydantic import Field

from raysim._clients.client_blocks import IndexVectors, Shards
from raysim._clients.datasets.file_array import LazyArray
from raysim._clients.hardware import global_random_generators, memory_estimate
from raysim._core import streams
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.files.path_fields import PathText
from raysim._core.interfaces import Data, DataError, Dataset, Loss
from raysim._core.plugin import ConfigError, Count, Opaque, Plugin
from raysim._core.traits import get_component_trait
from raysim.data.common import loading, test_sets

SOURCES = ("share", "data", "path", "x")


@with_argument_hints
@dataclass(frozen=True)
class Public(Plugin):
    """Examples that the server and all clients have. Rules read them as ``clients.public`` and ``cohort.public``.

    They come from ``share``, ``data``, ``path`` or ``x``, and are encoded as those of a ``TestSet``. They cost no bits,
    are held in memory, and are neither augmented, attacked nor covered by ε.

    Paper: none.

    Args:
        share: this share of the training examples, drawn by the seed before the partition, so that no client has them.
        data: another data set, whose training examples are used.
        path: an .npz file with the array x, and y if there are labels. If the experiment's data are a ``Table``, a file
            with more rows and the same columns.
        x: inputs, as for ``Arrays``; a data set of PyTorch; or a DataFrame with more rows of the ``Table``.
        y: labels or targets of the array ``x``; None if it has none.
        labels: false leaves the labels out, as it must for data with other classes.
        examples: use at most so many, drawn by the seed; None for all.
    """

    example_fields = ({"share": 0.2},)

    share: Annotated[float, Field(gt=0, lt=1)] | None = None
    _: KW_ONLY
    data: Data | None = None
    path: PathText | None = None
    x: Annotated[Any, Opaque] = None
    y: Annotated[Any, Opaque] = None
    labels: bool = True
    examples: Count | None = None

    def check(self) -> None:
        """Require one source of examples."""
        sources = [name for name in SOURCES if getattr(self, name) is not None]
        if len(sources) != 1:
            raise ConfigError(
                f"Public needs one of share, data, path and x, got {' and '.join(sources) or 'none'}."
            )
        if self.y is not None and self.x is None:
            raise ConfigError("Public has y without x. Give both, or neither.")

    def warnings_in(self, experiment: Any) -> Iterator[str]:
        """Warn if nothing reads the examples. A share has its use even then: a baseline gets the same clients."""
        rule = experiment.rule
        is_read = get_component_trait(rule, "needs_public") or global_random_generators.contains_user_code(
            [rule, experiment.probes]
        )
        if self.share is None and not is_read:
            yield f"Simulation.public has no effect: {type(rule).__name__} reads no public data. Leave it out."


def as_public(value: Any) -> Any:
    """Convert a share, a data set, a path, inputs, or a pair of inputs and labels to ``Public``."""
    if value is None or isinstance(value, Public):
        return value
    if isinstance(value, numbers.Real):
        return Public(float(value))
    if isinstance(value, Data):
        return Public(data=value)
    if isinstance(value, str) or hasattr(value, "__fspath__"):
        return Public(path=str(value))
    if isinstance(value, tuple) and len(value) == 2:
        return Public(x=value[0], y=value[1])
    if isinstance(value, dict) and value.keys() <= Public.__dataclass_fields__.keys():
        return Public(**value)
    return Public(x=value)


def with_public_examples(
    dataset: Dataset, public: Public | None, data: Data, read: Dataset, loss: Loss | None, seed: int
) -> Dataset:
    """Return a data set with its public examples; arguments as for ``test_sets.with_test_sets``.

    Raises:
        ConfigError: they do not fit the data.
        DataError: their files are missing or damaged.
    """
    if public is None:
        return dataset
    require_real_arrays(dataset, "Simulation.public")
    if dataset.loss.of_network:
        raise ConfigError(
            "Simulation.public is for rules that read a network's outputs, but this network returns its own loss. Use "
            "a loss of outputs, such as CrossEntropy."
        )
    try:
        if public.share is None:
            with global_random_generators.seed_generators_inside("public"):
                x, y = test_sets.load_encoded_examples(public, data, read, public=True, labels=public.labels)
            test_sets.require_examples(x, x if y is None else y)
        else:
            x = read.x_train
            y = read.y_train if public.labels else None
            dataset = replace(dataset, optimum=None)  # it is that of all examples
        chosen_m = _draw_positions(public, len(x), seed)
        memory_estimate.require_enough_memory(
            "its examples", len(chosen_m) * float(x[:1].nbytes), "Set Public.examples."
        )
        if y is None:
            return replace(dataset, x_public=x[chosen_m])
        # A loss may convert the targets.
        made = loading.with_loss(
            replace(read, x_test=x[chosen_m], y_test=y[chosen_m]), loss, type(data).__name__
        )
    except (ConfigError, DataError) as error:
        raise type(error)(f"Simulation.public: {error}") from error.__cause__
    return replace(dataset, x_public=made.x_test, y_public=made.y_test)


def partition_non_public(
    split: Callable[[Dataset, int], Sequence[np.ndarray]], dataset: Dataset, public: Public | None, seed: int
) -> Sequence[np.ndarray]:
    """Apply a partition to the examples that are not public; return positions in the whole training set."""
    if public is None or public.share is None:
        return split(dataset, seed)
    number = len(dataset.y_train)
    rest_n = np.delete(np.arange(number), _draw_positions(public, number, seed))
    arrays = {name: _rows(getattr(dataset, name), rest_n) for name in ("x_train", "y_train", "groups")}
    shards, order = Shards.of(split(replace(dataset, **arrays), seed))
    order_n = np.asarray(order)
    if order_n.max(initial=0) >= len(rest_n):
        raise ConfigError(
            f"The partition names example {order_n.max()}, but Public.share leaves it only {len(rest_n)}. Give the "
            "public examples as Public.x."
        )
    return IndexVectors(rest_n[order_n], shards.start_N)


def _rows(array: Any, at_n: np.ndarray) -> Any:
    if array is None:
        return None
    return array.reordered(at_n) if isinstance(array, LazyArray) else array[at_n]


def _draw_positions(public: Public, number: int, seed: int) -> np.ndarray:
    """Draw the public examples out of ``number`` examples. Return their positions in increasing order."""
    size = number if public.share is None else round(public.share * number)
    if public.share is not None and not 0 < size < number:
        raise ConfigError(
            f"a share of {public.share:g} is {size} of the {number} training examples. Choose one that takes some and "
            "leaves some."
        )
    size = min(size, public.examples or size)
    return np.sort(streams.choice(streams.key(seed, "public"), number, size).numpy())
