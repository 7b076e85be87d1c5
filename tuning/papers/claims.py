"""Claims of a paper, each with a number that can refute it."""

from __future__ import annotations

import math
from collections import UserDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import NormalDist

import numpy as np
import pandas as pd

from raysim._jobs.study.curves_and_heat_maps import aggregate_over_seeds
from raysim._report.column_formatting import direction
from raysim._report.paired_statistics import confidence_half_width
from raysim._report.run_scoring import cost_to_target, table_to_metric_rows
from raysim._report.run_tables import final_total_or_mean, has_diverged

from .tuning_uncertainty import GAIN

Runs = Mapping[str, pd.DataFrame]
"""Metrics by label of the experiment, for one seed."""


class _WatchedRuns(UserDict[str, pd.DataFrame]):
    """Runs that note which of them a claim reads."""

    def __init__(self, runs: Runs) -> None:
        super().__init__(runs)
        self.read_labels: set[str] = set()

    def __getitem__(self, label: str) -> pd.DataFrame:
        self.read_labels.add(label)
        return self.data[label]


@dataclass(frozen=True)
class Claim:
    """A sentence that a number can refute.

    Args:
        text: the sentence.
        number: description of the number.
        value: computes the number from the runs of one seed.
        above: the claim holds if the number is above this,
        below: and below this.
        of_means: compute the number from curves averaged over seeds, if single runs are too noisy.
        published: the number that others published for this setting, if the claim is a row of their table.
        exact: the number does not depend on the seed, so that one seed decides the claim.
        is_ratio: the number is a positive quotient. Its mean and interval are those of its logarithms, since a mean
            of noisy quotients exceeds 1 for equal methods.
    """

    text: str
    number: str
    value: Callable[[Runs], float]
    above: float = -math.inf
    below: float = math.inf
    of_means: bool = False
    published: float | None = None
    exact: bool = False
    is_ratio: bool = False

    def holds(self, value: float) -> bool:
        """Return whether the claim is true for a number, which may be infinite."""
        over = self.above == -math.inf or value > self.above
        return over and (self.below == math.inf or value < self.below) and not math.isnan(value)

    def tested(self, seeds: Sequence[Runs]) -> Finding:
        """Compute the number's mean over seeds, and Student's 95 % interval.

        One seed says nothing about the spread, so its interval holds all numbers, unless the claim is ``exact``. If a
        seed's number is infinite, the interval reaches from the lowest seed to the highest. For curves that are
        averaged first, the spread is that of the jackknife, which leaves out one seed at a time.

        The verdict on tuned runs needs a wider interval, in which each end gives the methods on one side their
        headroom. If tuned settings fail on a new seed, that speaks against them and not against the method, so it holds
        all numbers.

        Args:
            seeds: runs of each seed.
        """
        count = len(seeds)
        if self.of_means and count > 1:
            numbers = [self._value_of_seed_means([*seeds[:i], *seeds[i + 1 :]]) for i in range(count)]
        else:
            numbers = [self.value(runs) for runs in seeds]
        each_S = self._to_comparison_scale(numbers)
        mean = self._mean(seeds)
        if count == 1:
            ends = (mean, mean) if self.exact else (-math.inf, math.inf)
        elif np.isfinite(each_S).all():
            half = confidence_half_width(each_S) * (count - 1 if self.of_means else 1)
            ends = mean - half, mean + half
        else:
            ends = each_S.min(), each_S.max()
        back = np.exp if self.is_ratio else float
        low, high = ends if count == 1 and not self.exact else map(back, ends)
        found = Finding(self, float(back(mean)), float(low), float(high))
        if count == 1:
            return found
        if not np.isfinite(each_S).all():
            everything = float(back(-math.inf)), math.inf
            return replace(found, with_tuning=everything) if self._reads_unstable_run(seeds[0]) else found
        moves = self._moves_by_tuning(seeds)
        widened = []
        for side in (-1, 1):
            own = [(abs(move), doubt) for move, doubt in moves if side * move > 0]
            expected = sum(move * (1 - doubt) for move, doubt in own if doubt < 1)
            spreads = (NormalDist().inv_cdf(0.975) * move * doubt for move, doubt in own if doubt)
            widened.append(float(back(mean + side * (expected + math.hypot(ends[1] - mean, *spreads)))))
        return replace(found, with_tuning=(widened[0], widened[1])) if moves else found

    def _reads_unstable_run(self, runs: Runs) -> bool:
        watched = _WatchedRuns(runs)
        self.value(watched)
        gains = (runs[label].attrs.get(GAIN) for label in watched.read_labels)
        return any(gain and gain.is_unstable for gain in gains)

    def _mean(self, seeds: Sequence[Runs]) -> float:
        numbers = (
            [self._value_of_seed_means(seeds)] if self.of_means else [self.value(runs) for runs in seeds]
        )
        with np.errstate(invalid="ignore"):  # infinities of both signs
            return float(self._to_comparison_scale(numbers).mean())

    def _moves_by_tuning(self, seeds: Sequence[Runs]) -> list[tuple[float, float]]:
        """Return how each tuned variant's ``TuningPerturbation`` moves the mean, each with its ``doubt``."""
        mean = self._mean(seeds)
        moves = []
        for label, table in seeds[0].items():
            if gain := table.attrs.get(GAIN):
                moved = self._mean([{**runs, label: gain.apply(runs[label])} for runs in seeds])
                if not math.isclose(moved, mean, rel_tol=1e-5, abs_tol=1e-12):
                    moves.append((moved - mean, gain.doubt))
        return moves

    def _to_comparison_scale(self, numbers: Sequence[float]) -> np.ndarray:
        with np.errstate(divide="ignore"):
            return np.log(numbers) if self.is_ratio else np.array(numbers, float)

    def _value_of_seed_means(self, seeds: Sequence[Runs]) -> float:
        return self.value(
            {label: aggregate_over_seeds([runs[label] for runs in seeds], "mean") for label in seeds[0]}
        )


