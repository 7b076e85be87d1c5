"""The experiments that a study compares: each variant with each seed, with schedules fitted to the run's length."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path

from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.seeds import seed_like
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import read_run_folder
from raysim._jobs.runner import current_runner
from raysim._jobs.study import run_folders
from raysim._jobs.study.fit_schedules_to_length import (
    budgets_limiting_rounds,
    fit_to_budgeted_rounds,
    is_planned_for_more_rounds,
    needs_length_in_advance,
)
from raysim._jobs.study.rounds_within_budget import rounds_within_budget
from raysim._report import run_scoring

_ONLY_READS: ContextVar[bool] = ContextVar("only_reads", default=False)


@contextlib.contextmanager
def forbid_pilot_runs() -> Iterator[None]:
    """Within this block a run has the length that its folder shows, or else the one that was written."""
    token = _ONLY_READS.set(True)
    try:
        yield
    finally:
        _ONLY_READS.reset(token)


@dataclass(frozen=True)
class ComparedVariant:
    """Makes the runs of one variant.

    Args:
        written: its experiment, with the budget among the stop rules and with the chosen values.
        end: ends an experiment at the round that tuning has chosen, if it has chosen one.
    """

    written: Simulation
    end: Callable[[Simulation], Simulation] | None = None
    _rounds: dict[int, int] = field(default_factory=dict, init=False)  # a cache of lengths, by seed

    @property
    def is_adjusted_to_budget(self) -> bool:
        """True if a budget has changed the noise or a schedule of some of its runs."""
        return any(is_planned_for_more_rounds(self.written, rounds) for rounds in self._rounds.values())

    def needs_pilot_run(self, seed: int) -> bool:
        """Return whether ``experiment`` will take a pilot run."""
        return seed not in self._rounds and needs_length_in_advance(self.written)

    def length(self, seed: int, placement: Placement | None = None) -> int | None:
        """Return the rounds within the budget; None if the run need not know. ``placement`` is that of a pilot run."""
        if self.needs_pilot_run(seed) and not _ONLY_READS.get():
            self._rounds[seed] = rounds_within_budget(self.written.replaced(seed=seed), placement)
        return self._rounds.get(seed)

    def experiment(self, seed: int, placement: Placement | None = None) -> Simulation:
        """Return the experiment of a seed; see ``length``."""
        return self._build_experiment(seed, self.length(seed, placement))

    def experiment_in(self, place: Path | str) -> Simulation:
        """Return the experiment of the first seed. A folder that holds it gives its length."""
        self._read_stored_run_length(self.written.seed, place)
        return self.experiment(self.written.seed)

    def is_stored_in(self, place: Path | str) -> bool:
        """Return whether a folder holds the run of the first seed, with today's code. This takes no pilot run."""
        with contextlib.suppress(ConfigError):  # damage is reported when the run is read
            self._read_stored_run_length(self.written.seed, place)
            if not self.needs_pilot_run(self.written.seed):
                first = self.experiment(self.written.seed)
                return run_folders.folder_holds_experiment(
                    place, first
                ) and not run_folders.find_code_changes(place, first)
        return False

    def read_stored_lengths(self, root: Path | str, slug: str, seeds: int) -> None:
        """Take the lengths of so many runs from their folders, which have this name before the seed."""
        for seed in range(self.written.seed, self.written.seed + seeds):
            self._read_stored_run_length(seed, run_folders.run_folder_in_study(root, f"{slug}-{seed}"))

    def measure_run_lengths(self, seeds: int) -> list[int]:
        """Make the pilot runs that so many seeds still need, and return the distinct lengths that they found."""
        if _ONLY_READS.get():
            return []
        open_ = filter(self.needs_pilot_run, range(self.written.seed, self.written.seed + seeds))
        with PreparationCache().active():
            return sorted({rounds or 0 for rounds in current_runner().each(self.length, open_)})

    def _build_experiment(self, seed: int, rounds: int | None) -> Simulation:
        experiment = self.written.replaced(seed=seed_like(self.written.seed, seed))
        if rounds is not None:
            experiment = fit_to_budgeted_rounds(experiment, rounds)
        if self.end is not None:
            experiment = self.end(experiment)
        return experiment

    def _read_stored_run_length(self, seed: int, place: Path | str) -> None:
        """Take the number of rounds from a stored run of this variant, which saves a pilot run."""
        if not self.needs_pilot_run(seed) or run_folders.state(place) not in run_folders.ENDED:
            return
        with contextlib.suppress(ConfigError):  # damage is reported when the run is read
            for rounds in self._list_possible_lengths(place):
                if run_folders.folder_holds_experiment(place, self._build_experiment(seed, rounds)):
                    self._rounds[seed] = rounds
                    return

    def _list_possible_lengths(self, place: Path | str) -> list[int]:
        """A run that ended early does not show what its budget allows. Only a reader trusts what it was planned for."""
        rows = read_run_folder.read_metrics(place)
        rounds = rows[-1]["round"]
        is_spent = not all(
            run_scoring.has_unspent_budget(rows, each) for each in budgets_limiting_rounds(self.written)
        )
        is_shown = rounds == self.written.rounds or (is_spent and 0 < rounds < self.written.rounds)
        lengths = [rounds] if is_shown and run_folders.state(place) == "finished" else []
        if _ONLY_READS.get():
            lengths += map(int, re.findall(r"\brounds: (\d+)", read_run_folder.read_experiment(place)))
        return [each for each in dict.fromkeys(lengths) if 0 < each <= self.written.rounds]
