"""A ``ClientApp`` as an experiment: its handlers are the training and the evaluation function."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import nn

from raysim._clients.hardware import global_random_generators
from raysim._clients.user_training import pass_counter
from raysim._clients.user_training.client_context import Client
from raysim._clients.user_training.return_values import FLOWER_EXAMPLES
from raysim._clients.user_training.returned_weights import extract_state_dict
from raysim._core.callable_components import component_class_for
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError, shown
from raysim._core.user_code.fingerprint import fingerprint
from raysim._core.user_code.undo_file_changes import undo_file_changes
from raysim._core.user_training_components import OwnEvaluation, OwnTraining
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._experiment.simulation import Simulation
from raysim.data import Loaders
from raysim.flower.messages import EVALUATE, TRAIN, WEIGHT, App, Arrays, Reply, Settings, array_record

Sizes = int | Sequence[int] | None
Config = Mapping[str, Any] | Callable[[int], Mapping[str, Any]] | None
_OF_STRATEGIES = {
    "on_fit_config_fn": "Give it as train_config",
    "on_evaluate_config_fn": "Give it as evaluate_config",
    "fraction_fit": "Give it as cohort",
    "fraction_train": "Give it as cohort",
    "num_rounds": "Give it as rounds",
    "initial_parameters": "Give a network with these weights as the model",
    "fit_metrics_aggregation_fn": "Leave it out: the weighted means are columns",
    "evaluate_metrics_aggregation_fn": "Leave it out: the weighted means are columns",
}


def simulation(
    app: Any,
    model: Any,
    clients: int,
    *,
    run_config: Mapping[str, Any] | None = None,
    train_config: Config = None,
    evaluate_config: Config = None,
    evaluate_fn: Callable[..., Any] | None = None,
    sizes: Sizes = None,
    test_sizes: Sizes = None,
    **fields: Any,
) -> Simulation:
    """Return an experiment whose clients train and are measured by the handlers of a Flower ``ClientApp``.

    ::

        rs.flower.simulation(app, Net, 10, run_config={"local-epochs": 1}, train_config={"lr": 0.1}, rounds=3).run()

    Messages have the records "arrays" and "config" of Flower's ``FedAvg``, with "server-round". Each client has a
    ``Context`` with "partition-id" and "num-partitions". What its train handler leaves in ``context.state`` is kept
    from round to round, and in checkpoints. The evaluate handler reads a copy of it.

    Clients are weighted by the "num-examples" of their replies. raysim needs their sizes before round 1, so this
    function calls the handlers once for each client, and discards all else that they return. ``sizes`` and
    ``test_sizes`` save these calls, except one that shows which arrays the app sends. What they write with ``open``,
    ``torch.save``, NumPy or pandas is undone, but not their changes to global variables or other libraries' files.

    The metrics of training become columns such as ``train_loss``. "eval_loss" and "eval_acc" become ``loss`` and
    ``accuracy``, from round 1; beside an ``evaluate_fn`` they are ``client_loss`` and ``client_accuracy``. Metrics are
    weighted by each client's first reply, or by the given sizes, and ``result.clients`` has those of each client.

    If replies have only some of the arrays, only these are sent from round 2 on. Traffic still counts the whole model,
    unless ``keep`` names the others. A reply with an error ends the run. Replies with several ``ArrayRecord`` objects,
    queries and named actions are not supported; write such a method as a rule.

    Flower's "fraction-evaluate" becomes ``Evaluation.clients``, which always evaluates the same clients. Its
    "client-resources" become ``Placement``, and ``min_available_nodes`` and timeouts become devices and deadlines.

    The settings are fields of ``Local.train`` and ``Evaluation.function``, which sweeps can vary: the train handler's
    "lr" is ``local.train.config_lr``, and its "local-epochs" ``local.train.run_local_epochs``.

    Args:
        app: the ``ClientApp``, with handlers or with a ``client_fn``.
        model: the network whose ``state_dict`` the server holds, as in ``Simulation.model``.
        clients: the number of nodes.
        run_config: ``context.run_config``, as under ``[tool.flwr.app.config]``.
        train_config: the "config" of messages for training, or a function of the round such as ``on_fit_config_fn``.
        evaluate_config: the same for evaluation.
        evaluate_fn: the server's function (round, ``ArrayRecord``) -> ``MetricRecord``, or (round, list of arrays,
            config) -> (loss, metrics); None for none.
        sizes: each client's number of training examples, or one for all; None asks the app.
        test_sizes: the same for its evaluation.
        fields: other fields of ``Simulation``, such as ``rounds``, ``rule`` and ``cohort``. ``evaluation`` gets
            the app's function.

    Raises:
        ConfigError: it is no such app, or its replies do not fit the model.
    """
    if taken := fields.keys() & {"data", "partition", "local"}:
        raise ConfigError(
            f"A ClientApp loads each client's data and trains by itself. Leave out {min(taken)}."
        )
    if given := sorted(fields.keys() & _OF_STRATEGIES.keys()):
        raise ConfigError(f"{given[0]} belongs to Flower's server. {_OF_STRATEGIES[given[0]]}.")
    wrapped = App(app, clients)
    run = _flatten_table(run_config or {})
    settings = {
        kind: Settings(run, {}, config) if callable(config) else Settings(run, config or {})
        for kind, config in ((TRAIN, train_config), (EVALUATE, evaluate_config))
    }
    # Runs record the fields, so a digest among them keeps a run from continuing with another app.
    local = Local(train=_wrap_as_component(train, OwnTraining, settings[TRAIN], wrapped.handlers))
    function = _wrap_as_component(evaluate, OwnEvaluation, settings[EVALUATE], evaluate_fn)
    evaluation = dataclasses.replace(fields.pop("evaluation", Evaluation()), function=function)
    bare = Simulation(data=Loaders(None, clients=clients), model=model, local=local, **fields)
    trial = _HandlerDryRun(wrapped, bare.initial_model(), settings)
    with undo_file_changes():
        trained, tested = trial.sizes(
            _sizes_per_client("sizes", sizes, clients), _sizes_per_client("test_sizes", test_sizes, clients)
        )
    if not (evaluate_fn or any(tested)):
        raise ConfigError(
            "Nothing would measure the model. Give the app a handler with @app.evaluate(), or give evaluate_fn."
        )
    nodes = functools.partial(_node, wrapped, settings, trial.sent)
    data = Loaders(
        functools.partial(nodes, trained),
        test=functools.partial(_Server, evaluate_fn, trial.sent) if evaluate_fn else None,
        client_tests=functools.partial(nodes, tested) if any(tested) else None,
        clients=clients,
        sizes=trained,
    )
    return dataclasses.replace(bare, data=data, evaluation=evaluation)


def _flatten_table(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return a table of TOML with the keys of inner tables joined by dots, as Flower does."""
    flat = {}
    for key, value in table.items():
        if isinstance(value, Mapping):
            flat |= {f"{key}.{inner}": entry for inner, entry in _flatten_table(value).items()}
        else:
            flat[key] = value
    return flat


