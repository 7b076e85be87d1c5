"""What makes the metrics of experiments comparable: the same meaning, examples and rounds of evaluation."""

from __future__ import annotations

import contextlib
import functools
import math
import warnings
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from raysim._core.common.equality import values_equal
from raysim._core.interfaces import DataError, Loss
from raysim._core.plugin import ConfigError
from raysim._core.user_code.fingerprint import fingerprint
from raysim._exchange.evaluation.metric_interface import Metric, check_metrics_suit_dataset
from raysim._experiment.method_settings import common_client_test_share, may_choose_client_tests
from raysim._experiment.simulation import Simulation, load_unpartitioned_data
from raysim.metrics import R2, TopKAccuracy

OF_THE_LOSS = ("loss", "data.loss", "data.standardize_y")
"""The fields that make the loss another function."""

# ---- meaning -------------------------------------------------------------------------------------------------------


def is_loss_column(column: str) -> bool:
    """Return whether a column is the experiment's loss, of any model on any examples."""
    return "loss" in column.split("_")


def fields_defining_column(column: str, by_function: bool) -> list[str]:
    """Return the fields that say what a column means; ``by_function``: an evaluation function measures."""
    fields = []
    if is_loss_column(column) and (column.startswith("train_") or not by_function):
        fields += OF_THE_LOSS
    if is_loss_column(column) or column.endswith(("accuracy", "perplexity")):
        fields.append("data.tokenizer")  # a language model's metrics count by the token
    return fields


Meaning = dict[str, int]
"""Numbers for an experiment's values of the fields that define columns. Equal values have equal numbers.

A field that its kind of data lacks has none, since the user has chosen to compare such data. ``FUNCTION`` has one if an
evaluation function measures.
"""
FUNCTION = "evaluation.function"
DEFINING = (*OF_THE_LOSS, "data.tokenizer")
_ABSENT = object()


def number_meanings(experiments: Mapping[str, Simulation]) -> dict[str, Meaning]:
    """Return what the columns of some experiments mean, by label."""
    settings = {
        label: {path: value for path in DEFINING if (value := _setting_at_path(each, path)) is not _ABSENT}
        | ({} if each.evaluation.function is None else {FUNCTION: True})
        for label, each in experiments.items()
    }
    if (
        len({each.loss is None for each in experiments.values()}) > 1
    ):  # one may name what another's data bring
        for label, each in experiments.items():
            with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
                warnings.simplefilter("ignore")  # the runs show these warnings
                settings[label]["loss"] = load_unpartitioned_data(each).loss
    return number_settings(settings)


def number_settings(settings: Mapping[str, Mapping[str, Any]]) -> dict[str, Meaning]:
    """Return each label's ``Meaning``, given its values by path."""
    distinct: list[Any] = []

    def number(value: Any) -> int:
        for i, other in enumerate(distinct):
            if values_equal(value, other) or (
                type(value) is type(other) and fingerprint(value) == fingerprint(other)
            ):
                return i
        distinct.append(value)
        return len(distinct) - 1

    return {label: {path: number(value) for path, value in own.items()} for label, own in settings.items()}


def find_differing_fields(column: str, meanings: Collection[Meaning]) -> list[str]:
    """Return the fields that give a column more than one meaning."""
    fields = fields_defining_column(column, by_function=all(FUNCTION in each for each in meanings))
    return [path for path in fields if len({each[path] for each in meanings if path in each}) > 1]


def _setting_at_path(experiment: Simulation, path: str) -> Any:
    return functools.reduce(lambda part, name: getattr(part, name, _ABSENT), path.split("."), experiment)


def have_different_losses(experiments: Collection[Simulation]) -> bool:
    """Return whether experiments that raysim evaluates itself name different losses."""
    first, *others = experiments
    return first.evaluation.function is None and any(
        not values_equal(first.loss, other.loss) for other in others
    )


def loss_independent_metric(experiments: Collection[Simulation]) -> str | Metric | None:
    """Return what can rank experiments with different losses.

    That is a column that all of them have, else a metric that fits all of them and has to be added, else None.
    """
    if all(_has_accuracy(each.loss) for each in experiments):
        return "accuracy"
    first, *others = experiments
    for metric in first.evaluation.metrics:
        is_shared = all(metric in other.evaluation.metrics for other in others)
        if is_shared and metric.of_cross_entropy(0.0) is None and not is_loss_column(metric.column):
            return metric.column
    with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the runs show these warnings
        return _default_metric_for_data(experiments)
    return None


