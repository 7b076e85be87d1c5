"""Try the experiments of a paper before they take days: start and resume each, and predict their time."""

from __future__ import annotations

import functools
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, is_dataclass
from pathlib import Path
from typing import Any

from raysim._clients.worker import ClientError
from raysim._coordinator.launch import resume
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.effects_of_field_changes import Effect, fields_without_effects
from raysim._report.column_formatting import duration
from raysim._report.formatted_table import WrittenTable
from raysim._tools.planning import h200_time_model
from raysim._tools.planning.measure_rounds import Calibration, calibrate
from raysim._tools.planning.predicting import predict_in_process_seconds
from raysim._tools.planning.remove_budgets import without_budgets
from raysim._tools.planning.shortened_runs import STEPS, FewerExamples, FewerTests, read_only, with_local_work
from raysim.data.common import loading

BATCH, TESTS = 2, 4  # examples in a step and in the test set of a trial


@dataclass(frozen=True)
class DryRunResult:
    """The result of a dry run of some experiments.

    Args:
        experiments: their number.
        failed: the error of each one that failed, by label.
        timed: experiments that were timed; the others differ from one of these in numbers like the learning rate.
        core_s: predicted seconds of those that did not fail, with one seed, on one core of this machine.
        h200_s: the same on one H200, by the model of ``h200_time_model.py``.
    """

    experiments: int
    failed: dict[str, str]
    timed: int
    core_s: float
    h200_s: float


def dry_run(
    experiments: Mapping[str, Simulation], tell: Callable[[str], object] = lambda _: None
) -> DryRunResult:
    """Run a short round of each experiment, resume it for a second one, and predict the time of the whole run.

    Args:
        experiments: experiments by label.
        tell: called with a line about each.
    """
    failed: dict[str, str] = {}
    timed: list[tuple[Any, Calibration]] = []
    core_s = h200_s = 0.0
    for label, whole in experiments.items():
        data = whole.data if whole.local.train else LoadedOnce(whole.data)  # its items may make no arrays
        simulation = whole.replaced(data=data, loggers=())
        try:
            start_and_resume(simulation)
            kind = _timing_key(whole)
            facts = next((known for other, known in timed if other == kind), None)
            if facts is None:
                alone = simulation.replaced(placement=Placement(threads=1, device="cpu"))
                facts = calibrate(alone, ray=False, rounds=1, seconds=0.3, clock=time.process_time)
                timed.append((kind, facts))
        except (ConfigError, DataError, ClientError) as error:
            failed[label] = str(error)
            tell(f"{label}: failed. {error}")
            continue
        here = predict_in_process_seconds(whole, facts)
        there = h200_time_model.modelled_run_seconds(whole, facts) or 0.0
        core_s = core_s + here
        h200_s = h200_s + there
        tell(f"{label}: resumed; {duration(here)} on one core, {duration(there)} on an H200")
    _load_cached.cache_clear()
    return DryRunResult(len(experiments), failed, len(timed), core_s, h200_s)


def start_and_resume(simulation: Simulation) -> None:
    """Run one round with few steps and examples into a temporary folder, and resume it for a second one.

    Raises:
        ConfigError: the experiment is refused, diverges, or ends before the second round.
    """
    steps = min(STEPS, STEPS if simulation.local.steps is None else simulation.local.steps)
    short = without_budgets(simulation).replaced(rounds=1, evaluate_every=1, checkpoint_every=0)
    if simulation.local.train:  # a function decides on its own work, and its items may make no arrays
        least = max(BATCH, 2 * (simulation.local.batch_size or 0))
        short = short.replaced(partition=FewerExamples(short.partition, 0.0, least))
    else:
        short = with_local_work(short, steps, BATCH).replaced(data=FewerTests(simulation.data, TESTS))
    with tempfile.TemporaryDirectory(prefix="raysim-") as place:
        folder = Path(place) / "run"
        short.run(folder, progress=False).uninterrupted()
        result = resume(folder, short.replaced(rounds=2), progress=False).uninterrupted()
        if result.status != "finished" or list(result.metrics["round"]) != [0, 1, 2]:
            raise ConfigError(f"The run did not complete two rounds; its status is {result.status!r}.")


@dataclass(frozen=True)
class LoadedOnce(Data):
    """A data set that is not read again while it is the last one in use."""

    data: Data

    def load(self) -> Dataset:
        """See ``Data``."""
        return _load_cached(self.data)


@functools.lru_cache(maxsize=1)
def _load_cached(data: Data) -> Dataset:
    return read_only(loading.load(data))


def _timing_key(simulation: Simulation) -> Any:
    """Return the settings on which the time of a round depends."""
    others = fields_without_effects(simulation, Effect.END | Effect.MEASURING | Effect.DRAWS | Effect.OUTPUT)
    tuned = tuple(others.pop(name) for name in ("local", "rule", "uplink", "downlink"))
    return _without_floats(tuned), list(others.values())


def _without_floats(value: Any) -> Any:
    if is_dataclass(value) and not isinstance(value, type):
        return type(value), [_without_floats(getattr(value, f.name)) for f in fields(value)]
    if isinstance(value, tuple):
        return [_without_floats(item) for item in value]
    return bool(value) if isinstance(value, float) else value  # a zero, such as no momentum, saves work


def dry_run_table(papers: Mapping[str, tuple[DryRunResult, int]]) -> WrittenTable:
    """Return a row for each paper, from its dry run and the runs of each experiment."""
    rows = [
        (
            name,
            f"{tried.experiments - len(tried.failed)} of {tried.experiments}",
            str(tried.timed),
            str(seeds),
            duration(seeds * tried.core_s),
            duration(seeds * tried.h200_s),
        )
        for name, (tried, seeds) in papers.items()
    ]
    heads = ("paper", "resumed", "timed", "runs of each", "one core here", "one H200 (model)")
    return WrittenTable("Predicted time of all runs, if no stop rule ends a run early", heads, tuple(rows))
