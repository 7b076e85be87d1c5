"""What the releases up to format 6 got wrong: the order of clients, their files, and networks with probabilities."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from raysim._clients.neural_network.checks.output_target_fit import describe_double_sigmoid
from raysim._clients.neural_network.features_and_head import find_head
from raysim._clients.neural_network.logits_detection import Scores
from raysim._core.files.read_on_driver import runs_on_driver
from raysim._core.files.tables.name_matching import natural_argsort
from raysim._core.interfaces import DataError, Dataset
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim.data import Loaders, Table
from raysim.data.common import loading
from raysim.data.partitions.groups import ByGroup, places_by_name
from raysim.data.tables.tabular_data import load_every_file
from raysim.metrics.scores import OfClasses
from raysim.topologies import Graph

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment
    from raysim._experiment.simulation import Simulation

ORDER = "clients were sorted letter by letter, so that client_10 came before client_2"
FILES = "test files, or a file with the rows of the others, were trained on"


@runs_on_driver
def load_data_as_format_6(simulation: Simulation) -> tuple[Dataset, str] | None:
    """Return the data as those releases read them, with their fault; None if they are today's."""
    data, partition = simulation.data, simulation.partition
    while partition is not None and not isinstance(partition, ByGroup):
        partition = getattr(partition, "partition", None)
    if isinstance(data, Loaders) or data.numbers() or not (partition or type(data) is Table):
        return None
    with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the run shows them
        today = loading.read(data)
        if type(data) is Table and today.notes.get("not trained on"):
            every = load_every_file(data)
            if len(every.y_train) != len(today.y_train) or len(every.y_test) != len(today.y_test):
                return replace(every, sorts_owners=False, columns=today.columns), FILES
        if partition and places_by_name(today) is not None:
            return replace(today, sorts_owners=False), ORDER
    return None


def format_6_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield the faults that a run had, and that do not show in its data."""
    sim = prepared.simulation
    if fault := describe_double_sigmoid(prepared.network):  # it cannot be corrected within a run
        warnings.warn(fault, ReproducibilityWarning, stacklevel=2)
    has_metrics = any(isinstance(metric, OfClasses) for metric in sim.evaluation.metrics)
    if has_metrics and find_head(prepared.network).scores in (Scores.PROBABILITIES, Scores.SIGMOIDS):
        yield "metrics took the network's probabilities for logits"
    for graph in vars(sim.rule).values():
        if isinstance(graph, Graph) and not prepared.setup.dataset.owners and prepared.shards.names_N is None:
            names = sorted({node for edge in graph.edges for node in edge if isinstance(node, str)})
            if natural_argsort(names) != list(range(len(names))):
                yield "the nodes of the graph were sorted letter by letter, so that n10 came before n2"
