"""``Simulation``, an experiment: its components are checked when it is built, and ``run`` runs it."""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import numpy as np
import torch
from pydantic import Field
from torch import nn

from raysim._clients.backend_choice import Execution
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.lazy_permutation import AnyOrder
from raysim._clients.hardware import global_random_generators, memory_estimate
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.copy_network import copy_network
from raysim._clients.public_examples import NO_PUBLIC
from raysim._core import seeds, streams
from raysim._core.common.name_hints import instance_getattr_with_hint, with_argument_hints
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.files.check_folder_names import require_valid_folder_name
from raysim._core.files.job_input_cache import Changed
from raysim._core.files.read_on_driver import runs_on_driver
from raysim._core.interfaces import Data, DataError, Dataset, Model, Partition
from raysim._core.local_training_settings import Local
from raysim._core.losses import GivenLoss
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError, Count, CountOrZero, NonNegative, Plugin
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, Privacy
from raysim._exchange.clock.base_classes import Waiting
from raysim._exchange.clock.devices import Devices
from raysim._exchange.evaluation.choose_held_out_examples import (
    count_training_clients,
    fit_loss_to_training_split,
    split_held_out_examples,
    training_client_mask,
)
from raysim._exchange.evaluation.client_names import build_client_roster
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._exchange.evaluation.metric_interface import check_metrics_suit_dataset
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim._experiment import config, method_settings, secret_noise
from raysim._experiment.carried_encoding import check_encoding, data_for_network
from raysim._experiment.component_compatibility import check_rule_compatibility
from raysim._experiment.config.dotted_paths import find_ellipses
from raysim._experiment.scaled_targets import refuse_bounded_outputs, unscale_for_own_code
from raysim._experiment.stop_rules import Stop
from raysim._report import experiment_repr
from raysim._report.check_test_set_names import reject_column_name_clashes
from raysim._report.events import Event
from raysim.attacks.periods import merge_periods, poison_by_period
from raysim.data.common import loading, test_sets
from raysim.data.common.public_encoding import Protected
from raysim.data.leaks import find_training_originals, warn_of_leaks
from raysim.data.partitions import ByGroup
from raysim.data.partitions.names import with_client_names
from raysim.data.partitions.partitioner import as_partition
from raysim.data.partitions.shared import (
    find_shared_partition,
    pool_examples,
    require_single_owners,
    shards_sharing_pool,
)
from raysim.data.partitions.shifted import apply_shift, nested_shift_partitions
from raysim.data.private_test_sets import has_private_test_set
from raysim.data.public import Public, as_public, partition_non_public, with_public_examples
from raysim.data.pytorch import original_items
from raysim.data.pytorch.loader_index_ranges import GivenLoaders
from raysim.data.pytorch.non_array_datasets import fall_back_to_loaders
from raysim.data.user_data import as_data
from raysim.loggers.logger import Logger
from raysim.models import building
from raysim.models.custom import as_model, has_user_network
from raysim.rules import Averaging
from raysim.selection import Selection, Uniform
from raysim.selection.compatibility_checks import check_selection_applies
from raysim.selection.selection import as_selection

if TYPE_CHECKING:
    from raysim._experiment.result import Result  # for ``run`` alone

Fraction = Annotated[float, Field(gt=0, le=1)]
_BY_OWNER = (
    ByGroup()
)  # not a default_factory, which would lend its name to a partition that lacks one in YAML
_UNIFORM = Uniform()


