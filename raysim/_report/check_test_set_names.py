"""Check the names of further test sets against the columns that raysim and the experiment have."""

from __future__ import annotations

from raysim._core.plugin import ConfigError
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._report.column_definitions import RESULT_METRICS, SUCCESS, column_descriptions
from raysim._report.column_formatting import units

_OF_CLIENTS = ("val", "unseen", "server", "own", "tuned", "client")


def reject_column_name_clashes(evaluation: Evaluation) -> None:
    """Raise ConfigError if a test set's columns are taken, or would be read as those of another metric."""
    metrics = sorted(evaluation.measured)
    taken = {*metrics, *(f"{word}_{metric}" for word in _OF_CLIENTS for metric in metrics)}
    for each in evaluation.test_sets:
        for metric in metrics:
            column = each.column(metric)
            if column in taken or any(
                group.table == RESULT_METRICS for group, _ in column_descriptions(column)
            ):
                raise ConfigError(
                    f"The test set {each.name} would have the column {column}, which has another meaning already. Give "
                    "the set another name."
                )
            taken.add(column)
        # Units and directions are found by the words in a column's name.
        misleads = any(f"_{word}_" in f"_{each.name}_" for word in (*metrics, SUCCESS))
        if misleads or units(each.column("loss")) != units("loss"):
            raise ConfigError(
                f"The name of the test set {each.name} contains that of a metric or a cost, for which its columns "
                "would be taken. Give the set another name."
            )
