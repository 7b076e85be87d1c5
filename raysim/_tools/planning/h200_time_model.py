"""The time of a run on one NVIDIA H200, from counted operations. This is a model: no GPU was measured for it.

    training      the longer of   3 * FLOP of a forward pass * examples / (EFFICIENCY * peak)
                                  gradients one after the other * operations of the network * LAUNCHES * LAUNCH_S
    evaluation    the same for forward passes over the test set
    coordinator   as measured on this machine's processor, where the server stays

The second term is the time that Python needs to start the operations; the GPU computes meanwhile. Only matrix products
and convolutions count as FLOP. Left out are the GPU's time for normalisation, optimisers and compressors, and whatever
``predicting.py`` leaves out.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from raysim._clients.backends.block_size import max_block_size
from raysim._clients.client_blocks import number_of_blocks
from raysim._clients.hardware.gpu_or_cpu_choice import LAUNCH_S, LAUNCHES
from raysim._tools.planning.measure_rounds import Calibration
from raysim._tools.planning.predicting import predict_in_process_seconds

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

PEAK = {"float32": 66.9e12, "tf32": 494.7e12, "bfloat16": 989.4e12}
"""FLOP a second of the SXM model without sparsity, as listed at https://glennklockwood.com/garden/processors/h100."""
EFFICIENCY = 0.3  # of the peak; assumed


def modelled_run_seconds(
    simulation: Simulation, facts: Calibration, clients: int | None = None
) -> float | None:
    """Return the modelled seconds of a whole run in one process; None if the calibration counted no operations.

    Args:
        simulation: the experiment.
        facts: its calibration.
        clients: clients of the experiment, each like the measured ones; as many as were measured if not given.
    """
    if not facts.operations:
        return None
    each = facts.round
    precision = _precision_of_products(simulation)
    cohort = simulation.cohort_size(clients or facts.clients)
    together = facts.count_parallel_clients(simulation, cohort)
    grown = cohort / facts.cohort if simulation.rule.waits else 1.0
    # Wider exchanges of an asynchronous rule are rarer.
    block = simulation.execution.block or max_block_size(facts.row_floats, "cuda", most=facts.most)
    stacks = number_of_blocks(together, block)
    stacks *= 1.0 if simulation.rule.waits else facts.together / together
    starting_s = each.gradients * stacks * facts.operations * LAUNCHES * LAUNCH_S
    computing_s = 3 * facts.flops * each.examples * grown / (EFFICIENCY * PEAK[precision])
    tested_in = "float32" if precision == "bfloat16" else precision
    evaluation_s = max(
        facts.chunks * facts.operations * LAUNCH_S, facts.flops * facts.tests / (EFFICIENCY * PEAK[tested_in])
    )
    each = replace(each, work_s=max(starting_s, computing_s))
    there = replace(facts, cohort=cohort, round=each, evaluation_s=evaluation_s)
    return predict_in_process_seconds(simulation, there, cohort)


def _precision_of_products(simulation: Simulation) -> str:
    precision = simulation.execution.precision
    return "float32" if precision == "auto" else precision


def model_assumptions_note(simulation: Simulation) -> str:
    """Return what the figure rests on."""
    precision = _precision_of_products(simulation)
    return (
        f"The time on an H200 is a model, not a measurement: counted operations at {EFFICIENCY:.0%} of its "
        f"{PEAK[precision] / 1e12:.0f} TFLOP/s in {precision}, or {1e6 * LAUNCH_S:.0f} µs to start each one if "
        "that takes longer, and the server's work as here."
        + " Convolutions take TF32, and should be faster."
        * (simulation.execution.precision == "auto")
    )