@with_argument_hints
@dataclass(frozen=True, kw_only=True)
class Simulation(Plugin):
    """An experiment: the data of each client, local training, communication, and where it runs.

    Paper: none.

    Args:
        data: the data set. In Python also arrays (x_train, y_train, x_test, y_test), a list or mapping of
            PyTorch's data sets, one for each client, or a function that returns either.
        partition: how the training examples are split among clients; by default each owner in the data is a client.
            In Python also a partitioner of Flower Datasets.
        model: the network. In Python also an ``nn.Module``, its class, or a function that creates one.
        loss: the loss to train on and report; None for the data set's own. In Python also a function (outputs, targets)
            -> loss of each example.
        local: local training of a client in a round.
        keep: layers that stay with each client, as parameter names with wildcards, such as ``["head.*"]``. They are
            trained and evaluated on the client, and never sent, averaged or counted.
        rule: the aggregation rule.
        uplink: transforms of each client's message, applied in this order: attacks, privacy, compressors.
        downlink: compressor of the server's messages. Clients update their copy of the model from compressed
            differences.
        cohort: clients per round, as a number or a fraction; None for all.
        devices: speed, links and availability of the clients; None simulates no time.
        waiting: policy that decides which clients of a round the server waits for; None waits for all.
        rounds: maximum number of communication rounds.
        stop: conditions that end the run early; the run stops when any of them holds.
        seed: random seed of the partition, the initial model, cohorts and batches. The default, "auto" in YAML, is 0,
            but a private run then takes its noise and sampling from a secret key, which only its folder keeps. If you
            set a seed, it reveals the noise. Models, tables, reports and loggers never get the key. "auto+3", as in a
            study's fourth run, is 3 with such a key; the partition and the initial model follow that number.
        evaluate_every: rounds between evaluations on the test set. The first and last round are always evaluated.
        evaluation: examples to hold out of the clients' data, and the models to evaluate on them.
        checkpoint_every: rounds between checkpoints; 0 writes them by time and at the end only.
        probes: extra measurements on evaluated rounds.
        loggers: tools that receive configuration, metrics and figures while a run, study or sweep is running.
        execution: settings for computing the local training.
        placement: processes and devices that simulate the clients.
        name: name of the run's folder; defaults to the name of the experiment file.
        keep_checkpoints: number of checkpoints to keep on disk, or "all". Each has the model of its round, for
            ``result.model(round)``.
        record: "clients" records the participants of each round and what each one sent, for ``result.cohort(round)``.
            This does not affect the results. Sweeps ignore it.
        selection: how the clients of each round are chosen. In Python also a function (pool) -> clients.
        checkpoint_seconds: wall-clock seconds after which a checkpoint is written in any case; 0 for never. If
            writing is slow, the pauses grow so that it takes at most 5 % of the time. These checkpoints do not count in
            ``keep_checkpoints``.
        public: examples that the server and all clients have, for rules such as ``FedDF``. In Python also a share of
            the training examples, a data set, inputs, or a pair of inputs and labels.
    """

    data: Data
    partition: Partition = _BY_OWNER
    model: Model
    loss: GivenLoss = None
    local: Local
    keep: tuple[str, ...] = ()
    rule: Rule = dataclasses.field(default_factory=Averaging)
    uplink: tuple[Attack | Privacy | Compressor, ...] = ()
    downlink: Compressor | None = None
    cohort: Count | Fraction | None = None
    devices: Devices | None = None
    waiting: Waiting | None = None
    rounds: Count = 100
    stop: tuple[Stop, ...] = ()
    seed: CountOrZero = seeds.AUTO
    evaluate_every: Count = 1
    evaluation: Evaluation = dataclasses.field(default_factory=Evaluation)
    checkpoint_every: CountOrZero = 0
    probes: tuple[Probe, ...] = ()
    loggers: tuple[Logger, ...] = ()
    execution: Execution = dataclasses.field(default_factory=Execution)
    placement: Placement = dataclasses.field(default_factory=Placement)
    name: str = ""
    keep_checkpoints: Annotated[int, Field(ge=2)] | Literal["all"] = 2
    record: Literal["clients"] | None = None
    selection: Selection = _UNIFORM
    checkpoint_seconds: NonNegative = 600.0
    public: Public | None = None

    def __post_init__(self) -> None:
        """Convert the user's own data, partitioner, network and selection to parts, then check every field."""
        object.__setattr__(self, "data", as_data(self.data))
        object.__setattr__(self, "partition", as_partition(self.partition))
        object.__setattr__(self, "model", as_model(self.model))
        object.__setattr__(self, "selection", as_selection(self.selection))
        object.__setattr__(self, "public", as_public(self.public))
        seed = seeds.parse_seed(self.seed)
        object.__setattr__(self, "seed", seed)
        super().__post_init__()
        if isinstance(seed, seeds.AutoSeed):  # the check of the field has made it a plain number
            object.__setattr__(self, "seed", seed)

    def __repr__(self) -> str:
        return experiment_repr.code(self)

    if not TYPE_CHECKING:  # which would take any name for granted

        def __getattr__(self, name: str) -> Any:
            return instance_getattr_with_hint(self, name)

    def _repr_html_(self) -> str:
        """Return a table of the fields that differ from their defaults, for notebooks."""
        return experiment_repr.non_default_fields_table(self, self.name or "Simulation").html()

    def check(self) -> None:
        """Choose the settings that follow the method; check the name, the stop rules, and that the rule can run."""
        for name, part in method_settings.parts_for_method(self).items():
            object.__setattr__(self, name, part)
        require_valid_folder_name("Simulation.name", self.name)
        if self.evaluation.function is None:
            self.evaluation.require_clients(self.evaluation.test > 0, self.evaluation.unseen > 0)
        reject_column_name_clashes(self.evaluation)
        for i, rule in enumerate(self.stop):
            try:
                rule.fit(self)
            except ConfigError as error:
                raise ConfigError(f"Simulation.stop[{i}]: {error}") from None
        if self.public is None and get_component_trait(self.rule, "needs_public"):
            raise ConfigError(NO_PUBLIC.format(type(self.rule).__name__))
        check_selection_applies(self.selection, self.rule, self.local, self.devices)
        clients = getattr(self.partition, "clients", None)
        if isinstance(clients, int):
            self._check_for_client_count(count_training_clients(self.evaluation, clients))

    def _check_for_client_count(self, clients: int) -> None:
        check_rule_compatibility(self, clients)
        self.selection.fit(clients, self.cohort_size(clients))

    def cohort_size(self, clients: int) -> int:
        """Return the number of clients per round, out of ``clients``."""
        if self.cohort is None:
            return clients
        if isinstance(self.cohort, float):
            return max(1, round(self.cohort * clients))
        if self.cohort > clients:
            raise ConfigError(
                f"Simulation.cohort is {self.cohort}, but there are only {clients} clients. Use at most {clients}, "
                "a fraction such as 0.1, or leave it out for all clients."
            )
        return self.cohort

    @use_torch_defaults()
    def load(self, read: Dataset | None = None) -> tuple[Dataset, Shards]:
        """Return the data, with the training examples sorted by client, and each client's share of them.

        Args:
            read: the result of ``data.load()``, if it is known; its arrays may be reordered.

        Raises:
            ConfigError: a client has no examples, or the rule cannot run with these clients.
            DataError: files are missing or damaged.
        """
        return _load_and_partition_data(self, read)

    @use_torch_defaults()
    def split(self, dataset: Dataset) -> Sequence[np.ndarray]:
        """Return the examples of each client, as positions in the training set.

        Raises:
            ConfigError: the partition does not fit the data, or there is not enough memory.
        """
        what = f"The partition {type(self.partition).__name__}"
        with (
            memory_estimate.explain_out_of_memory(what, "Use fewer clients."),
            global_random_generators.seed_generators_inside(self.seed, "partition", starts_cuda=False),
        ):
            return partition_non_public(self.partition.split, dataset, self.public, self.seed)

    @use_torch_defaults()
    def initial_model(self, dataset: Dataset | None = None) -> nn.Module:
        """Return a new copy of the network with the initial weights of this seed.

        Args:
            dataset: the data set, if it is already loaded.
        """
        return copy_network(self.given_model(load_unpartitioned_data(self) if dataset is None else dataset))

    @use_torch_defaults()
    def given_model(self, dataset: Dataset) -> nn.Module:
        """Return the network as the model builds it for this seed. It may be the user's own, so leave it as it is."""
        module = build_seeded_network(self.model, self.seed, dataset)
        check_encoding(module, dataset.notes)
        return module

    @with_argument_hints
    def run(
        self,
        folder: str | Path | None = "auto",
        *,
        progress: bool | None = None,
        on_event: Callable[[Event], object] | None = None,
    ) -> Result:
        """Run the experiment.

        Args:
            folder: the run's folder, a path or a URL such as "s3://bucket/runs/x". "auto" creates ``runs/<name>-<n>``;
                None writes nothing. Other files in the folder are left alone.
            progress: True shows a progress bar, warnings and a closing table; False nothing. By default a terminal or
                notebook shows the bar, and a run that diverges gives a warning.
            on_event: called with each event of the run (see ``raysim.events``). If it raises, the run ends after the
                current round, with a checkpoint, and the error is raised here.

        Returns:
            Metrics, final model and figures.

        Raises:
            ConfigError: the experiment does not fit the machine or the data.
            ClientError: a client's code failed.
        """
        # The one place where imports lead upward: the runtime and its result need this class.
        from raysim._coordinator.launch import drive

        return drive(self, folder, progress=progress, on_event=on_event)

    def to_yaml(self) -> str:
        """Return the experiment as YAML with every field, for ``raysim run``; "auto" where it follows the method.

        Raises:
            ConfigError: a component exists only in Python, such as an array or a function defined in the running
                script.
        """
        return config.write_yaml(config.picture(self, keeps_auto=True))

    @classmethod
    def from_yaml(cls, text: str, overrides: list[str] | None = None, name: str = "") -> Simulation:
        """Return the experiment in a YAML text.

        Args:
            text: YAML. A component is a mapping of its ``name`` and fields.
            overrides: changes as ``dotted.path=value``.
            name: name of the experiment, if the text has none.

        Raises:
            ConfigError: the message has the field, its value and what is allowed.
        """
        return config.build_experiment(Simulation, text, config.read(text, overrides or ()), name)

    @with_argument_hints
    def replaced(self, changes: Mapping[str, Any] | None = None, /, **fields: Any) -> Simulation:
        """Return a validated copy with some fields replaced.

        Args:
            changes: values by dotted path, such as ``{"local.optimizer.lr": 0.1}``, as a sweep or Ray Tune gives them.
                A mapping as a value changes fields of the component in its place, unless it has the ``name`` of
                another. In a list, ``...`` stands for the entries so far, as in ``uplink=[attack, ...]``.
            fields: more of them, such as ``rounds=20``.

        Raises:
            ConfigError: a path leads to no field, or a field refuses its value.
        """
        if changes is None and not any(
            "." in name or isinstance(value, dict) or find_ellipses(name, value)
            for name, value in fields.items()
        ):
            return dataclasses.replace(self, **fields)
        return config.apply_changes(self, {**(changes or {}), **fields})


