"""Search for the learning rate that reaches a target first, on average over seeds."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
import pandas as pd

from raysim._core.plugin import ConfigError, Count, Plugin, Positive
from raysim._experiment.simulation import Simulation
from raysim._report import run_scoring
from raysim._report.column_formatting import Mode, better
from raysim._report.run_tables import has_diverged

HOW = (
    "mode: max or mode: min in the block regimes (regimes.mode=max on the command line, mode='max' in Python)"
)
EXTENSIONS = 6
# Fraction of the distance to the target that a run must cover in its second half to get more rounds first.
SOME = 0.01
Make = Callable[[float, int, int], Simulation]
"""(learning rate, seed, rounds) -> the experiment."""


@dataclass(frozen=True)
class Grid(Plugin):
    """Learning rates to try around a guess.

    Args:
        log_grid: (low, high, n): n learning rates, evenly spaced in logarithms, from low times the guess to high times.
    """

    log_grid: tuple[Positive, Positive, Count] = (0.25, 4.0, 7)

    def check(self) -> None:
        """Require at least two learning rates."""
        low, high, n = self.log_grid
        if not (low < high and n >= 2):
            raise ConfigError(
                f"log_grid is (low, high, n) with low < high and n of 2 or more, got {list(self.log_grid)}. Write "
                "steps: {log_grid: [0.25, 4, 7]}."
            )

        if not math.isfinite(high / low):
            raise ConfigError(f"log_grid needs ends whose ratio is a number, got {list(self.log_grid)}.")

    @property
    def ratio(self) -> float:
        """Ratio of neighbouring learning rates."""
        low, high, n = self.log_grid
        return (high / low) ** (1 / (n - 1))

    def around(self, guess: float) -> list[float]:
        """Return the learning rates around a guess."""
        return [float(guess * self.log_grid[0] * self.ratio**i) for i in range(self.log_grid[2])]

    def beyond(self, rates: Sequence[float], up: bool) -> list[float]:
        """Return half as many extra learning rates, above the largest or below the smallest."""
        more = range(1, -(-self.log_grid[2] // 2) + 1)
        return [max(rates) * self.ratio**i if up else min(rates) / self.ratio**i for i in more]


@dataclass(frozen=True)
class Goal:
    """A target.

    Args:
        metric: column of the metrics.
        target: value to reach.
        mode: "max" if the metric rises to the target, "min" if it falls; None for built-in metrics.
    """

    metric: str
    target: float
    mode: Mode | None = None

    def falling(self, table: pd.DataFrame) -> tuple[np.ndarray, float]:
        """Return the metric and its target, negated if large values are better.

        Raises:
            ConfigError: there is no such column.
        """
        if self.metric not in table:
            known = ", ".join(str(c) for c in table.columns)
            raise ConfigError(f"The metrics have no column {self.metric!r} for a target. Known: {known}.")
        sign = -1 if better(self.metric, self.mode, HOW) == "max" else 1
        return sign * table[self.metric].to_numpy(np.float64), sign * self.target

    def improving(self, table: pd.DataFrame) -> bool:
        """Return whether the second half of a run came closer to the target."""
        value, target = self.falling(table)
        half = max(1, len(value) // 2)
        before, after = value[:half].min(), value[half:].min()
        return bool(before - after > SOME * (before - target))

    def rounds(self, table: pd.DataFrame) -> float:
        """Return the rounds until the target was first reached; see ``cost``."""
        return self.cost(table, "round")

    def cost(self, table: pd.DataFrame, column: str) -> float:
        """Return the cost at which the target was first reached, interpolated between evaluations; infinite if never.

        Raises:
            ConfigError: there is no such column, or the target is reached before the first round.
        """
        value, target = self.falling(table)
        if value[0] <= target and table["round"].iloc[0] == 0:
            raise ConfigError(
                f"The target {self.metric} {self.target:g} is reached before training starts ({abs(value[0]):.4g} "
                "at the initial model). Choose a harder one."
            )
        rows = run_scoring.table_to_metric_rows(table, [self.metric, column])
        cost = run_scoring.cost_to_target(
            rows, {self.metric: self.target}, column, self.mode, interpolate=True
        )
        return math.inf if math.isnan(cost) else cost


@dataclass
class StepSizeSearch:
    """Tries learning rates and finds the best.

    Args:
        make: returns the experiment for a learning rate, a seed and a number of rounds.
        goal: the target to reach.
        seeds: seeds for each learning rate.
        grid: the grid of learning rates.
        limit: maximum number of rounds.
        run_all: returns the metrics of experiments, in order.
        on_stage: called with the search after each stage, and with its learning rates and rounds.
    """

    make: Make
    goal: Goal
    seeds: Sequence[int]
    grid: Grid
    limit: int
    run_all: Callable[[Sequence[Simulation]], list[pd.DataFrame]]
    on_stage: Callable[[StepSizeSearch, list[float], int], object] | None = None
    rounds: dict[float, np.ndarray] = field(default_factory=dict)  # rounds to the target, for each seed
    tables: dict[float, list[pd.DataFrame]] = field(default_factory=dict)
    trials: int = 0
    edge: str | None = None  # "high" or "low" if the best one is the last on that side
    _horizons: dict[float, int] = field(
        default_factory=dict, init=False
    )  # the rounds that each has been given

    def run(self, guess: float, horizon: int) -> float | None:
        """Return the best learning rate; None if none reaches the target with every seed within ``limit`` rounds.

        If the best one is at an end of the grid, the grid is extended, a few times at most. Learning rates that may
        still become the best get twice as many rounds, repeatedly up to the limit. Until one reaches the target, those
        that approach it go first; the others may rest on a plateau, so they are not given up before the limit.

        Args:
            guess: centre of the initial grid.
            horizon: initial number of rounds.
        """
        extended: Counter[bool] = Counter()  # before a learning rate has reached the target, and after
        horizon = min(horizon, self.limit)
        self._run_learning_rates(self.grid.around(guess), horizon)
        while True:
            best = self.best()
            open_ = [rate for rate in self.rounds if self._can_still_win(rate, best)]
            promising = [rate for rate in open_ if best is not None or self._is_still_improving(rate)]
            self.edge = self._grid_end_to_extend(best, bool(promising))
            can_grow = lambda rates: [rate for rate in rates if self._horizons[rate] < self.limit]
            if self.edge and extended[best is None] < EXTENSIONS:
                extended[best is None] += 1
                self._run_learning_rates(self.grid.beyond(list(self.rounds), self.edge == "high"), horizon)
            elif longer := can_grow(promising) or can_grow(open_):
                if any(self._horizons[rate] == horizon for rate in longer):
                    horizon = min(2 * horizon, self.limit)
                self._run_learning_rates(longer, horizon)
            else:
                return best

    def best(self) -> float | None:
        """Return the learning rate with the fewest mean rounds, of those that reach the target with every seed."""
        means = {rate: float(rounds.mean()) for rate, rounds in self.rounds.items()}
        best = min(means, key=lambda rate: means[rate])
        return best if math.isfinite(means[best]) else None

    def most(self) -> tuple[float, int]:
        """Return the learning rate with which most seeds reached the target, and their number."""
        number = {rate: int(np.isfinite(rounds).sum()) for rate, rounds in self.rounds.items()}
        rate = max(number, key=lambda rate: number[rate])
        return rate, number[rate]

    def _grid_end_to_extend(self, best: float | None, promising: bool) -> str | None:
        """The end beyond which a better rate may lie, judged by the last metric until the target is reached."""
        rates = sorted(self.rounds)
        ahead = min(rates, key=self._last) if best is None else best
        if best is None and not promising:  # no information about either end
            return "low" if rates.index(ahead) < len(rates) / 2 else "high"
        return run_scoring.search_boundary_side([ahead], rates, ends_at_zero=False)

    def _last(self, rate: float) -> float:
        """The last metric, lower being better; infinite if a run diverged."""
        last = float(np.mean([self.goal.falling(table)[0][-1] for table in self.tables[rate]]))
        return last if math.isfinite(last) else math.inf

    def _runs_short_of_target(self, rate: float) -> list[pd.DataFrame]:
        """The metrics of the seeds that have not reached the target."""
        return [t for r, t in zip(self.rounds[rate], self.tables[rate], strict=True) if not math.isfinite(r)]

    def _can_still_win(self, rate: float, best: float | None) -> bool:
        """Return whether more rounds may make a learning rate the best."""
        late, horizon = self._runs_short_of_target(rate), self._horizons[rate]
        at_least = float(np.minimum(self.rounds[rate], horizon).mean())
        ahead = best is None or at_least < self.rounds[best].mean()
        is_over = any(
            has_diverged(table) or table["round"].iloc[-1] < horizon for table in late
        )  # by a stop rule
        return bool(late) and ahead and not is_over

    def _is_still_improving(self, rate: float) -> bool:
        return any(map(self.goal.improving, self._runs_short_of_target(rate)))

    def _run_learning_rates(self, rates: list[float], horizon: int) -> None:
        pairs = [(rate, seed) for rate in rates for seed in self.seeds]
        tables = self.run_all([self.make(rate, seed, horizon) for rate, seed in pairs])
        self.trials += len(pairs)
        for i, rate in enumerate(rates):
            self._horizons[rate] = horizon
            own = tables[i * len(self.seeds) : (i + 1) * len(self.seeds)]
            self.tables[rate], self.rounds[rate] = own, np.array([self.goal.rounds(t) for t in own])
        if self.on_stage:
            self.on_stage(self, rates, horizon)
