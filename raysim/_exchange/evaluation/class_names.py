"""Resolves the classes that users give by name or by number to class indices."""

from __future__ import annotations

from collections.abc import Iterable

from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError, shown


def class_names(dataset: Dataset) -> list[str]:
    """Return the names of the classes in the order of their numbers; [] if they have none."""
    of_table = dataset.notes.get("y")
    names = of_table.get("classes", ()) if isinstance(of_table, dict) else dataset.notes.get("labels", ())
    return [str(name) for name in names]


def is_single_label_dataset(dataset: Dataset) -> bool:
    """Return whether each example has one class."""
    return dataset.y_test.ndim == 1 and dataset.y_test.dtype.kind in "iu"


def resolve_class_indices(
    what: str, labels: Iterable[object], dataset: Dataset, by_name: bool = False
) -> list[int]:
    """Return the numbers of classes that are given by name or by number.

    Where names are numbers themselves, such as grades from 1 to 5, a number is taken as a name.

    Args:
        what: the subject of messages.
        labels: the classes.
        dataset: the data that have them.
        by_name: accept names alone.

    Raises:
        ConfigError: there is no such class.
    """
    names = class_names(dataset)
    classes = max(2, dataset.outputs)  # a single output means two classes
    numbered = not by_name and not any(name.lstrip("-").isdecimal() for name in names)
    known = {str(k): k for k in range(classes) if numbered} | {name: k for k, name in enumerate(names)}
    if {name.lower() for name in names} == {"false", "true"}:  # each format has its own letter case for these
        known |= {case(name): k for k, name in enumerate(names) for case in (str.lower, str.title, str.upper)}
    numbers = []
    for label in labels:
        if str(label) not in known:
            choices = [shown(names)] * bool(names) + [f"numbered from 0 to {classes - 1}"] * numbered
            raise ConfigError(
                f"{what} has the label {shown(label)}, but the classes of the experiment's data are "
                f"{', '.join(choices)}."
            )
        numbers.append(known[str(label)])
    return numbers