def build_seeded_network(model: Model, seed: int, dataset: Dataset, lazy: bool = True) -> nn.Module:
    """Return the network that a model builds for a seed; see ``Simulation.given_model``."""
    if not has_user_network(model):
        require_real_arrays(dataset, f"The model {type(model).__name__}", "Use your own network")
    unused = not torch.cuda.is_initialized()
    with (
        global_random_generators.seed_generators_inside(seed, "model", starts_cuda=False),
        torch_generator.seeded(streams.key(seed, "model")),  # stored runs began from this seed of torch
    ):
        module = building.build(model, dataset, lazy)
    if has_user_network(model):
        refuse_bounded_outputs(module, dataset)
    # A network that is the first to use CUDA may have drawn its weights there, before a seed could be set.
    return (
        build_seeded_network(model, seed, dataset, lazy) if unused and torch.cuda.is_initialized() else module
    )


def _load_and_partition_data(sim: Simulation, read: Dataset | None) -> tuple[Dataset, Shards]:
    """Read the data, complete them, share them among the clients, and shift or poison some."""
    data = sim.data if read else data_for_network(sim.data, sim.model)
    dataset, items = _add_loss_and_extra_sets(sim, read or _read_data_or_placeholder(sim, data, _read))
    source = (
        None if read or data is not sim.data else (data, sim.loss, sim.partition, _protected_examples(sim))
    )
    del read  # its arrays may be replaced by copies
    shards, order = _partition_examples(sim, dataset)
    trains_N = training_client_mask(sim.evaluation, shards, sim.seed)
    check_client_shards(sim, shards)
    dataset = loading.reorder_examples(dataset, order, sim.data, source)
    shifts = nested_shift_partitions(sim.partition)
    clean = original_items.marks(dataset) if items and (sim.uplink or shifts) else None
    for shift in shifts:
        dataset = apply_shift(dataset, shift, shards, trains_N, sim.seed)
    dataset = fit_loss_to_training_split(dataset, shards)
    roster = build_client_roster(dataset, shards, trains_N)
    periods = poison_by_period(dataset, shards, roster.replace_names_with_ids(sim.uplink), sim.seed)
    if isinstance(items, GivenLoaders):
        items.warn_of_batch_mismatch(sim.local)
        return items.attach_to_data(dataset, shards, order, roster)
    if items:
        for first, data in periods.items():
            periods[first] = dataclasses.replace(
                data, items=original_items.items_in_stored_order(items, order, data, clean)
            )
    return merge_periods(periods), shards


