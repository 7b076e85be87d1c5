"""Evaluates models with the function in ``Evaluation.function``. raysim itself does not call the network."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np

from raysim._clients.client_kinds import SERVER
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST, TEST, UNSEEN, VALIDATION, extra_test_sets
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._clients.worker import ClientError
from raysim._coordinator.measuring.evaluate_models import Evaluator
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.privacy.unprotected_settings import epsilon_columns
from raysim._coordinator.worker_group import RunWorkerGroup
from raysim._core.common.placeholder_data import placeholder_reason
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.warning_categories import ResultWarning
from raysim._exchange.channel.requests_and_replies import Exchange, concat_client_reports
from raysim._exchange.evaluation import call_evaluation_function, evaluate_personal_models
from raysim._exchange.evaluation.client_metrics import PerClientMetric, wrap_model_metrics
from raysim._exchange.evaluation.return_values import WHERE
from raysim._report.column_definitions import OF_MODELS, RESULT_METRICS, column_descriptions
from raysim._report.headline_metric import has_only_client_test_data

Reports = dict[str, np.ndarray]
PERCENT = (
    f"{WHERE} returns an accuracy above 1, but targets, tables and figures take it for a share: 0.9 is 90 %. Return a "
    "share, or a dictionary with another name for the number."
)


def make_evaluator(prepared: PreparedExperiment, worker_group: RunWorkerGroup) -> Evaluator:
    """Return the evaluator that an experiment asks for."""
    kind = Evaluator if prepared.simulation.evaluation.function is None else FunctionEvaluator
    return kind(prepared, worker_group)


class FunctionEvaluator(Evaluator):
    """Calls the function once for each test set, and once for each client, model and set of held-out examples."""

    def __init__(self, prepared: PreparedExperiment, worker_group: RunWorkerGroup) -> None:
        super().__init__(prepared, worker_group)
        self.settings.require_clients(CLIENTS_TEST in self.held, UNSEEN in self.held)
        self._of_server: dict[str, list[PerClientMetric]] = {}  # by set, in the current evaluation
        self._percent = False
        data = prepared.setup.dataset
        self._lacks_test_set = bool(placeholder_reason(data)) and data.test_items is None
        # Under a guarantee, only an experiment that shows it may report its clients' data as the test set.
        may_stand_in = (
            self._lacks_test_set and CLIENTS_TEST in self.held and not epsilon_columns(prepared.simulation)
        )
        self._tests_only_clients = has_only_client_test_data(prepared.simulation) or may_stand_in
        self._needs_loader = False

    def of_server(self, server: Server) -> dict[str, float]:
        """See ``Evaluator``. The clients' test data stand in for a test set that is missing."""
        self._of_server = {}
        row = (
            self._mean_metrics_over_clients(server, CLIENTS_TEST)
            if self._tests_only_clients
            else self._test_set_metrics(server)
        )
        if VALIDATION in self.held:
            is_one_set = self.prepared.shards.is_shared
            measure = self._evaluate_on_test_set if is_one_set else self._mean_metrics_over_clients
            row |= {f"val_{name}": value for name, value in measure(server, VALIDATION).items()}
        data = self.prepared.setup.dataset
        for name, (part, named) in zip(data.test_sets, extra_test_sets(data).items(), strict=True):
            found = self._evaluate_on_test_set(server, part)
            if named.accuracy_as and "accuracy" not in found:
                raise ConfigError(f"{WHERE} must return an accuracy, to measure {named.accuracy_as}.")
            columns = named.columns(name, found)
            if taken := sorted(columns.keys() & row.keys()):
                raise ConfigError(f"{WHERE} returns {taken[0]}, which is a column of a test set. Rename it.")
            row |= columns
        if row.get("accuracy", 0) > 1 + 1e-6 and not self._percent:
            self._percent = True
            warnings.warn(PERCENT, ResultWarning, stacklevel=2)
        return row

    def _test_set_metrics(self, server: Server) -> dict[str, float]:
        """The numbers on the test set. Without one, a function that needs a loader measures only what is held out."""
        if not self._needs_loader:
            try:
                return self._evaluate_on_test_set(server, TEST)
            except ClientError:
                if not (self._lacks_test_set and self.held):
                    raise
                self._needs_loader = True  # another fault shows again on the other data
        return {}

    def _of_kind(self, server: Server, kind: int) -> dict[str, float]:
        assert self.prepared.kinds is not None
        if self._tests_only_clients or self._needs_loader:
            return {}
        return self._evaluate_on_test_set(server.at(self.prepared.kinds.cut(server.x_P, kind)), TEST, kind)

    def _evaluate_on_test_set(self, server: Server, part: str, kind: int = SERVER) -> dict[str, float]:
        reports = self._gather_client_reports(
            call_evaluation_function.on_set,
            np.arange(1),
            server,
            part,
            server_model_with_personal_mean(server),
            kind=kind,
        )
        return {name: float(value_C[0]) for name, value_C in _select_reports(reports, "server", part).items()}

    def _mean_metrics_over_clients(self, server: Server, part: str) -> dict[str, float]:
        """The means of the global model over all clients, weighted by their examples in a set."""
        numbers = self._of_clients(server, "server", (part,), np.arange(self.prepared.shards.number))
        self._of_server[part] = [
            replace(each, value_C=each.value_C[self.ids], examples_C=each.examples_C[self.ids])
            for each in numbers
        ]
        row = {each.metric: mean for each in numbers for mean in each.summary(None, spread=False).values()}
        # A metric that is undefined for all clients keeps its column. A loss of NaN would mean divergence.
        return row | {each.metric: math.nan for each in numbers if each.metric not in (*row, "loss")}

    def _training_clients(self, server: Server) -> list[PerClientMetric]:
        personal = [model for model in self.models if model != "server"]
        numbers = []
        if "server" in self.models:
            known = self._of_server.get(CLIENTS_TEST)
            numbers += known or self._of_clients(server, "server", (CLIENTS_TEST,), self.ids)
        if not personal:
            numbers += self._of_server.get(VALIDATION, [])
        parts = tuple(part for part in (CLIENTS_TEST, VALIDATION) if part in self.held)
        for model in personal:
            numbers += self._of_clients(server, model, parts, self.ids)
        return numbers

    def _unseen_clients(self, server: Server) -> list[PerClientMetric]:
        unseen = self.held[UNSEEN]
        most = self.prepared.shards.number
        replies = []
        for first in range(0, unseen.number, most):
            ids = np.arange(min(most, unseen.number - first))
            replies.append(
                self._gather_client_reports(
                    call_evaluation_function.on_unseen,
                    ids,
                    server,
                    first,
                    server_model_with_personal_mean(server),
                )
            )
        return _client_metrics_from_reports(concat_client_reports(replies), "server", UNSEEN, unseen.sizes_N)

    def _of_clients(
        self, server: Server, model: str, parts: tuple[str, ...], ids: np.ndarray
    ) -> list[PerClientMetric]:
        rule = self.prepared.simulation.rule
        kind = SERVER if model == "server" else None
        reports = self._gather_client_reports(
            call_evaluation_function.on_clients, ids, server, model, parts, rule, *server.parts(), kind=kind
        )
        numbers = []
        for part in parts:
            numbers += _client_metrics_from_reports(reports, model, part, self.held[part].sizes_N[ids])
        return numbers

    def _gather_client_reports(
        self,
        caller: Callable[..., None],
        ids: np.ndarray,
        server: Server,
        *shared: Any,
        kind: int | None = SERVER,
    ) -> Reports:
        """The reports of a client function, in the order of the clients' numbers; ``kind`` as in ``Exchange``."""
        plan = self.prepared.plan_round_for_clients(ids, server.round).after(server.round)
        exchange = Exchange(caller, (self.settings.function, *shared), plan, "none", measure=True, kind=kind)
        place = np.argsort(plan.ids_C)
        return {
            name: value_C[place]
            for name, value_C in self._run_exchange_with_retries(exchange).reports.items()
        }


def _client_metrics_from_reports(
    reports: Reports, model: str, part: str, examples_C: np.ndarray
) -> list[PerClientMetric]:
    """Return a model's metrics. A client that returned no loss has not diverged."""
    found = _select_reports(reports, model, part)
    lost_C = np.isinf(found.get("loss", np.zeros(len(examples_C))))
    return wrap_model_metrics(model, part, found, examples_C, lost_C)


def _select_reports(reports: Reports, model: str, part: str) -> Reports:
    """Return the reports on a model and a set, by column."""
    prefix = evaluate_personal_models.metric_report_key(model, part, "")
    return {
        _metric_column_name(name.removeprefix(prefix)): reports[name]
        for name in reports
        if name.startswith(prefix)
    }


def _metric_column_name(name: str) -> str:
    """Return a number's column. It begins with test_ if raysim has another meaning for the name, as for seconds."""
    taken = any(
        group.table == RESULT_METRICS and group is not OF_MODELS for group, _ in column_descriptions(name)
    )
    return f"test_{name}" if taken or name.startswith("train_") else name
