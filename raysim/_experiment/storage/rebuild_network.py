"""Builds the untrained network of a result, and examples to export it with, without the data where that is possible."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from raysim._clients.client_kinds import Kinds
from raysim._clients.hardware import global_generators
from raysim._clients.neural_network.copying import copy_network
from raysim._clients.neural_network.running_statistics import row_of
from raysim._core.files.folder_names import expanded
from raysim._core.interfaces import DataError, Dataset, Model
from raysim._core.plugin import ConfigError
from raysim._core.traits import trait
from raysim._core.warning_categories import ResultWarning
from raysim._exchange.evaluation.client_names import client_names
from raysim._experiment.simulation import Simulation, seeded_network, unsplit
from raysim._experiment.storage import experiment_comparison, provenance
from raysim._experiment.storage.data_outline import ExampleForm, Outline, examples_of, made_up, read_outline
from raysim._experiment.storage.legacy import inferred_outline
from raysim._experiment.storage.load_component import stored_part
from raysim._experiment.storage.manifest import Origin
from raysim._experiment.storage.moved_files import new_place
from raysim.data import Text
from raysim.data.common import loading
from raysim.models import Custom
from raysim.models.custom import OwnNetwork, is_users

ADVICE = (
    "Pass the experiment: raysim.Result.read(folder, simulation); or, for model(), the network: read(folder, "
    "network=Net()). Metrics, x_P and weights() are available without them."
)


class NetworkSource:
    """What a result knows of its network and its data.

    Args:
        simulation: the experiment; None if only single parts of it can be read from the folder.
        place: the run's folder; None if it has none.
        notes: ``Dataset.notes`` of the run.
        P: number of trained parameters and running statistics.
    """

    def __init__(
        self, simulation: Simulation | None, place: Path | str | None, notes: Mapping[str, Any], P: int
    ) -> None:
        self._simulation = simulation
        self._place = place
        self._notes = notes
        self._P = P

    def part(self, name: str) -> Any:
        """Return the experiment's "data", "model", "rule" or "seed"; ConfigError if it is not at hand."""
        if self._simulation is not None:
            return getattr(self._simulation, name)
        if self._place is None:
            raise ConfigError(f"The {name} of this run exists in Python only. {ADVICE}")
        try:
            return stored_part(self._place, name)
        except ConfigError as error:
            raise ConfigError(f"{error} {ADVICE}") from None

    def part_if_there(self, name: str) -> Any:
        """Return the same, or None."""
        with contextlib.suppress(ConfigError):
            return self.part(name)
        return None

    def base_model(self) -> Model | None:
        """Return the model, or the one that ``LoRA`` adapts; None if it is not at hand."""
        model = self.part_if_there("model")
        return model.model if trait(model, "adapts_model") else model

    # ---- the network -------------------------------------------------------------------------------------------------

    def network(self) -> nn.Module:
        """Return the network as initialised, in training mode.

        Raises:
            ConfigError: the model is not at hand.
            DataError: the model needs the data or a pretrained network, which cannot be read.
        """
        self.part("model")
        model = self.base_model()
        if isinstance(model, (Custom, OwnNetwork)):  # these take no data
            module = self._build_network(self._made_up(self._examples or inferred_outline.ANY))
        elif _is_built_in(model) and self._examples is not None:
            module = self._build_network(self._made_up(self._examples))
        else:
            module = self._from_data()
        self._warn_of_frozen(module)
        return module

    def kinds(self, module: nn.Module, kind_N: np.ndarray) -> Kinds:
        """Return the untrained networks of the clients, given the server's and the kind of each client."""
        data = self.examples()
        with _quiet(), global_generators.seeded(self.part("seed"), "kinds"):
            each = tuple(self.part("model").kinds(data, module))
        return Kinds(each, (), kind_N, np.ones(len(each)), self._P)

    def _build_network(self, data: Dataset) -> nn.Module:
        with _quiet():
            return copy_network(seeded_network(self.part("model"), self.part("seed"), data)).cpu()

    def _from_data(self) -> nn.Module:
        """The network of a model that may read the data's values, or of a run that recorded no shapes."""
        try:
            data = self._load_data()
        except (ConfigError, DataError) as error:
            module = self._if_values_are_unused()
            if module is None:
                raise type(error)(
                    f"The network of this run is built from its data. {error} Or pass the network: "
                    "raysim.Result.read(folder, network=Net())."
                ) from None
            return module
        return self._build_network(data)

    def _if_values_are_unused(self) -> nn.Module | None:
        """The network, if two sets of made-up examples give the same one, apart from what is trained."""
        if self._examples is None:
            return None
        sets = [self._made_up(self._examples, rows) for rows in (5, 8)]
        try:
            first, second = map(self._build_network, sets)
            with torch.no_grad():
                for ours, theirs in zip(row_of(first).values(), row_of(second).values(), strict=True):
                    theirs.copy_(ours)
        except Exception:  # a user's model may raise anything
            return None
        prints = [
            (provenance.of_weights(net), provenance.of_outputs(net, sets[0])) for net in (first, second)
        ]
        return first if prints[0] == prints[1] else None

    def _warn_of_frozen(self, module: nn.Module) -> None:
        """Checkpoints lack what is not trained, so a pretrained network or the data must still give the same."""
        trained = row_of(module)
        state = {**dict(module.named_parameters()), **dict(module.named_buffers())}
        frozen = [name for name, t in state.items() if name not in trained and t.is_floating_point()]
        if not frozen or self._origin is None or any(map(nn.parameter.is_lazy, state.values())):
            return
        then = self._origin["weights"]
        now = provenance.of_weights(module)
        if then["kind"] == now["kind"] and not provenance.alike(then, now):
            warnings.warn(
                f"The network now begins with other weights than in the run in {self._place}. Those that were not "
                f"trained ({frozen[0]!r} first) are not stored, so it may predict differently. Restore the files that "
                "they come from.",
                ResultWarning,
                stacklevel=5,
            )

    # ---- examples ----------------------------------------------------------------------------------------------------

    def examples(self) -> Dataset:
        """Return data to export and try the network with. A user's network gets real ones, if they can be read.

        Raises:
            ConfigError: neither the data nor their form are known.
        """
        form = self._examples
        exact = self._outline is not None or "texts" not in self._notes  # texts of one length have no mask
        if form is not None and ((exact and _is_built_in(self.base_model())) or "features" in self._notes):
            return self._made_up(form)
        try:
            return self._load_data()
        except (ConfigError, DataError) as error:
            if form is None:
                raise type(error)(
                    f"Exporting a program needs a few examples. {error} Pass some: save(path, inputs=x[:3])."
                ) from None
        return self._made_up(form)

    def _load_data(self) -> Dataset:
        if self._simulation is None:
            raise ConfigError("The data of this run exist in memory only.")
        with _quiet():
            data = unsplit(self._simulation)
        if self._outline is not None and _sizes(examples_of(data)) != _sizes(self._outline["examples"]):
            raise DataError("The data have other shapes or classes than in the run. Restore them.")
        return data

    def _made_up(self, examples: ExampleForm, rows: int = 5) -> Dataset:
        notes = self._notes
        source = notes.get("texts", {}).get("pretrained")
        if source and os.path.isabs(source):  # the folder of a pretrained network, which may have moved
            given = getattr(getattr(self.part_if_there("data"), "tokenizer", None), "folder", None)
            folder = str(expanded(given).absolute()) if given else new_place(source, self._place or "")
            notes = {**notes, "texts": notes["texts"] | {"pretrained": folder}}
        return made_up(examples, notes, rows)

    @functools.cached_property
    def _examples(self) -> ExampleForm | None:
        """The form of the run's examples; None if only the data have it."""
        data = self.part_if_there("data")
        # New texts may be longer than the run's. A subclass may encode its rows in another way.
        if trait(data, "reads_table", inherited=False) and "features" in self._notes:
            from raysim.data.tables.encoding import examples  # imports pyarrow, which takes a while

            loss = None if self._simulation is None else self._simulation.loss
            with contextlib.suppress(DataError):  # its tokenizer is gone
                rows = examples(self._notes, data.encode, data.tokenizer)
                return examples_of(loading.with_loss(rows, loss, "Table"))
        if self._outline is not None:
            return self._outline["examples"]
        if self._origin is not None:
            return inferred_outline.from_origin(self._origin, self._notes)
        if self._place is None:
            return None
        model = self.part_if_there("model")
        if isinstance(data, Text) and _is_built_in(model) and not trait(model, "adapts_model"):
            return inferred_outline.of_text(data, self._vocabulary(data))
        return inferred_outline.of_images(data)

    def _vocabulary(self, text: Text) -> int:
        """The number of tokens, from the number of parameters, to which each token adds the same."""
        networks = (
            self._build_network(made_up(inferred_outline.of_text(text, tokens), {})) for tokens in (1, 2)
        )
        one, two = (sum(t.numel() for t in row_of(network).values()) for network in networks)
        return max(1, 1 + (self._P - one) // (two - one))

    # ---- records -----------------------------------------------------------------------------------------------------

    @functools.cached_property
    def client_names(self) -> list[str]:
        """The clients' names in order; none if they have none, or only data that have changed could tell."""
        if self._outline is not None:
            clients = self._outline["clients"]
            return clients["names"] if clients["named"] else []
        if self._simulation is None:
            return []
        with contextlib.suppress(ConfigError, DataError), _quiet():
            # Runs without an outline are older than the sorting of owners by the numbers in their names.
            read = dataclasses.replace(loading.read(self._simulation.data), sorts_owners=False)
            dataset, shards = self._simulation.load(read)
            if json.loads(json.dumps(dataset.notes.get("clients"))) == self._notes.get("clients"):
                names_N = client_names(dataset, shards)
                return [] if names_N is None else [str(name) for name in names_N]
        return [] if self._origin is None else inferred_outline.client_names(self._origin, self._notes)

    @functools.cached_property
    def _outline(self) -> Outline | None:
        return None if self._place is None else read_outline(self._place)

    @functools.cached_property
    def _origin(self) -> Origin | None:
        with contextlib.suppress(ConfigError):  # the folder is gone
            began = None if self._place is None else experiment_comparison.read_beginning(self._place)
            return None if began is None else began.origin
        return None


def _is_built_in(model: Model | None) -> bool:
    """Return whether a model is raysim's, which reads only the shapes of data."""
    return model is not None and not is_users(model)


def _sizes(examples: ExampleForm) -> list[Any]:
    shapes = [each["shape"] for each in examples["inputs"]]
    return [shapes, examples["outputs"], examples["categories"]]


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Hide warnings, which were shown before the run."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        yield