def _add_loss_and_extra_sets(sim: Simulation, read: Dataset) -> tuple[Dataset, original_items.Items | None]:
    """Return the data with their loss, test sets and public examples; and the items for the user's functions."""
    warn_of_leaks(sim.data, read)
    read = unscale_for_own_code(read, sim.loss, sim.local)
    dataset = dataclasses.replace(read, items=None, test_items=None)
    dataset = loading.with_loss(dataset, sim.loss, type(sim.data).__name__)
    trains = getattr(sim.local, "train", None) is not None
    items = original_items.user_training_items(read, trains, dataset.loss.of_network)
    if getattr(sim.evaluation, "function", None) is not None:
        items = items or original_items.user_training_items(read, True, dataset.loss.of_network)
        dataset = dataclasses.replace(dataset, test_items=original_items.user_test_items(read))
    if not trains:
        require_real_arrays(dataset, "Local.optimizer", "Use Local.train")
    if sim.evaluation.metrics:
        require_real_arrays(dataset, "Evaluation.metrics", "Compute them in Evaluation.function")
    dataset = test_sets.with_test_sets(dataset, sim.evaluation.test_sets, sim.data, read, sim.loss)
    dataset = with_public_examples(dataset, sim.public, sim.data, read, sim.loss, sim.seed)
    check_metrics_suit_dataset(sim.evaluation.metrics, dataset)
    check_stop_rule_metrics(sim, dataset)
    return dataset, items


