"""The work of a sweep: its state while it runs, its runs in stacks, and the hardware for them."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from raysim.core.plugin import ConfigError
from raysim.runtime.job_hardware import MOST_KINDS, ManyRuns, choose_hardware
from raysim.runtime.preparation.device import has_usable_gpu
from raysim.runtime.processes import AS_PLACED, Hardware, on_workers
from raysim.simulation import Simulation

from . import spaces
from .definition import Key, SweepDefinition
from .population import stackable_groups
from .records import Run
from .results.progress import Watch
from .resuming import Records, key_of
from .search import stages
from .sweep_folder import Folder


class OpenSweep:
    """A sweep while it runs.

    Args:
        definition: the sweep.
        runs: those that have ended; ``store`` adds to them.
        folder: its folder, or a temporary one.
        records: those of its configurations; None if it stores nothing.
        watch: the progress display.

    Attributes:
        keep: to be called with each run that ends: ``store``, and the loggers if there are any.
        device: what its runs record as their device.
    """

    def __init__(
        self,
        definition: SweepDefinition,
        runs: list[Run],
        folder: Folder,
        records: Records | None,
        watch: Watch,
    ) -> None:
        self.definition, self.runs, self.folder, self.watch = definition, runs, folder, watch
        self.keep: Callable[[Run], None] = self.store
        self.device = ""
        self._records = records
        spare = folder.spare_runs() if records and definition.search else []
        self._spare = {(key_of(run), run.seed): run for run in spare}

    @property
    def place(self) -> Path | str | None:
        """The sweep's folder; None if it has none."""
        return self.folder.place if self._records else None

    def digest(self) -> str:
        """Return a digest of the runs that are due, to tell Ray Tune's snapshot of another sweep or stage."""
        digest = self._records.digest() if self._records else ""
        return f"{digest} {len(self.definition.due)}" if self.definition.search else digest

    def store(self, run: Run) -> None:
        """Add a run that has ended, and write it to the folder."""
        length = None if run.status == "failed" else self.definition.length_of(run.values, run.seed)
        self._add(replace(run, device=self.device, length=length))

    def _add(self, run: Run) -> None:
        self.runs[:] = [other for other in self.runs if other.key != run.key] + [run]
        if self._records is not None:
            record = self._records.of_run(run)
            run.record = record and record.to_json()
            self.folder.append(run)
        self.watch.report_end(run)

    def add_stage(self) -> bool:
        """Let an adaptive search choose further runs, and take those that the folder has; return whether it goes on."""
        if not stages.extend(self.definition, self.runs):
            return False
        ended = {run.key for run in self.runs}
        for trial, seed in (key for key in self.definition.due if key not in ended):
            point = self.definition.points[trial]
            record = self._records and self._records.of_point(point)
            if record and (run := self._spare.get((record.key, seed))):
                self._add(replace(run, trial=trial, values=point))
        return True


def special_cases_first(sweeps: Sequence[OpenSweep]) -> list[OpenSweep]:
    """Return sweeps in an order in which none waits for the winner of a later one."""
    return sorted(sweeps, key=lambda sweep: sweep.definition.course.depth)


def stacks_of(
    definition: SweepDefinition, ended: Collection[Key], tell: Callable[[str], object] | None = None
) -> Iterator[Sequence[Key]]:
    """Yield the runs that have not ended, in stacks of at most ``chunk``, so that results are stored between them."""
    size = definition.block.chunk
    left = (key for key in definition.due if key not in ended)
    for seed, of_seed in itertools.groupby(left, lambda key: key[1]):
        keys = list(of_seed)
        for group, reason in stackable_groups(
            [definition.planned_run(definition.points[i], seed) for i, _ in keys]
        ):
            if tell and reason and len(group) == 1:
                tell(f"Some runs train one at a time, which is slower: {reason}.")
            yield from ([keys[k] for k in group[i : i + size]] for i in range(0, len(group), size))


def hardware_of(sweeps: Sequence[OpenSweep]) -> Hardware:
    """Return the hardware for the remaining runs of sweeps that are placed alike; say so if there are GPUs."""
    definition, tell = sweeps[0].definition, sweeps[0].watch.say
    kept = [run for sweep in sweeps for run in sweep.runs]
    total = sum(sweep.definition.total for sweep in sweeps)
    block, place = definition.block, definition.base.placement
    ended = [run for run in kept if run.status != "failed"]
    is_asked = bool(block.gpus) or place.device == "cuda"
    is_complete = bool(definition.points) and len(ended) >= total
    if is_complete or (is_released(kept) and not is_asked):
        return AS_PLACED
    if block.gpus == 0 and not is_asked and not place.actors:
        if has_usable_gpu():
            tell("The runs train on the CPU, since sweep.gpus is 0.")
        return Hardware("cpu")
    route = "either"
    if definition.how == "tune" or on_workers(place):
        route = "ray"
    elif block.how == "population" or block.gpus == 0:
        route = "process"
    seeds = 1 if definition.apart else len(definition.seeds)
    at_once = (
        sum(len(sweep.definition.points) * block.seeds for sweep in sweeps) if definition.search else total
    )
    runs = min(max(1, (total - len(ended)) // seeds), block.concurrent or at_once)
    stacks = itertools.chain.from_iterable(_all_stacks(sweep.definition) for sweep in sweeps)
    began_on = ended[-1].device if ended else ""
    return choose_hardware(ManyRuns(place, stacks, runs, route, block.gpus, began_on, seeds), tell)


def is_released(kept: list[Run]) -> bool:
    """Return whether a release began the sweep in which each run chose its own device. It goes on in that way."""
    return any(not run.device for run in kept if run.status != "failed")


def device_of_runs(definition: SweepDefinition, hardware: Hardware) -> str:
    """Return the kind of device on which the runs of a sweep train."""
    place = definition.base.placement
    return "cuda" if place.gpus_per_actor or "cuda" in (hardware.device, place.device) else "cpu"


def _all_stacks(definition: SweepDefinition) -> Iterator[list[Simulation]]:
    """Yield the experiments of every stack. For a search, draws stand for what it will propose."""
    if definition.apart:
        for keys in stacks_of(definition, ()):
            yield [definition.simulation(definition.points[i], seed) for i, seed in keys]
        return
    points = list(definition.known_points())
    if not definition.points:
        points += spaces.points(definition.spaces, definition.samples, definition.block.seed)[:MOST_KINDS]
    for point in points:
        with contextlib.suppress(ConfigError):  # a search may never draw this combination
            yield [definition.simulation(point)]
