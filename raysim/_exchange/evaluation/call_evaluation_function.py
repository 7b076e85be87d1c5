"""Client functions that call the user's evaluation function where the data are. Only numbers are sent."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.datasets.evaluation_sets import UNSEEN
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.user_training import client_context as states, generator_seeding
from raysim._clients.user_training.client_context import Client
from raysim._clients.user_training.evaluation_model_copy import isolated_eval_module
from raysim._clients.user_training.move_to_function_device import ModelAndDataDevices
from raysim._clients.worker import ClientError
from raysim._core import streams
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.user_code.user_error_tracebacks import short_traceback
from raysim._core.user_training_components import OwnEvaluation
from raysim._exchange.evaluation.evaluate_personal_models import metric_report_key, whole_models
from raysim._exchange.evaluation.return_values import parse_returned_metrics
from raysim._exchange.evaluation.rule_prediction_hooks import RulePredictionHooks, predictions
from raysim._exchange.rule import Rule


def on_set(cohort: Cohort, function: OwnEvaluation, part: str, x_P: Tensor) -> None:
    """Report ``server/part/metric`` of a whole model on a test set. The cohort's one client only lends its worker."""
    nobody: Any = None
    client = Client(nobody, cohort.round, 0, cohort.device)
    _report(cohort, "server", part, [_call(cohort, function, x_P, part, client)])


def on_unseen(cohort: Cohort, function: OwnEvaluation, first: int, x_P: Tensor) -> None:
    """Report the metrics of clients that never train. Client i stands in for the unseen client ``first + i``."""
    clients = [Client(cohort.total + first + int(i), cohort.round, 0, cohort.device) for i in cohort.ids_C]
    _report(cohort, "server", UNSEEN, [_call(cohort, function, x_P, UNSEEN, client) for client in clients])


def on_clients(
    cohort: Cohort, function: OwnEvaluation, model: str, parts: tuple[str, ...], rule: Rule, *server: Any
) -> None:
    """Report ``model/part/metric`` for each client; see ``personal_models.report_metrics``."""
    x_CP = whole_models(cohort, model, rule, Server.of(*server)).expand(len(cohort), -1)
    ways = predictions(cohort, model, rule, Server.of(*server)) or [None] * len(cohort)
    for part in parts:
        sizes_C = cohort.held_out(part).sizes_N[cohort.ids_C]
        found = [
            _call(cohort, function, x_P, part, _client(cohort, c), ways[c], c) if sizes_C[c] else {}
            for c, x_P in enumerate(x_CP)
        ]
        _report(cohort, model, part, found)


def _client(cohort: Cohort, c: int) -> Client:
    """Return the block's client c, without its state."""
    return Client(int(cohort.ids_C[c]), cohort.round, 0, cohort.device)


def _call(
    cohort: Cohort,
    function: OwnEvaluation,
    x_P: Tensor,
    part: str,
    client: Client,
    prediction: RulePredictionHooks | None = None,
    c: int | None = None,
) -> dict[str, float]:
    """Return the function's numbers for a new module with the values of a whole row.

    If the client is the block's client c, the function gets a copy of its state.

    Raises:
        ClientError: the function failed.
    """
    worker = cohort.worker
    owner = client.id - cohort.total if part == UNSEEN else client.id
    draws = streams.key(worker.seed, client.round, "evaluation", part, owner or 0)
    has_state = function.takes_client and cohort.local.is_own and cohort.local.remembers
    why = ""

    def attempt(devices: ModelAndDataDevices) -> Any:
        nonlocal why
        model = isolated_eval_module(worker.modules, x_P, devices.model)
        if prediction is not None:
            prediction.register_hooks(model)
        kept = (
            states.load(cohort.state, c, worker.device, devices.model)
            if has_state and c is not None
            else None
        )
        given = replace(client, device=devices.model, state=(kept or {}).get("client", {}))
        with (
            global_random_generators.seed_generators_inside(draws),
            generator_seeding.seed_generators(
                generator_seeding.find_generators(function.code()), draws, "function"
            ),
            worker.loaders.open_loader(part, owner, draws, devices.items) as loader,
            torch.enable_grad(),
        ):
            why = " (its loader is None, since there are no test data)" if loader is None else ""
            return function.bound()(model, loader, client=given, device=devices.model)

    try:
        returned = worker.evaluation_device.call(attempt)
    except Exception as error:
        if isinstance(error, ConfigError) or is_out_of_memory(error):
            raise
        where = f"on the {part} data" if owner is None else f"for client {client.id}"
        raise ClientError(
            f"{type(error).__name__} in Evaluation.function {where} after round {client.round}{why}: {error}"
            f"\n\n{short_traceback(error)}"
        ) from None
    return parse_returned_metrics(returned)


def _report(cohort: Cohort, model: str, part: str, found: list[dict[str, float]]) -> None:
    """Report each client's numbers. NaN stands for one that it lacks, so a loss of NaN becomes infinite."""
    cohort.report("called", torch.ones(len(cohort)))  # a block without any report would have no place
    for numbers in found:
        if math.isnan(numbers.get("loss", 0)):
            numbers["loss"] = math.inf
    for name in dict.fromkeys(name for numbers in found for name in numbers):
        values = [numbers.get(name, math.nan) for numbers in found]
        cohort.report(metric_report_key(model, part, name), torch.tensor(values, dtype=torch.float64))
