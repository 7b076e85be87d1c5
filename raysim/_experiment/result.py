"""The result of a run, returned by the run or read from its folder."""

from __future__ import annotations

import contextlib
import functools
import math
import numbers
import warnings
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

import torch
from torch import Tensor, nn

from raysim._clients.client_kinds import Kinds
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network import buffers_and_frozen_weights, torch_generator
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim._clients.neural_network.copy_network import copy_network
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._core import streams
from raysim._core.common.name_hints import instance_getattr_with_hint
from raysim._core.interfaces import DataError, Dataset
from raysim._core.losses import BY_DEFAULT
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server, ServerState
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import ResultWarning
from raysim._exchange.evaluation.global_model_per_client_kind import OF_CLIENTS
from raysim._exchange.evaluation.rule_prediction_hooks import RulePredictionHooks
from raysim._exchange.rule import has_custom_predict
from raysim._experiment.carried_encoding import record_table_encoding
from raysim._experiment.migrations.personal_runs import has_stored_personal_models
from raysim._experiment.migrations.releases import warn_of_earlier_run
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, read_client_model, read_run_folder, refuse_changed_experiment
from raysim._experiment.storage.rebuild_network import ADVICE, NetworkRebuilder
from raysim._report.column_formatting import format_with_unit, label
from raysim._report.formatted_table import Format, render_tables
from raysim._report.headline_metric import (
    default_headline_column,
    has_personal_models,
    headline_columns,
    is_personalised_run,
    metrics_table,
)
from raysim._report.learning_curves import curves, plot_run_overview
from raysim._report.notebook_output import image
from raysim._report.run_tables import final_and_best_value, final_values_table, summarise_runs
from raysim.data.tables.tabular_data import Table
from raysim.models import target_unit

_TOTALS = ("round", "bits_up", "bits_down", "client_updates", "examples_seen", "tokens_seen")
SERVER = "server"
_USUAL_LENGTH = 2048  # of a language model's windows, if the run's are not known

if TYPE_CHECKING:
    from typing import Unpack

    import pandas as pd

    from raysim._report.notebook_figure import Figure
    from raysim._report.plot_options import Options