@dataclass(frozen=True)
class Finding:
    """The measured number of a claim.

    Args:
        claim: the claim.
        value: mean over seeds.
        low: lower end of its interval.
        high: upper end.
        with_tuning: the interval that also covers what tuning could still gain; None if that would not change the
            number.
    """

    claim: Claim
    value: float
    low: float
    high: float
    with_tuning: tuple[float, float] | None = None

    @property
    def answer(self) -> str:
        """Whether the whole interval supports the claim: "supported", "refuted" or "inconclusive"."""
        low, high = self.with_tuning or (self.low, self.high)
        if self.claim.holds(low) and self.claim.holds(high):
            return "supported"
        refuted = high <= self.claim.above or low >= self.claim.below
        return "refuted" if refuted else "inconclusive"

    @property
    def measured_text(self) -> str:
        """The number with its interval, as text."""
        digits = 3 if self.claim.published is None else 4
        value, low, high = (_format_number(number, digits) for number in (self.value, self.low, self.high))
        if math.isnan(self.value):
            return value
        if (self.low, self.high) == (-math.inf, math.inf):
            return f"{value} (no interval)"
        return value if self.claim.published and low == high else f"{value} ({low} to {high})"

    @property
    def tuning_text(self) -> str:
        """``with_tuning`` as text; an end that is a million times beyond the seeds' has no limit."""
        if self.with_tuning is None:
            return "the same"
        low, high = self.with_tuning
        if self.claim.is_ratio:
            low = low if low > self.low / 1e6 else 0
            high = high if high < self.high * 1e6 else math.inf
        return f"{_format_number(low)} to {_format_number(high)}"

    @property
    def refuting_range(self) -> str:
        """Numbers that would have refuted the claim, as text."""
        sides = [(self.claim.above, "at most"), (self.claim.below, "at least")]
        return " or ".join(f"{word} {_format_number(bound)}" for bound, word in sides if math.isfinite(bound))


def _format_number(number: float, digits: int = 3) -> str:
    if math.isnan(number):
        return "no value"
    return f"{number:.{digits}g}".replace("inf", "∞")


def final(table: pd.DataFrame, metric: str = "loss", last: int = 1) -> float:
    """Return the last value of a metric. If the run diverged it is infinite, and negative if higher is better.

    Args:
        table: metrics of a run.
        metric: one of its columns.
        last: the number of evaluations whose mean counts.
    """
    if has_diverged(table):
        return -math.inf if direction(metric) == "max" else math.inf
    return final_total_or_mean(table, metric, None, last)


def reached(table: pd.DataFrame, target: dict[str, float], cost: str = "round") -> float:
    """Return the cost at which a run first reached a target; infinite if it never did.

    Args:
        table: metrics of a run.
        target: a metric and its value, such as ``{"loss": 0.1}``.
        cost: column of the cost.
    """
    found = cost_to_target(table_to_metric_rows(table, [*target, cost]), target, cost)
    return math.inf if math.isnan(found) else found


def best(runs: Runs, beginning: str, metric: str = "train_loss") -> str:
    """Return the label with the lowest final value among those of a method, which gives its best learning rate.

    Args:
        runs: metrics by label.
        beginning: common beginning of the method's labels, such as "SGD, ".
        metric: metric to choose by, of the training set, since test metrics are compared.
    """
    return min(
        filter(lambda label: label.startswith(beginning), runs), key=lambda label: final(runs[label], metric)
    )


def slope(x: Sequence[float], y: Sequence[float]) -> float:
    """Return the exponent p of y ∝ x^p by least squares on logarithms.

    Args:
        x: positive numbers.
        y: positive numbers.
    """
    return float(np.polyfit(np.log(x), np.log(y), 1)[0])
