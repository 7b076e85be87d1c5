"""Finds varied fields that change what a metric means, and another metric that they leave as it is."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Collection, Mapping

import numpy as np
import torch

from raysim.core.interfaces import DataError, Loss
from raysim.core.plugin import ConfigError
from raysim.evaluation.metric import Metric, fit_metrics
from raysim.metrics import R2, TopKAccuracy
from raysim.report.units import label
from raysim.simulation import Simulation, unsplit

from ..spaces import Listed, Space

_OF_THE_LOSS = ("loss", "data.loss", "data.standardize_y")


def _varied_below(spaces: Mapping[str, Space], parts: Collection[str]) -> list[str]:
    several = [
        path for path, space in spaces.items() if not isinstance(space, Listed) or len(space.values) > 1
    ]
    return [path for path in several if any(f"{path}.".startswith(f"{part}.") for part in parts)]


def fields_of_loss(spaces: Mapping[str, Space]) -> list[str]:
    """Return the varied fields that make the loss another function."""
    return _varied_below(spaces, _OF_THE_LOSS)


def is_of_loss(column: str) -> bool:
    """Return whether a column is the experiment's loss, of any model on any examples."""
    return "loss" in column.split("_")


def fields_changing(column: str, spaces: Mapping[str, Space], by_function: bool = False) -> list[str]:
    """Return the varied fields that change what a column means; ``by_function``: an evaluation function measures."""
    is_tested = not column.startswith("train_")
    fields = _varied_below(spaces, ["evaluation.function"]) if is_tested else []
    if is_of_loss(column) and not (by_function and is_tested):
        fields += fields_of_loss(spaces)
    if is_of_loss(column) or column.endswith(("accuracy", "perplexity")):
        fields += _varied_below(spaces, ["data.tokenizer"])  # a language model's metrics count by the token
    return fields


def caution(column: str, spaces: Mapping[str, Space], by_function: bool = False) -> str:
    """Return a warning if configurations cannot be compared by a column, else ""."""
    fields = fields_changing(column, spaces, by_function)
    if not fields:
        return ""
    return (
        f"{' and '.join(fields)} may change what the {label(column)} means, so its values may not be comparable. Rank "
        "by a metric that all configurations share; evaluation.metrics adds some."
    )


def explanation(column: str, spaces: Mapping[str, Space]) -> str:
    """Return why a sweep that varies the loss ranks by this column; "" for other sweeps."""
    fields = fields_of_loss(spaces)
    if not fields or is_of_loss(column):
        return ""
    return f"The loss depends on {' and '.join(fields)}, so configurations rank by {label(column)} instead."


def shared_metric(experiments: Collection[Simulation]) -> str | Metric | None:
    """Return what can rank experiments with different losses.

    That is a column that all of them have, else a metric that fits all of them and has to be added, else None.
    """
    if all(_has_accuracy(each.loss) for each in experiments):
        return "accuracy"
    first, *others = experiments
    for metric in first.evaluation.metrics:
        is_shared = all(metric in other.evaluation.metrics for other in others)
        if is_shared and metric.of_cross_entropy(0.0) is None and not is_of_loss(metric.column):
            return metric.column
    with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the runs give them
        return _fitting_metric(experiments)
    return None


def _has_accuracy(loss: Loss | None, outputs: int = 2, y_1: np.ndarray | None = None) -> bool:
    """Return whether a loss counts hits for so many outputs and one example's targets; by default, a label."""
    with contextlib.suppress(Exception):  # it is for other targets
        y = torch.zeros(1, dtype=torch.int64) if y_1 is None else torch.from_numpy(np.array(y_1))
        return loss is not None and loss.hits(torch.zeros(1, outputs), y) is not None
    return False


def _fitting_metric(experiments: Collection[Simulation]) -> str | Metric:
    """Decide by the data, which tell classes from numbers.

    Raises:
        ConfigError: no metric fits.
    """
    datasets = [unsplit(each) for each in {type(each.loss): each for each in experiments}.values()]
    if all(_has_accuracy(each.loss, each.outputs, each.y_test[:1]) for each in datasets):
        return "accuracy"
    metric = R2() if datasets[0].loss.outputs_per_class is False else TopKAccuracy(k=1)
    for dataset in datasets:
        fit_metrics([metric], dataset)
    return metric