def _wrap_as_component(function: Callable[..., Any], kind: Any, settings: Settings, code: Any) -> Any:
    fields = settings.as_fields() | {
        "app": fingerprint((code, settings.of_round) if settings.of_round else code)
    }
    return component_class_for(function, kind, fields)(**fields)


def _sizes_per_client(name: str, sizes: Any, clients: int) -> list[int] | None:
    if sizes is None:
        return None
    listed = list(sizes) if hasattr(sizes, "__iter__") else [sizes] * clients
    if isinstance(sizes, Mapping) or len(listed) != clients:
        raise ConfigError(f"{name} must be a number, or a list of {clients} numbers, got {shown(sizes)}.")
    return listed


# ---- what the functions get in place of loaders ----------------------------------------------------------------------


@dataclass(frozen=True)
class _Node:
    """A client's place in the app. ``sent`` names the arrays that the app sends; None for all."""

    app: App
    settings: Mapping[str, Settings]
    sent: tuple[str, ...] | None
    partition: int
    examples: int

    def __len__(self) -> int:
        return self.examples


def _node(
    app: App,
    settings: Mapping[str, Settings],
    sent: tuple[str, ...] | None,
    sizes: Sequence[int],
    partition: int,
) -> _Node:
    return _Node(app, settings, sent, partition, sizes[partition])


@dataclass(frozen=True)
class _Server:
    """The server's own evaluation."""

    function: Callable[..., Any]
    sent: tuple[str, ...] | None

    def evaluate(self, round: int, arrays: Arrays) -> Mapping[str, Any]:
        """Call the function in the way of either of Flower's interfaces, and return its metrics."""
        parameters = list(inspect.signature(self.function).parameters.values())
        third = parameters[2] if len(parameters) > 2 else None
        is_needed = third and third.kind is third.POSITIONAL_OR_KEYWORD and third.default is third.empty
        if is_needed:
            returned = self.function(round, [array.copy() for array in arrays.values()], {})
        else:
            returned = self.function(round, array_record(arrays))
        if isinstance(returned, tuple) and len(returned) == 2:
            return {**(returned[1] or {}), "loss": returned[0]}
        if returned is not None and not isinstance(returned, Mapping):
            raise ConfigError(
                f"evaluate_fn must return a MetricRecord, or (loss, metrics), got {shown(returned)}."
            )
        return returned or {}


