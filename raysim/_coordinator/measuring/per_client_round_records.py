"""The table of a round for ``Simulation.record``, with a row for each client that took part."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.requests_and_replies import Exchange, WorkerGroup, run_uncounted_exchange
from raysim._exchange.channel.sender_state import hostile_ids
from raysim._exchange.clock.base_classes import SECOND
from raysim._exchange.evaluation.evaluate_personal_models import training_loss

if TYPE_CHECKING:
    import pandas as pd

    from raysim._coordinator.prepare import PreparedExperiment
    from raysim._core.server_state import Server
    from raysim._exchange.channel.clients_api import Clients


def losses(
    prepared: PreparedExperiment,
    worker_group: WorkerGroup,
    ids_C: np.ndarray,
    server: Server,
    ended: bool = False,
) -> np.ndarray:
    """Return the loss of the global model on each client's training examples, [C]; clients may repeat."""
    if not len(ids_C) or prepared.network.facts.uncalled:
        return np.full(len(ids_C), np.nan)
    ids, place_C = np.unique(ids_C, return_inverse=True)
    plan = prepared.plan_round_for_clients(ids, server.round)
    if ended:
        plan = plan.after(server.round)
    shared = server.x_P, dict(server.state.kinds)
    reports = run_uncounted_exchange(
        worker_group, Exchange(training_loss, shared, plan, "none", measure=True)
    ).reports
    return reports["loss"][np.argsort(plan.ids_C)][place_C]


def build_cohort_table(
    prepared: PreparedExperiment,
    worker_group: WorkerGroup,
    clients: Clients | Arrivals,
    before: Server,
    after: Server,
    loss_C: np.ndarray,
) -> pd.DataFrame:
    """Return a round's clients by their numbers, with the columns of ``_report/column_definitions.py``.

    Args:
        prepared: the experiment.
        worker_group: the workers of its clients.
        clients: the clients of the finished round.
        before: the server before the round.
        after: the server after it.
        loss_C: ``losses`` before the round.
    """
    import pandas as pd  # imported late, because it takes half a second

    columns: dict[str, Any] = {"client": clients.ids, "train_loss": clients.reports.get("train_loss", np.nan)}
    if not prepared.simulation.rule.own_models:
        step_P = after.x_P - before.x_P if isinstance(clients, Arrivals) else clients.step(before, after)
        known = clients.sent(step_P) if clients.number else {}
        columns |= {name: known.get(name, np.nan) for name in ("update_norm", "cosine")}
    columns |= {
        "loss_before": loss_C,
        "loss_after": losses(prepared, worker_group, clients.ids, after, ended=True),
    }
    columns["bits_up"] = clients.bits_C
    if isinstance(clients, Arrivals):
        columns["sim_seconds"] = (clients.done.end_C - clients.done.begin_C) / SECOND
        columns["staleness"] = clients.staleness_C
    elif clients.clock:
        columns |= {"sim_seconds": clients.clock.elapsed_ns_C / SECOND, "late": False}
    table = pd.DataFrame(columns, index=range(clients.number))
    if not isinstance(clients, Arrivals) and clients.late is not None and clients.clock:
        (ids_C, taken_C), (late_C, bits_C) = clients.late, clients.clock.uncounted
        late = pd.DataFrame(
            {"client": ids_C, "bits_up": bits_C, "sim_seconds": taken_C / SECOND, "late": late_C}
        )
        table = pd.concat([table, late]) if len(table) else late.reindex(columns=table.columns)
    return _finalise_cohort_table(table, prepared, after.round)


def _finalise_cohort_table(table: pd.DataFrame, prepared: PreparedExperiment, round: int) -> pd.DataFrame:
    """Sort the table, add the columns that do not depend on the round, and fix the column types."""
    table = table.sort_values("client", kind="stable", ignore_index=True)
    simulation, ids_C = prepared.simulation, table["client"].to_numpy(np.int64)
    shares = [getattr(transform, "hostile", ()) for transform in prepared.channel.uplink]
    hostile = [hostile_ids(share, prepared.shards.number, simulation.seed) for share in shares]
    table.insert(0, "round", np.int32(round))
    table.insert(2, "examples", prepared.shards.sizes_N[ids_C])
    table.insert(3, "hostile", np.isin(ids_C, np.concatenate([*hostile, np.empty(0, np.int64)])))
    measured = "train_loss", "loss_before", "loss_after", "update_norm", "cosine"
    floats = {name: np.float32 for name in measured if name in table}
    exact = {name: np.float64 for name in ("bits_up", "sim_seconds") if name in table}
    flags = {"late": bool} if "late" in table else {}
    return table.astype({"client": np.int64, "examples": np.int64} | floats | exact | flags)
