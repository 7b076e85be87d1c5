"""Record each client's message for ``Simulation.record``: its length, and its angle to the server's step.

The server's step is only known after the round. Until then the rows stay where the clients are; only numbers travel.
Recording does not change the results.
"""

from __future__ import annotations

import torch
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.hardware import global_random_generators
from raysim._clients.rows.recorded_updates import Task
from raysim._clients.training.training_inputs_and_result import weighted_sum
from raysim._exchange.channel.client_uplink import sparse_mean_compressor
from raysim._exchange.channel.requests_and_replies import Exchange, result_as_tuple

COMPARED = ("update_norm", "cosine")
"""Names of the metrics that ``compare_with_step`` reports."""


def record(parts: tuple[Tensor, ...], cohort: Cohort, exchange: Exchange) -> None:
    """Keep the norms of the first part that is as long as the model, and its rows if ``exchange.record`` says so."""
    for part in parts:
        if isinstance(part, Tensor) and part.shape[1:] == (cohort.P,):
            rows_CP = cohort.trained(part)
            if last := sparse_mean_compressor(exchange):
                rows_CP = last.in_parameters(rows_CP.clone(), cohort.trained_shapes)
            cohort.worker.sent.add(cohort.round, tasks_of(cohort), rows_CP, exchange.record == "rows")
            return


def recorded_sum(cohort: Cohort, exchange: Exchange, weight_C: Tensor) -> Tensor:
    """Record the rows of a function that can sum them, and return the sum with the bits of an unrecorded run.

    Single steps, gradients and factored layers are summed without rows, and so rounded differently. They are computed
    twice, once in a measurement, which changes nothing that clients keep.
    """
    end = cohort.begin + len(cohort)
    again = Cohort(cohort.worker, cohort.plan, cohort.begin, end, measure=True, exchange=exchange.number)
    summed = lambda: exchange.function(again, *exchange.shared, weight_C=weight_C)
    with global_random_generators.restore_generators_on_exit():  # every call draws the same numbers
        total = summed() if _may_sum_without_rows(again, exchange) else None
    with global_random_generators.restore_generators_on_exit():
        rows = exchange.function(cohort, *exchange.shared)
    record(result_as_tuple(rows), cohort, exchange)
    if total is None and cohort.trains:
        return weighted_sum(rows, weight_C)
    total = summed() if total is None else total
    cohort.reports |= again.reports
    return total


def _may_sum_without_rows(cohort: Cohort, exchange: Exchange) -> bool:
    if (cohort.steps_C == 1).all():
        return True
    if cohort.worker.backend_name != "fused":
        return False
    is_unknown = global_random_generators.contains_user_code(
        exchange.function
    )  # it may train with other steps
    return is_unknown or cohort.worker.backend.factors(cohort.batches(0, len(cohort)), cohort.step)


def compare_with_step(cohort: Cohort, step_P: Tensor) -> None:
    """Client function: report the norm of what each client sent, and its cosine with the server's step."""
    comparisons = cohort.worker.sent.norms_and_cosines(cohort.round, tasks_of(cohort), cohort.trained(step_P))
    for name, value_C in zip(COMPARED, comparisons, strict=True):
        cohort.report(name, torch.tensor(value_C, dtype=torch.float64))


def tasks_of(cohort: Cohort) -> list[Task]:
    """The tasks of a block's clients."""
    round_C = cohort.tasks.key_rounds(cohort.round, len(cohort))
    return list(zip(cohort.ids_C.tolist(), round_C.tolist(), strict=True))