def train(model: nn.Module, loader: _Node, client: Client, **fields: Any) -> dict[str, Any]:
    """Send the model's weights to a ClientApp's train handler, and return the weights and metrics of its reply."""
    pass_counter.enable_counting_of_copies()  # the handler trains a network of its own
    arrays = _model_arrays(model, loader.sent if client.round else None)
    settings = loader.settings[TRAIN].with_fields(fields)
    reply = loader.app.send(TRAIN, loader.partition, client.round + 1, arrays, settings, client.state)
    weights = _weights_from_reply(reply, model)
    return {"weights": weights, "metrics": reply.metrics, FLOWER_EXAMPLES: reply.examples}


def evaluate(model: nn.Module, loader: _Node | _Server, client: Client, **fields: Any) -> dict[str, Any]:
    """Send the model's weights to a ClientApp's evaluate handler, or to the server's function; return the metrics."""
    arrays = _model_arrays(model, loader.sent if client.round else None)
    if isinstance(loader, _Server):
        return _standardise_metric_names(loader.evaluate(client.round, arrays))
    if not client.round:  # Flower asks no client before round 1, and handlers count on that
        return {}
    settings = loader.settings[EVALUATE].with_fields(fields)
    reply = loader.app.send(EVALUATE, loader.partition, client.round, arrays, settings, client.state)
    return _standardise_metric_names(reply.metrics)


def _model_arrays(model: nn.Module, names: Sequence[str] | None) -> Arrays:
    """Return the weights. From round 2 on, Flower's server has only those that clients send."""
    state = model.state_dict()
    return {name: state[name].detach().cpu().numpy() for name in names or state}


def _weights_from_reply(reply: Reply, model: nn.Module) -> Mapping[str, Any]:
    weights = extract_state_dict(reply.arrays, model)
    if not weights:
        names = (
            list(reply.arrays) if isinstance(reply.arrays, Mapping) else f"{len(reply.arrays or ())} arrays"
        )
        raise ConfigError(
            f"The ClientApp's train handler replies with {shown(names)}, which do not have the names and shapes of the "
            f"model's state_dict, {shown(list(model.state_dict()))}. Give the network that it trains as the model."
        )
    return weights


def _standardise_metric_names(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return the metrics with "eval_acc" and the like as the accuracy, which tables and figures look for."""
    if any(name.endswith("accuracy") for name in metrics):
        return dict(metrics)
    is_short = lambda name: name.replace("-", "_").split("_")[-1] == "acc"
    return {f"{name}uracy" if is_short(name) else name: value for name, value in metrics.items()}


# ---- before the run --------------------------------------------------------------------------------------------------


class _HandlerDryRun:
    """Calls the handlers before the run, with the initial weights and a state that is then discarded.

    Attributes:
        sent: the names of the arrays in the first reply; None if these are the whole ``state_dict``.
    """

    def __init__(self, app: App, model: nn.Module, settings: Mapping[str, Settings]) -> None:
        self.app = app
        self.sent: tuple[str, ...] | None = None
        self._model = model
        self._settings = settings

    def sizes(
        self, sizes: list[int] | None, test_sizes: list[int] | None
    ) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return each client's number of examples for training and for evaluation; None asks the app."""
        if not self.app.has_handler(EVALUATE):
            test_sizes = [0] * self.app.clients
        trained, tested = [], []
        for partition in range(self.app.clients):
            state: dict[Any, Any] = {}
            if sizes is None or not partition:
                trained.append(self._query_example_count(TRAIN, partition, state))
            if test_sizes is None:
                tested.append(self._query_example_count(EVALUATE, partition, state))
        return tuple(sizes or trained), tuple(test_sizes or tested)

    def _query_example_count(self, kind: str, partition: int, state: dict[Any, Any]) -> int:
        arrays = _model_arrays(self._model, self.sent if kind == EVALUATE else None)
        with global_random_generators.seed_generators_inside("first reply", kind, partition):
            reply = self.app.send(kind, partition, 1, arrays, self._settings[kind], state)
        if kind == TRAIN and not partition:
            names = tuple(_weights_from_reply(reply, self._model))
            is_whole = len(names) == len(arrays) or not isinstance(reply.arrays, Mapping)
            self.sent = None if is_whole else names
        if reply.examples != int(reply.examples) or reply.examples < (kind == TRAIN):
            raise ConfigError(
                f"The ClientApp's {kind} handler replies with {WEIGHT!r} {reply.examples} for partition {partition}. "
                "It must be a whole number, and a client needs examples to train."
            )
        return int(reply.examples)
