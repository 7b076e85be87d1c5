"""The outline of a run's data: what networks and figures need of them, without any example.

data_outline.json has ``examples``, their shapes and types, and ``clients``, their sizes, names and counts of labels.
"""

from __future__ import annotations

import functools
import json
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypedDict

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.neural_network.pack_multiple_inputs import input_column_ranges, pack
from raysim._core import streams
from raysim._core.interfaces import Dataset, Input, Loss
from raysim._core.losses import CrossEntropy, SquaredError, Standardized
from raysim._core.warning_categories import InfrastructureWarning
from raysim._exchange.evaluation.choose_held_out_examples import UNSEEN, training_client_mask
from raysim._exchange.evaluation.client_names import build_client_roster, client_names
from raysim._exchange.experiment_protocol import Experiment
from raysim._experiment.storage import manifest
from raysim._experiment.storage.manifest import OUTLINE
from raysim._report.figures.client_figures import label_counts

_LOOKED_AT = 64  # test examples from which the range of integer inputs is taken


class ArraySpec(TypedDict):
    """An input or the targets: keyword ("" for none), shape of one example, type, and a bound for integers."""

    name: str
    shape: list[int]
    dtype: str
    below: int


class ExampleSchema(TypedDict):
    """The form of the examples; the fields are those of ``Dataset``."""

    inputs: list[ArraySpec]
    targets: ArraySpec
    outputs: int
    categories: list[int]
    standardized: bool


class ClientsOutline(TypedDict):
    """The clients that train.

    Attributes:
        sizes: training examples of each.
        names: of each; empty if they have none.
        named: False if they have none. Earlier releases then wrote "owner 0" and so on for a table of devices.
        labels: examples with each label, for the clients that a figure shows; empty without labels.
        unseen: number of further clients, which are only measured.
        roster: with devices, all lists of names of the partition's clients. Earlier releases wrote none.
    """

    sizes: list[int]
    names: list[str]
    named: bool
    labels: list[list[int]]
    unseen: int
    roster: list[list[str]]


class DataOutline(TypedDict):
    """data_outline.json."""

    examples: ExampleSchema
    clients: ClientsOutline


def data_outline_json(dataset: Dataset, shards: Shards, simulation: Experiment) -> str:
    """Return the content of data_outline.json for data that are sorted by client."""
    return json.dumps(
        DataOutline(
            examples=infer_example_schema(dataset), clients=outline_clients(dataset, shards, simulation)
        )
    )


def read_outline(place: Path | str) -> DataOutline | None:
    """Return the outline in a run's folder; None if its release wrote none. A damaged one is a warning."""
    if OUTLINE not in manifest.listed_file_digests(place):
        return None
    try:
        content = manifest.read_verified_file(place, OUTLINE)
    except manifest.Damaged:
        warnings.warn(
            f"{place}/{OUTLINE} is not what the run wrote, and is ignored. Restore it from a copy.",
            InfrastructureWarning,
            stacklevel=2,
        )
        return None
    return None if content is None else json.loads(content)


def _client_row_slice(shards: Shards, client: int) -> slice:
    """Return a client's rows in the training set; a typical share, if clients share their examples."""
    if shards.sharing:
        return slice(client, shards.sharing.examples, shards.number)
    return slice(*shards.start_N[client : client + 2])


def outline_clients(dataset: Dataset, shards: Shards, simulation: Experiment) -> ClientsOutline:
    """Return the outline of the clients of data that are sorted by client."""
    names_N = client_names(dataset, shards)
    roster = build_client_roster(
        dataset, shards, training_client_mask(simulation.evaluation, shards, simulation.seed)
    )
    counts = None
    if isinstance(dataset.y_train, np.ndarray):  # other labels would have to be read one by one
        counts = label_counts(dataset, shards.number, functools.partial(_client_row_slice, shards))
    return ClientsOutline(
        sizes=shards.sizes_N.tolist(),
        names=[] if names_N is None else [str(name) for name in names_N],
        named=names_N is not None,
        labels=[] if counts is None else counts.tolist(),
        unseen=shards.held[UNSEEN].number if UNSEEN in shards.held else 0,
        roster=[list(names) for names in roster.lists] if simulation.devices else [],
    )


def infer_example_schema(dataset: Dataset) -> ExampleSchema:
    """Return the form of a data set's examples."""
    x = dataset.x_test
    y = dataset.y_test
    inputs = dataset.inputs or (Input("", x.shape[1:], x.dtype.name),)
    arrays = [
        ArraySpec(
            name=given.name,
            shape=list(map(int, given.shape)),
            dtype=given.dtype,
            below=_integer_upper_bound(dataset, given, at),
        )
        for given, at in zip(inputs, input_column_ranges(inputs).values(), strict=True)
    ]
    outputs = int(dataset.outputs)
    return ExampleSchema(
        inputs=arrays,
        targets=ArraySpec(name="", shape=list(map(int, y.shape[1:])), dtype=y.dtype.name, below=outputs),
        outputs=outputs,
        categories=list(map(int, dataset.categories)),
        standardized=isinstance(dataset.loss, Standardized),
    )


def _integer_upper_bound(dataset: Dataset, given: Input, at: slice) -> int:
    """A bound for integers that the network accepts in all columns ``at`` of an input."""
    if "float" in given.dtype or not len(dataset.x_test):
        return 1
    rows = np.asarray(dataset.x_test[:_LOOKED_AT])
    highest = rows.reshape(len(rows), -1)[:, at].max(0).tolist()
    # Other columns than tokens may each have an embedding of another size.
    choose = max if "tokens" in dataset.notes else min
    return max(1, int(choose(highest, default=0)) + 1)


def make_synthetic_dataset(examples: ExampleSchema, notes: Mapping[str, Any], rows: int = 5) -> Dataset:
    """Return random examples of this form, to build and try a network with. Their values depend on ``rows``."""
    arrays = {each["name"]: _random_array(each, rows) for each in examples["inputs"]}
    for name in arrays.keys() & {"", "input_ids"} if "padding" in notes.get("texts", ()) else ():
        padding = notes["texts"]["padding"]
        arrays[name][arrays[name] == padding] = 0 if padding else 1
    x, inputs = (arrays[""], ()) if list(arrays) == [""] else pack(arrays)
    y = _random_array(examples["targets"], rows)
    loss: Loss = SquaredError() if y.dtype.kind == "f" else CrossEntropy()
    if examples["standardized"]:
        unit = notes.get("y", {})
        loss = Standardized(SquaredError(), unit.get("mean", 0.0), unit.get("std", 1.0))
    categories = tuple(examples["categories"])
    return Dataset(x, y, x, y, loss, examples["outputs"], inputs=inputs, categories=categories, notes=notes)


def _random_array(array: ArraySpec, rows: int) -> np.ndarray:
    shape = (rows, *array["shape"])
    if array["name"].endswith("attention_mask"):
        mask = np.ones(shape, array["dtype"])
        mask[1::2, ..., max(1, shape[-1] // 2) :] = 0  # so that an export is tried with padding too
        return mask
    key = streams.key(rows, "made-up examples", array["name"])
    if "float" in array["dtype"]:
        return streams.uniform(key, *shape).numpy().astype(array["dtype"])
    values = streams.integers(key, array["below"], *shape).numpy().astype(array["dtype"])
    values.flat[:1] = array["below"] - 1  # a user's model may count the classes
    return values