class Result:
    """Metrics, final model and figures of a run.

    ``Simulation.run``, ``raysim.run``, ``raysim.resume`` and ``Result.read`` return one.

    Attributes:
        metrics: a DataFrame with a row for each evaluated round; ``raysim describe bits_up`` explains a column.
            ``metrics.attrs["units"]`` says which columns are bits, seconds or fractions.
        clients: a DataFrame with a row for each client and each round in which clients were measured; empty without
            ``evaluation.test`` or ``unseen``.
        status: "finished", "diverged" (a loss or the model is not finite) or "stopped" (it can be resumed).
        reason: why the run finished before its last round, in words; "" if it did not.
        totals: ``round``, ``bits_up``, ``bits_down``, ``client_updates``, ``examples_seen`` and ``tokens_seen`` at the
            end, also if that is after the last evaluation. It lacks those that ``metrics`` lacks.
        seconds: wall time spent in rounds, without start-up and evaluation.
        x_P: the server's final parameters as one vector, [P]; ``weights`` gives them by layer.
        folder: the run's folder, a path or a URL; None if it has none.
        data_notes: how the data were encoded before the run, for data that report it, such as ``Table``.
        kinds: the number of each client's network under ``Widths`` or ``ByClient``, a list; empty otherwise.

    Args:
        simulation: the experiment; None if the run was read from a folder and has components that exist in Python only.
        status: "finished", "diverged" or "stopped".
        rows: metrics, one dictionary per evaluated round.
        x_P: final parameters, [P].
        folder: the run's folder, a path or a URL; None if it has none.
        seconds: wall time spent in rounds.
        module: the network as initialised; by default the experiment builds it.
        totals: rounds, bits and client updates, including those after the last evaluation; by default the last row's.
        shapes: parameter shapes by layer name, for a run without a network.
        clients: results by client, with a row for each client and round in which they were measured.
        reason: why the run ended before its last round, in words; "" if it did not.
        data_notes: the preprocessing applied before the run, for data that report it, such as ``Table``.
        cohorts: the clients of each round, for a run without a folder.
        kinds: what the server's state records about kinds of client.
    """

    _is_module_given = False  # to ``read``, so that its frozen weights may not be the run's
    _was_interrupted = False  # a signal in the last round leaves a finished run

    def __init__(
        self,
        simulation: Simulation | None,
        status: str,
        rows: list[dict[str, Any]],
        x_P: Tensor,
        folder: Path | str | None = None,
        seconds: float = 0.0,
        *,
        module: nn.Module | None = None,
        totals: dict[str, float] | None = None,
        shapes: dict[str, list[int]] | None = None,
        clients: Sequence[pd.DataFrame] = (),
        reason: str = "",
        data_notes: Mapping[str, Any] | None = None,
        cohorts: Sequence[pd.DataFrame] = (),
        kinds: Mapping[str, Tensor] | None = None,
    ) -> None:
        import pandas as pd  # imported late, because it takes half a second

        self._simulation = simulation
        self.status = status
        self.x_P = x_P
        self.folder = folder
        self.seconds = seconds
        self._module = module
        self._shapes = shapes or {}
        self.reason = reason
        self.metrics = metrics_table(rows, simulation is not None and is_personalised_run(simulation))
        self.data_notes = dict(data_notes or {})
        self._source = NetworkRebuilder(simulation, folder, self.data_notes, len(x_P))
        self.clients = pd.concat(clients, ignore_index=True) if clients else pd.DataFrame()
        self._cohorts = list(cohorts)
        self._of_kinds = kinds or {}
        self.kinds: list[int] = kinds[OF_CLIENTS].tolist() if kinds else []
        self._personal = simulation is not None and has_personal_models(simulation)
        self.totals = totals or {n: rows[-1][n] for n in _TOTALS if rows and n in rows[-1]}

    def __repr__(self) -> str:
        final = {
            name: final_and_best_value(self.metrics, name)[0] for name in headline_columns([self.metrics])
        }
        values = [f"{label(name)} {format_with_unit(name, value)}" for name, value in final.items()]
        state = f"{self.status} after round {int(self.totals.get('round', 0))}"
        return f"<Result {self.label!r}: {', '.join([state, *values])}>"

    if not TYPE_CHECKING:  # which would take any name for granted

        def __getattr__(self, name: str) -> Any:
            is_column = name in vars(self).get("metrics", ())
            return instance_getattr_with_hint(
                self, name, f"For its last value write result.metrics[{name!r}].iloc[-1]." * is_column
            )

    def _repr_html_(self) -> str | None:
        """Return the final values and the learning curves; None before the first evaluation."""
        if self.metrics.empty:
            return None
        drawn = plot_run_overview({self.label: self.metrics})
        return self.table("html") + image(drawn, f"{self.label}: learning curves")

    @property
    def headline(self) -> str:
        """The column that tables and figures show by default: "loss", or "client_loss" for clients' own models."""
        return default_headline_column([self.metrics])

    @property
    def simulation(self) -> Simulation:
        """The experiment.

        Raises:
            ConfigError: components of it exist in Python only, and the result was read from a folder.
        """
        if self._simulation is None:
            raise ConfigError(
                f"The experiment of the run in {self.folder} has components that exist in Python only, or that are "
                f"gone or have changed. {ADVICE}"
            )
        return self._simulation

    @use_torch_defaults()
    def model(
        self, round: int | None = None, client: int | str | None = None, tuned: bool = False
    ) -> nn.Module:
        """Return a new copy of the trained network, in evaluation mode and on the CPU.

        It needs the data only for a model that is computed from a client's examples, such as a tuned one.

        Args:
            round: return the model after this round, from its checkpoint; None for the final model. A run keeps all
                checkpoints with ``keep_checkpoints="all"``.
            client: whose model, for a run with ``keep`` or a rule with personal models: a client's number from 0, its
                name as text, or "server". None is the server's too, with a warning after such a run. Clients' models
                are read from the run's folder. Under ``Widths`` or ``ByClient``, it is that client's network.
            tuned: the global model after that client's local training, as ``Evaluation.models`` measures it.

        Raises:
            ConfigError: the result was read from a folder and the model exists in Python only; or there is no
                checkpoint of that round, or no model of that client; or large frozen weights have changed since.
            CheckpointError: the checkpoint is damaged.
        """
        return self._network_for_inference(round, client, tuned).eval()

    @use_torch_defaults()
    def server_models(self, name: str = "models", round: int | None = None) -> list[nn.Module]:
        """Return the networks that a rule keeps at the server, such as those of ``IFCA``'s clusters.

        Args:
            name: the entry of the server's state that has their rows.
            round: as for ``model``.

        Raises:
            ConfigError: the run has no folder, no checkpoint of that round, or no such models.
        """
        if self.folder is None:
            raise ConfigError("This run has no folder, and so no state of its server. Give run() a folder.")
        round = int(self.totals.get("round", 0)) if round is None else round
        return [
            self._in_unit_of_targets(self._network_with_weights(x_P)).eval()
            for x_P in read_client_model.read_server_models(self.folder, round, name)
        ]

    def _network_for_inference(
        self, round: int | None, client: int | str | None, tuned: bool, share_frozen: bool = False
    ) -> nn.Module:
        """The network of the server or a client; a client's own predicts as the rule says."""
        module = self._network_with_weights(
            self._flat_weights(round, client, tuned), share_frozen, self._kind_of_client(client)
        )
        if self._has_custom_prediction(client, tuned):
            assert self.folder is not None
            assert client is not None
            round = int(self.totals.get("round", 0)) if round is None else round
            server, kept = read_client_model.read_server_and_client_state(
                self.folder, round, self._number(client), self._client_kinds
            )
            RulePredictionHooks(self._source.part("rule"), server, kept.get).register_hooks(module)
            return module  # the rule's state fits the weights as they were trained
        return self._in_unit_of_targets(module, self._kind_of_client(client))

    def _in_unit_of_targets(self, module: nn.Module, kind: int | None = None) -> nn.Module:
        """The same network; if the targets were standardised unasked, its weights now hold their unit."""
        if BY_DEFAULT in self.data_notes:
            target_unit.hand_out(module, self._conversion(kind))
        return module

    def _conversion(self, kind: int | None) -> target_unit.Conversion | None:
        """How the weights of the server, or of a kind of client, take the unit of the targets."""
        from raysim._clients.neural_network.export import example_inputs

        if kind is None and target_unit.NOTE in self.data_notes:
            return target_unit.Conversion.from_notes(self.data_notes)
        module = self._untrained_network(True, kind)
        return target_unit.Conversion.find(module, example_inputs(module, self._source.examples()))

    def _require_conversion(self, client: int | str | None) -> target_unit.Conversion:
        conversion = self._conversion(self._kind_of_client(client))
        if conversion is None:
            raise target_unit.no_output_layer_error()
        return conversion

    def _has_custom_prediction(self, client: int | str | None, tuned: bool) -> bool:
        return client not in (None, SERVER) and not tuned and has_custom_predict(self._source.part("rule"))

    def _network_with_weights(
        self, x_P: Tensor, share_frozen: bool = False, kind: int | None = None
    ) -> nn.Module:
        """The network with these weights, in the mode in which it was trained."""
        module = self._untrained_network(share_frozen, kind)
        named = trained_state_tensors(module)
        tensors = buffers_and_frozen_weights.parameters_and_buffers(module)
        shapes = {
            name: list(buffers_and_frozen_weights.view_complex_as_real(t).shape) for name, t in named.items()
        }
        if named.keys() <= self._shapes.keys() <= tensors.keys():  # training may have changed more
            shapes = {name: shapes.get(name, shape) for name, shape in self._shapes.items()}
        sizes = [math.prod(shape) for shape in shapes.values()]
        P = sum(sizes)
        if len(x_P) != P:
            raise ConfigError(
                f"The result has {len(x_P):,} parameters, but the experiment's network has {P:,}: they come from "
                "different runs."
            )
        parts = zip(shapes.items(), torch.split(x_P, sizes), strict=True)
        buffers_and_frozen_weights.load(module, {name: part.view(shape) for (name, shape), part in parts})
        record_table_encoding(module, self.data_notes)
        return module

    def cohort(self, round: int | None = None) -> pd.DataFrame:
        """Return the clients of a round, from a run with ``record="clients"``.

        The table has a row for each client that was selected: its losses, its bits, the norm and direction of its
        update and, with devices, its time and whether it was late. ``raysim describe cosine`` explains a column, and
        docs/reference/metrics.md has all. Round 1 is the first: it leads to the model and the metrics of round 1.

        Args:
            round: the round number; None for all rounds.

        Raises:
            ConfigError: there is no record of the round, or it was changed.
        """
        table = self._read_cohorts(round)
        if table is None or (round is None and table.empty):
            raise ConfigError(
                f"The run {self.label!r} has no record of its rounds. Run it again with record: clients in the "
                "experiment; the results will be the same."
            )
        if table.empty:  # an empty table is correct only for a skipped round
            rounds = self.cohort()["round"]
            if not rounds.min() < round < rounds.max():
                raise ConfigError(
                    f"The run {self.label!r} has no record of round {round}, only of rounds {rounds.min()} to "
                    f"{rounds.max()}."
                )
        return table

    def _read_cohorts(self, round: int | None) -> pd.DataFrame | None:
        import pandas as pd

        if self.folder is not None:
            return read_run_folder.read_cohorts(self.folder, round)
        table = pd.concat(self._cohorts, ignore_index=True) if self._cohorts else None
        return (
            table
            if table is None or round is None
            else table.loc[table["round"] == round].reset_index(drop=True)
        )

    @functools.cached_property
    def _client_kinds(self) -> Kinds | None:
        return (
            self._source.kinds(self._untrained_network(), self._of_kinds[OF_CLIENTS].numpy())
            if self.kinds
            else None
        )

    def _kind_of_client(self, client: int | str | None) -> int | None:
        """The kind of a client; None for the server, and if all have one network."""
        if not self.kinds or client is None or client == SERVER:
            return None
        number = self._number(client)
        if not 0 <= number < len(self.kinds):
            raise ConfigError(
                f"This run has no client {number}. Give a number from 0 to {len(self.kinds) - 1}."
            )
        return self.kinds[number]

    def _untrained_network(self, share_frozen: bool = False, kind: int | None = None) -> nn.Module:
        """The untrained network in training mode, which shows which layers' statistics are among the weights."""
        if kind is not None and self._client_kinds:
            return copy_network(self._client_kinds[kind].module, share_frozen)
        if self._module is not None:
            module = copy_network(self._module, share_frozen).cpu()
            if not self._is_module_given:
                return module
            return self._source.with_frozen_weights(self._source.as_trained(module))
        return self._source.network()

    def _flat_weights(self, round: int | None, client: int | str | None, tuned: bool = False) -> Tensor:
        """The weights of the server or a client after a round, [P]."""
        if tuned and client in (None, SERVER):
            raise ConfigError("A tuned model belongs to a client. Pass client=NUMBER or client='NAME' too.")
        if client is None and self._personal:
            warnings.warn(
                "The clients of this run have layers or models of their own, but this is the global model, which may "
                "predict much worse for each of them. In Python, pass client=NUMBER or client='NAME' for a client's "
                "model (the run needs a folder), or client='server'. The command predict has --client.",
                ResultWarning,
                stacklevel=5,
            )
        last = int(self.totals.get("round", 0))
        if client in (None, SERVER) and round in (None, last):
            return self.x_P
        round = last if round is None else round
        kind = self._kind_of_client(client)
        if kind is not None and self._client_kinds and self.folder is None and round == last:
            has_own = tuned or self._personal or self.simulation.rule.own_models
            if not has_own:
                server = Server(self.x_P, last, ServerState(kinds=self._of_kinds))
                return read_client_model.restrict_server_to_kind(server, self._client_kinds, kind).x_P
        if self.folder is None:
            wanted = f"checkpoint of round {round}" if client in (None, SERVER) else "models of its clients"
            raise ConfigError(f"This run has no folder, and so no {wanted}. Give run() a folder.")
        if client is None or client == SERVER:
            return server_model_with_personal_mean(read_run_folder.read_server_at_round(self.folder, round))
        number = self._number(client)
        if not tuned:
            with contextlib.suppress(read_client_model.NeedsExamples):
                return read_client_model.read_client_model(
                    self.folder, round, number, self._source.part("rule"), self._client_kinds
                )
        from raysim._coordinator.measuring.recompute_personal_models import (
            recompute_client_model,  # upward, since clients compute
        )

        return recompute_client_model(
            self.simulation, self.folder, round, number, "tuned" if tuned else "own"
        )

    def _number(self, client: int | str) -> int:
        """The number of a client that is given by number or by name."""
        names = self._source.client_names
        if isinstance(client, str) and client in names:
            return names.index(client)
        if not isinstance(client, numbers.Integral):
            known = f"or by name: {', '.join(map(repr, names[:8]))}" if names else "since no names are known"
            raise ConfigError(f"This run has no client {client!r}. Give clients by number from 0, {known}.")
        if str(client) in names and names.index(str(client)) != client:
            raise ConfigError(
                f"client={client} is the number of one client and the name of another. Give the name as text: "
                f"client={str(client)!r}."
            )
        return int(client)

    def uninterrupted(self) -> Result:
        """Return this result, for programs that combine several runs.

        Raises:
            KeyboardInterrupt: Ctrl-C or SIGTERM ended the run early, so the remaining runs should stop too.
        """
        if self.status == "stopped" or self._was_interrupted:
            hint = f" The same command continues it: it is in {self.folder}." if self.folder else ""
            raise KeyboardInterrupt(f"The run was stopped after round {self.totals.get('round', 0)}.{hint}")
        return self

    @use_torch_defaults()
    def weights(self, client: int | str | None = None, tuned: bool = False) -> dict[str, Tensor]:
        """Return the final weights by layer name, for ``net.load_state_dict(weights, strict=False)``.

        Args:
            client: as for ``model``.
            tuned: as for ``model``.

        Raises:
            ConfigError: the run does not record which layers its weights belong to, or no layer can take the unit of
                targets that were standardised unasked.
        """
        shapes = self._shapes
        kind = self._kind_of_client(client)
        if not shapes or kind is not None:
            shapes = {
                name: list(t.shape)
                for name, t in trained_state_tensors(self._untrained_network(kind=kind)).items()
            }
        parts = torch.split(
            self._flat_weights(None, client, tuned), [math.prod(shape) for shape in shapes.values()]
        )
        types = self._non_float_dtypes()
        weights = {
            name: buffers_and_frozen_weights.cast_from_float32(
                name, part.reshape(shape), types.get(name, part.dtype)
            ).clone()
            for (name, shape), part in zip(shapes.items(), parts, strict=True)
            if not buffers_and_frozen_weights.is_unset_placeholder(part)
        }
        if BY_DEFAULT not in self.data_notes:
            return weights
        conversion = self._require_conversion(client)
        layer, unit, frozen = conversion.layer, conversion.unit, {}
        if not weights.keys() >= set(layer.names):
            frozen = dict(self._untrained_network(True, kind).named_parameters())
        return weights | layer.rescale_weights(frozen | weights, unit.std, unit.mean)

    def _non_float_dtypes(self) -> dict[str, torch.dtype]:
        """The types of integer, boolean and complex tensors, which ``load_state_dict`` would not restore."""
        if self._module is not None:
            names = buffers_and_frozen_weights.special_dtype_keys(
                buffers_and_frozen_weights.parameters_and_buffers(self._module)
            )
        else:
            names = {} if self.folder is None else read_run_folder.read_integer_buffer_dtypes(self.folder)
        return {
            name: buffers_and_frozen_weights.TYPES[kind]
            for name, kind in names.items()
            if kind in buffers_and_frozen_weights.TYPES
        }

    @use_torch_defaults()
    def predict(
        self, rows: str | Path | pd.DataFrame, client: int | str | None = None, tuned: bool = False
    ) -> pd.DataFrame:
        """Return new rows of the experiment's table with the model's predictions.

        Args:
            rows: a .csv, .xlsx, .jsonl or .parquet file, a pattern, or a DataFrame, with the columns that the model
                was trained on.
            client: as for ``model``. If clients have personal models, None takes each row's client from the column
                ``Table.clients``, and the global model for other rows.
            tuned: as for ``model``.

        Returns:
            The rows with a column "predicted NAME" in the labels or unit of the target column, and for classes a column
            "predicted NAME, probability". Rows with a missing number get no prediction, unless ``Table.missing`` is
            "mean" or "median"; nor do rows without text. A column that has the name of a prediction gets an underscore
            at its end.

        Raises:
            ConfigError: the experiment's data is not a ``Table``.
            DataError: the rows lack a column, or a value cannot be read.
        """
        from raysim.data.tables import predict_new_rows

        table = self._table()
        given = str(rows) if isinstance(rows, Path) else rows
        clients = self._source.client_names if client is None and (self._personal or tuned) else ()
        network_of = lambda own: self._network_for_inference(
            None, client if own is None else own, tuned, share_frozen=True
        ).eval()
        return predict_new_rows.predict(network_of, table, self.data_notes, given, clients)

    @use_torch_defaults()
    def save(
        self, path: str | Path, inputs: Any = None, client: int | str | None = None, tuned: bool = False
    ) -> None:
        """Save the trained network to a folder, or to a file in the format given by its extension.

        ``.safetensors`` holds its weights and buffers by name, for ``net.load_state_dict(load_file(path))``. ``.pt2``
        (torch.export) and ``.onnx`` hold a program that computes the network in evaluation mode for any number of
        examples.

        Any other path is a new or empty folder. For data of the class ``Table``, its model.onnx takes the table's
        columns as they are and returns predictions as labels or in the column's unit, and its predict.py runs that
        model without raysim. For a network with adapters (``LoRA``), it is for
        ``peft.PeftModel.from_pretrained(base, path)``, and holds the adapters, all else that was trained, and frozen
        layers that the base's checkpoint lacks. For ``TextEncoder``, with or without adapters, it holds the whole
        network, its tokenizer and the names of the classes, for ``transformers.pipeline("text-classification", path)``.
        For ``Decoder``, which becomes a Llama, and for a causal language model of transformers, it holds the network
        and the data's tokenizer, for ``transformers.pipeline("text-generation", path)``. Where transformers would
        alter the tokenizer, as for Qwen2, it is saved in the subfolder ``tokenizer``, with a warning. Unless the
        network was pretrained, the tokenizer puts no special tokens around a prompt, since training used none. That of
        a ``Corpus`` comes from the folder of ``raysim tokenize``, which must still exist.

        What is written is first loaded by its reader (safetensors, torch, onnxruntime, peft or transformers) and
        compared with the network. If they differ, nothing is written, and an earlier file stays.

        Args:
            path: the output file or folder.
            inputs: a few example inputs, [n, ...], or several inputs by keyword, used to export a program and to
                compare outputs. By default they are made up in the form of the run's data; a network of your own gets
                real ones, if the data can still be read.
            client: as for ``model``.
            tuned: as for ``model``.

        Raises:
            ConfigError: the extension is unknown, the path cannot be written, or the network cannot be exported.
        """
        from raysim._clients.neural_network.export import convert_user_inputs, example_inputs
        from raysim._experiment import model_export
        from raysim.models.adapter_folder import has_adapters
        from raysim.models.language_folder import find_language_model

        # Some of peft's own adapters change frozen weights when they are loaded.
        module = self._network_for_inference(None, client, tuned, not hasattr(self._module, "peft_config"))
        texts = get_component_trait(self._source.base_model(), "from_tokenizer_folder")
        table = "features" in self.data_notes
        language = not table and find_language_model(module) is not None
        folders = texts or has_adapters(module) or table or language
        place, is_folder = model_export.export_destination(path, folders)
        only_weights = (
            texts or has_adapters(module) or language if is_folder else place.suffix.lower() == ".safetensors"
        )
        if only_weights and self._has_custom_prediction(client, tuned):
            raise ConfigError(
                "This client predicts by the rule, which weights alone do not hold. Save a program, as .pt2 or .onnx, "
                "or take result.weights(client=...)."
            )
        trained = list(self._shapes)
        if only_weights and BY_DEFAULT in self.data_notes:
            trained += self._require_conversion(client).layer.names
        if is_folder and texts:
            model_export.save_text_encoder(
                module, place, self._source.part("data").tokenizer, self.data_notes
            )
            return
        given = None if inputs is None else convert_user_inputs(inputs)
        if is_folder and has_adapters(module):
            data = self._examples_or_none()
            few = given or (None if data is None else example_inputs(module, data))
            model_export.save_peft_adapters(
                module, place, few, lambda: self._rebuild_with_other_seed(data), trained
            )
            return
        if is_folder and (language or self._is_language_model()):
            data = self._examples_or_none()
            length = _USUAL_LENGTH if data is None else data.y_test.shape[-1]
            part = self._source.component_or_none("data")
            model_export.save_language_model(module, place, given, length, part, self.data_notes)
            return
        examples = lambda: given or example_inputs(module, self._source.examples())
        if is_folder:
            model_export.save_table_predictor(module, place, examples, self._table(), self.data_notes)
        else:
            model_export.save_file(module, place, examples)

    def _is_language_model(self) -> bool:
        notes = self.data_notes
        return "corpus" in notes or ("tokens" in notes and "texts" not in notes)

    def _examples_or_none(self) -> Dataset | None:
        try:
            return self._source.examples()
        except (ConfigError, DataError):
            return None

    def _rebuild_with_other_seed(self, data: Dataset | None) -> nn.Module | None:
        """The network from the user's function under another seed; None if it was not made by a function."""
        model = self._source.base_model()
        if model is None:
            return None
        build = lambda: model.build(data)  # type: ignore[arg-type]  # users' functions take no data
        try:
            with torch_generator.seeded(streams.key("another start")):
                first = weakref.ref(build())  # weak, so that only one of the two takes memory
                network = build()
                return None if network is first() else network
        except Exception:  # its files may be gone
            return None

    def _table(self) -> Table:
        """The table that the model was trained on.

        Raises:
            ConfigError: the model was trained on other data.
        """
        data = self._source.part("data")
        if not get_component_trait(data, "reads_table") or "features" not in self.data_notes:
            raise ConfigError(
                "This needs a run on a Table, with its data_notes.json, but this run's data is "
                f"{type(data).__name__}{'' if self.data_notes else ' without notes'}. Call result.model() with "
                "inputs like the training data, or save the network as .safetensors, .pt2 or .onnx."
            )
        return data

    @overload
    def table(self) -> pd.DataFrame: ...

    @overload
    def table(self, format: Format) -> str: ...

    def table(self, format: Format | None = None) -> pd.DataFrame | str:
        """Return the final values in one row, as ``Study.table`` does for several runs.

        Args:
            format: "text", "markdown", "latex" (with the package booktabs) or "html", each value with its unit; None
                for numbers.

        Raises:
            ConfigError: nothing has been evaluated yet.
        """
        if self.metrics.empty:
            raise ConfigError("This run has no final values: it was stopped before its first evaluation.")
        table = summarise_runs({self.label: [self.metrics]}, ["round"])
        if format is None:
            return table
        return render_tables([final_values_table(table, self.label, of="run", tables=[self.metrics])], format)

    def plot(
        self, metric: str | None = None, against: str | list[str] = "round", **options: Unpack[Options]
    ) -> Figure:
        """Return learning curves of a metric, with a panel for each horizontal axis.

        Args:
            metric: a column of ``metrics``; None for the headline metric.
            against: columns for the horizontal axis, such as "round", "tokens_seen", "bits_up" or "sim_seconds".
            options: xscale and yscale, "linear" or "log"; xlim and ylim, such as (0.9, None) for an accuracy from 90 %;
                xlabel, ylabel and title. The first tenth of a loss or perplexity is cut off if it would take most of
                the axis; ``ylim=(None, None)`` shows all.

        Raises:
            ConfigError: no such column, or an option does not fit.
        """
        return curves(
            {self.label: self.metrics},
            metric or self.headline,
            [against] if isinstance(against, str) else against,
            **options,
        )

    @property
    def label(self) -> str:
        """Name of the run in figures and tables."""
        return run_name(self.folder, self._simulation)

    def save_figures(self) -> list[Path | str]:
        """Write the learning curves into the run's folder, and return the files."""
        if self.folder is None:
            raise ConfigError(
                "This run has no folder for figures. Give run() one, or save plot()'s figure yourself."
            )
        figure = plot_run_overview({self.label: self.metrics})
        return [file_io.save_figure(self.folder, "learning_curve.png", figure)]

    @classmethod
    def read(
        cls, folder: str | Path, simulation: Simulation | None = None, *, network: nn.Module | None = None
    ) -> Result:
        """Return the result of a run from its folder, finished or not.

        It needs no data. Pass ``network`` if the network's code is gone or has changed, or if your own ``Model``
        computes something from the data's values. A pretrained network and its tokenizer are loaded again.

        Args:
            folder: a path or a URL.
            simulation: the experiment, if components of it exist in Python only. If the model does, ``model()`` needs
                this or the network.
            network: the network as it is built for training, with any weights: ``model()`` fills a copy of it. Only
                frozen weights beyond the 16 MiB that a run stores must be those of the run.

        Raises:
            ConfigError: there is no run or no checkpoint yet, the files were changed, or the run belongs to another
                experiment.
            CheckpointError: the last checkpoint is damaged.
        """
        place = file_io.normalise_path_or_url(folder)
        status = read_run_folder.read_status(place)
        warn_of_earlier_run(place, status)
        simulation = refuse_changed_experiment.recorded_simulation(place, simulation, network)
        rows = read_run_folder.read_metrics(place)
        last, server = read_run_folder.read_last_checkpoint(place, status)
        x_P = server_model_with_personal_mean(server)
        notes = read_run_folder.read_data_notes(place)
        totals = {"round": server.round, **last["tally"]}
        if rows and rows[-1]["round"] > server.round:  # the run diverged, or is in progress
            totals = rows[-1]
        result = cls(
            simulation,
            status["status"],
            rows,
            x_P,
            place,
            status.get("seconds", 0.0),
            module=None if network is None else target_unit.as_in_run(network, notes),
            totals={name: totals[name] for name in _TOTALS if totals.get(name) is not None},
            shapes=read_run_folder.read_layer_names(place, len(x_P)),
            clients=read_run_folder.read_clients(place, rows=last.get("client_rows", 0)),
            reason=status.get("reason", ""),
            data_notes=notes,
            kinds=server.state.kinds,
        )
        result._is_module_given = network is not None
        result._source.switched = (last.get("network") or {}).get("switched", ())
        if simulation is None:
            result.metrics.attrs["personal"] = has_stored_personal_models(place, status)
            result._personal = server.state.personal is not None or read_run_folder.has_personalised_rule(
                file_io.text(place, "experiment.yaml") or ""
            )
        return result


def run_name(folder: Path | str | None, simulation: Simulation | None) -> str:
    """Return the name of a run's folder or, if it has none, of its experiment."""
    name = folder.name if isinstance(folder, Path) else (folder or "").rpartition("/")[2]
    if name or simulation is None:
        return name
    return simulation.name or type(simulation.rule).__name__
