"""Checks that another process computes what the user's program would, on a small copy of an experiment.

Workers and actors get the user's modules and variables, but not what the program has set in installed packages.
"""

from __future__ import annotations

import contextlib
import functools
import multiprocessing
import os
import secrets
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import TypeVar

import torch

from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.invariants.check_invariants import QUICK
from raysim._coordinator.invariants.compare_runs import MODEL, Observed, describe_gap_beyond_rounding
from raysim._coordinator.invariants.small_experiment import METHOD, SmallExperiment, suppress_side_effects
from raysim._coordinator.replay.digests import SAMPLE
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.common.ownership import is_built_in
from raysim._core.files import job_input_cache, path_fields
from raysim._core.user_code import import_paths
from raysim._core.user_code.record_comparison import REPLAY
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._experiment import config
from raysim._experiment.simulation import Simulation

T = TypeVar("T")
MOST = 4  # experiments of a job, each with other components of the user's
LARGEST = 64 << 20  # bytes of data files that the program reads for this
_VERDICTS: dict[str, str] = {}
"""The difference that this process has found, or "", by ``ShortWork.name``."""


@dataclass(frozen=True)
class ShortWork:
    """An experiment, and what a small copy of it gives in the user's program."""

    simulation: Simulation
    expected: Observed
    name: str = field(default_factory=lambda: secrets.token_hex(8))

    def require_same_result(self) -> None:
        """Run the copy in this process, once. If it fails here, the runs themselves say why.

        Raises:
            Changed: it gives another result.
        """
        if self.name not in _VERDICTS:
            _VERDICTS[self.name] = ""
            variables = _save_variables(self.simulation)
            with contextlib.suppress(Exception), suppress_side_effects(variables):
                run = _prepare_small_copy(self.simulation, variables)
                _VERDICTS[self.name] = describe_gap_beyond_rounding(run, lambda _: self.expected)
        if difference := _VERDICTS[self.name]:
            raise job_input_cache.Changed(
                f"Another process gets another result than your program on a short piece of work, where {difference}. "
                "Your program may have changed a setting of an installed package. Make that change in a module of "
                "your own, or in the function that needs it."
            )


def do_short_work(simulations: Iterable[Simulation]) -> list[ShortWork]:
    """Run small copies of those experiments with the user's code that are cheap, and that leave no traces."""
    if (
        import_paths.is_command() or os.environ.get(REPLAY) == "0"
    ):  # a command sets nothing that an import does not
        return []
    by_parts: dict[tuple[object, ...], Simulation] = {}
    for simulation in (each.replaced(loggers=()) if each.loggers else each for each in simulations):
        if parts := tuple(id(part.thing) for part in config.own_parts(simulation) if callable(part.thing)):
            by_parts.setdefault(parts, simulation)
    done = []
    for simulation in list(by_parts.values())[:MOST]:
        variables = _save_variables(simulation)
        # The program may lack the data or a GPU.
        with contextlib.suppress(Exception, SystemExit), suppress_side_effects(variables), _refuse_children():
            if not (_acts_outside(simulation) or _count_data_bytes(simulation) > LARGEST):
                done.append(ShortWork(simulation, _prepare_small_copy(simulation, variables)(0)))
    return done


def call_after_short_work(checks: Iterable[ShortWork], function: Callable[[], T]) -> T:
    """Make a call on a worker, unless that computes otherwise than the program."""
    for check in checks:
        check.require_same_result()
    return function()


@contextlib.contextmanager
def _refuse_children() -> Iterator[None]:
    """Make the start of a loader's workers fail, as it does in a daemon.

    Here they could hang on objects that only an actor can pickle, or run the user's script again.
    """
    process = multiprocessing.current_process()
    before = process.daemon
    process.daemon = True
    try:
        yield
    finally:
        process.daemon = before


def _save_variables(simulation: Simulation) -> Snapshot:
    """The examples in ``Arrays`` need no saving, which would take seconds: a run gets copies of them."""
    copied = ("data.x_", "data.y_") if is_built_in(simulation.data) else ()
    parts = (part for part in config.own_parts(simulation) if not part.where.startswith(copied))
    return Snapshot([each for part in parts for each in (part.thing, part.instance)])


def _acts_outside(simulation: Simulation) -> bool:
    return bool(Snapshot([getattr(simulation, name) for name in (*METHOD, "evaluation", "model")]).lasting)


def _count_data_bytes(simulation: Simulation) -> int:
    places = (
        place
        for path in path_fields.paths_in_experiment(simulation.data)
        for place in path_fields.matching_paths(path)
    )
    total = 0
    for file in (file for place in places for each in ([place], place.rglob("*")) for file in each):
        total += file.stat().st_size
        if total > LARGEST:
            break
    return total


def _prepare_small_copy(simulation: Simulation, variables: Snapshot) -> Callable[[int], Observed]:
    """Return a function that runs the copy from a start; see ``perturb_initial_model``."""
    if simulation.execution.form == "auto" and not simulation.local.is_own:  # "fused" takes a second to load
        simulation = simulation.replaced({"execution.form": "loop"})
    specimen = SmallExperiment.of(simulation, variables, QUICK)
    train = specimen.runner(specimen.prepared, {MODEL, "the metric train_loss"}.__contains__)

    def run(start: int) -> Observed:
        trained = {name: each[:: (len(each) // SAMPLE) | 1].clone() for name, each in train(start).items()}
        return trained | _evaluate_with_user_code(specimen, simulation)

    return functools.cache(run)


def _evaluate_with_user_code(specimen: SmallExperiment, simulation: Simulation) -> Observed:
    """Return the metrics of the initial model, if the user's code computes some, and the test set is small."""
    dataset = specimen.prepared.setup.dataset
    flops = len(dataset.y_test) * training_flops(specimen.prepared.network, dataset)
    if flops > QUICK or specimen.level > 1 or not any(config.own_parts(simulation.evaluation, "evaluation")):
        return {}
    # A few clients with a few examples cannot hold any out.
    evaluation = replace(
        specimen.simulation.evaluation,
        function=simulation.evaluation.function,
        metrics=simulation.evaluation.metrics,
    )
    with contextlib.suppress(Exception):
        prepared = specimen.prepare(specimen.simulation.replaced(evaluation=evaluation))
        coordinator = Coordinator(prepared, LocalWorkerGroup(prepared.setup))
        coordinator.begin()
        return {
            f"the metric {name}": torch.tensor([float(value)]) for name, value in coordinator.rows[0].items()
        }
    return {}