def _has_accuracy(loss: Loss | None, outputs: int = 2, y_1: np.ndarray | None = None) -> bool:
    """Return whether a loss counts hits for so many outputs and one example's targets; by default, a label."""
    with contextlib.suppress(Exception):  # the loss needs another kind of target
        y = torch.zeros(1, dtype=torch.int64) if y_1 is None else torch.from_numpy(np.array(y_1))
        return loss is not None and loss.hits(torch.zeros(1, outputs), y) is not None
    return False


def _default_metric_for_data(experiments: Collection[Simulation]) -> str | Metric:
    """Return a metric for classes or for numbers, whichever the data have.

    Raises:
        ConfigError: no metric fits.
    """
    datasets = [
        load_unpartitioned_data(each) for each in {type(each.loss): each for each in experiments}.values()
    ]
    if all(_has_accuracy(each.loss, each.outputs, each.y_test[:1]) for each in datasets):
        return "accuracy"
    metric = R2() if datasets[0].loss.outputs_per_class is False else TopKAccuracy(k=1)
    for dataset in datasets:
        check_metrics_suit_dataset([metric], dataset)
    return metric


def with_shared_metric(experiments: Mapping[str, Simulation]) -> dict[str, Simulation]:
    """Return experiments with a metric that can rank them, if they have different losses and no such metric."""
    every = list(experiments.values())
    is_needed = have_different_losses(every) and all(each.evaluation.function is None for each in every)
    shared = loss_independent_metric(every) if is_needed else None
    if not isinstance(shared, Metric) or not find_differing_fields(
        "loss", number_meanings(experiments).values()
    ):
        return dict(experiments)
    return {
        label: each
        if shared in each.evaluation.metrics
        else each.replaced({"evaluation.metrics": (*each.evaluation.metrics, shared)})
        for label, each in experiments.items()
    }


# ---- examples ------------------------------------------------------------------------------------------------------


def with_same_client_tests(
    experiments: Mapping[str, Simulation], derived: Collection[Simulation] = ()
) -> dict[str, Simulation]:
    """Return experiments whose clients hold out the same test examples, if one of them is personalised.

    Args:
        experiments: by label.
        derived: further compared experiments, which are made from these by changing fields.
    """
    share = common_client_test_share([*experiments.values(), *derived])
    return {
        label: each.replaced({"evaluation.test": share}) if share and may_choose_client_tests(each) else each
        for label, each in experiments.items()
    }


# ---- rounds of evaluation ------------------------------------------------------------------------------------------


def with_same_evaluations(experiments: Mapping[str, Simulation]) -> dict[str, Simulation]:
    """Return experiments of which those with equal ``rounds`` are evaluated in the same rounds.

    Otherwise the one that is evaluated less often would seem to reach a target later. Another number of rounds shows
    that a round is something else, such as one arrival; there the user's period stays.
    """
    periods: dict[int, tuple[int, int]] = {}
    for each in experiments.values():
        every, of_clients = periods.get(each.rounds, (0, 0))
        periods[each.rounds] = (
            math.gcd(every, each.evaluate_every),
            math.gcd(of_clients, each.evaluation.every or 1),
        )
    return {label: with_evaluation_period(each, *periods[each.rounds]) for label, each in experiments.items()}


def with_evaluation_period(experiment: Simulation, every: int, of_clients: int) -> Simulation:
    """Return an experiment whose global model and clients are measured so often. Its patience lasts as many rounds."""
    changes: dict[str, Any] = {}
    if of_clients != (experiment.evaluation.every or 1):
        changes["evaluation.every"] = of_clients
    if every != experiment.evaluate_every:
        factor = experiment.evaluate_every // every
        stop = [replace(r, patience=r.patience * factor) if r.patience else r for r in experiment.stop]
        changes |= {"evaluate_every": every, "stop": stop}
    return experiment.replaced(changes) if changes else experiment