def _partition_examples(sim: Simulation, dataset: Dataset) -> tuple[Shards, AnyOrder]:
    """Return each client's share of the examples, and the order in which these must be stored."""
    shards, order = Shards.of(sim.split(dataset))
    empty = np.flatnonzero(shards.sizes_N == 0)
    if len(empty):
        raise ConfigError(
            f"{len(empty)} of {shards.number} clients have no examples (client {empty[0]} first). Use fewer "
            "clients, more data, or a more even partition (a larger alpha, min_examples=1)."
        )
    originals = lambda: find_training_originals(sim.data, dataset, _protected_examples(sim) != "nothing")
    if shared := find_shared_partition(sim.partition):
        pool, order = split_held_out_examples(
            sim.evaluation, *pool_examples(order), dataset.y_train, sim.seed, originals
        )
        return shards_sharing_pool(pool, shards.number, shared.independent), order
    require_single_owners(sim, order)
    shards, order = split_held_out_examples(
        sim.evaluation, shards, order, dataset.y_train, sim.seed, originals
    )
    return with_client_names(shards, order, sim.partition), order


def check_stop_rule_metrics(simulation: Simulation, dataset: Dataset) -> None:
    """Check that an experiment measures on these data what its stop rules watch."""
    for rule in simulation.stop:
        rule.fit_loss(dataset.loss, by_function=simulation.evaluation.function is not None)


def check_client_shards(simulation: Simulation, shards: Shards) -> None:
    """Check that an experiment can train these clients."""
    simulation._check_for_client_count(shards.number)
    _warn_of_clients_without_a_batch(simulation.local, shards)
    memory_estimate.require_example_order_fits(simulation.local, shards.sizes_N)


def _warn_of_clients_without_a_batch(local: Local, shards: Shards) -> None:
    """Say where ``drop_last`` differs from PyTorch's, under which a client would take no step."""
    small = int(np.count_nonzero(shards.sizes_N < local.epoch_multiple))
    if small:
        warnings.warn(
            f"{small} of {shards.number} clients have fewer examples than a batch of {local.batch_size}. Despite "
            "Local.drop_last they train on these, where a DataLoader would give them nothing. Use a smaller "
            "batch_size, or larger clients, as with Dirichlet.min_examples.",
            TrainingWarning,
            stacklevel=3,
        )


def load_unpartitioned_data(simulation: Simulation) -> Dataset:
    """Return an experiment's data with its loss, in their own order."""
    read = _read_data_or_placeholder(
        simulation, data_for_network(simulation.data, simulation.model), loading.read
    )
    read = unscale_for_own_code(read, simulation.loss, simulation.local)
    return loading.with_loss(read, simulation.loss, type(simulation.data).__name__)


def _protected_examples(simulation: Simulation) -> Protected:
    if not secret_noise.needs_public_encoding(simulation):
        return "nothing"
    return "both sets" if has_private_test_set(simulation.data) else "training set"


def _read_data_or_placeholder(
    simulation: Simulation, data: Data, read: Callable[[Data, Protected], Dataset]
) -> Dataset:
    """Read the data. Items that make no arrays are left to the training function, unless model or loss need them."""
    try:
        return read(data, _protected_examples(simulation))
    except (ConfigError, DataError) as error:
        optional = simulation.local.train and has_user_network(simulation.model) and simulation.loss is None
        dataset = (
            fall_back_to_loaders(simulation.data, error)
            if optional and not isinstance(error, Changed)
            else None
        )
        if dataset is None:
            raise
        return dataset


@runs_on_driver
def _read(data: Data, protected: Protected) -> Dataset:
    return loading.read(data, protected)
