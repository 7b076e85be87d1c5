"""The interface of metrics, which measure a model's outputs for a whole set of examples."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator
from torch import Tensor

from raysim._clients.hardware import memory_estimate
from raysim._clients.neural_network.features_and_head import find_head
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.logits_detection import Scores
from raysim._core.interfaces import Dataset, Loss
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import ConfigError, MissingMethod, Plugin
from raysim._core.traits import get_component_trait

COLUMNS: frozenset[str] = frozenset(
    (
        "round",
        "loss",
        "accuracy",
        "train_loss",
        "client_updates",
        "bits_up",
        "bits_down",
        "seconds",
        "sim_seconds",
    )
)
"""Columns of every run, whose names are reserved."""


class Metric(Plugin):
    """A number for a set of examples, computed over all of them at once and never averaged over batches."""

    better: ClassVar[Literal["max", "min"]] = "max"
    """The better direction: "max" for larger values, "min" for smaller ones."""
    takes_logits: ClassVar[bool] = False
    """True if ``measure`` needs logits, also from a network that ends in a softmax or a sigmoid."""

    @property
    def column(self) -> str:
        """The name in tables of metrics, for example ``macro_f1`` for a class ``MacroF1``."""
        return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", type(self).__name__).lower()

    def fit(self, loss: Loss, outputs: int) -> None:
        """Raise ConfigError if the metric is undefined for models with this loss and number of outputs."""

    def of_cross_entropy(self, loss: float) -> float | None:
        """Return the number for examples with this mean cross-entropy; None if it does not follow from that."""
        return None

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Return the number; NaN if it is undefined for these examples, for example because they are of one class.

        Args:
            out: the model's outputs, [n, ...], on the CPU.
            y: labels or targets, [n, ...].
        """
        raise MissingMethod.of(self, "measure")


def convert_outputs_for_metric(metric: Metric, network: NetworkFunction, out_n: Tensor) -> Tensor:
    """Return a network's outputs, [n, ...], converted from probabilities to logits if the metric needs logits."""
    scores = find_head(network).scores if get_component_trait(metric, "takes_logits") else Scores.LOGITS
    return scores.logits(out_n) if scores in (Scores.PROBABILITIES, Scores.SIGMOIDS) else out_n


def needs_all_outputs_at_once(metrics: Sequence[Metric], dataset: Dataset, examples: int) -> bool:
    """Return whether the metrics need the network's outputs for all ``examples`` examples in memory at once.

    The outputs of a language model soon exceed any memory, so its metrics come from the loss where they can.
    """
    plain = type(dataset.loss) is CrossEntropy and all(m.of_cross_entropy(0.0) is not None for m in metrics)
    return bool(metrics) and not (plain and examples > memory_estimate.max_examples_at_once(dataset))


def check_metrics_suit_dataset(metrics: Sequence[Metric], dataset: Dataset) -> None:
    """Reject metrics that do not suit the data, or would need too much memory.

    Raises:
        ConfigError: the message names the metric and an alternative.
    """
    if metrics and dataset.loss.of_network:
        raise ConfigError(
            f"The metric {type(metrics[0]).__name__} needs the model's logits, but with {type(dataset.loss).__name__} "
            "only its loss is known. Remove the metric, or let the network return logits and leave the loss out."
        )
    for metric in metrics:
        metric.fit(dataset.loss, dataset.outputs)
    most = max(len(y) for y in (dataset.y_test, *(each.y for each in dataset.test_sets.values())))
    if needs_all_outputs_at_once(metrics, dataset, most):
        needed = float(most) * memory_estimate.output_bytes_per_example(dataset)
        advice = "Remove metrics (Perplexity with CrossEntropy needs none), or use fewer test examples."
        memory_estimate.require_enough_memory(
            "Metrics need the outputs for all test examples at once, which", needed, advice
        )


def _reject_plain_functions(value: Any) -> Any:
    """Reject plain functions as metrics, since they do not say whether larger values are better."""
    for entry in value if isinstance(value, Sequence) else (value,):
        if callable(entry) and not isinstance(entry, (type, Metric)):
            name = getattr(entry, "__name__", "function")
            raise ValueError(
                "metrics, but a function does not tell whether larger is better: use "
                f'raysim.metrics.OwnMetric({name}, better="max", name="...") or better="min"'
            )
    return value


def _require_distinct_names(metrics: tuple[Metric, ...]) -> tuple[Metric, ...]:
    taken = set(COLUMNS)
    for metric in metrics:
        if metric.column in taken:
            raise ValueError(f"metrics with distinct names, but more than one is called {metric.column!r}")
        taken.add(metric.column)
    return metrics


Metrics = Annotated[
    tuple[Metric, ...], BeforeValidator(_reject_plain_functions), AfterValidator(_require_distinct_names)
]
"""The type of a validated configuration field that holds metrics."""
