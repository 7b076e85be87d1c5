"""Claims of a paper, each with a number that can refute it."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import pandas as pd

from raysim.report.tables import has_diverged
from raysim.report.targets import cost_to_target
from raysim.study.summary import over_seeds

Runs = Mapping[str, pd.DataFrame]
"""Metrics by label of the experiment, for one seed."""

LEVEL = 0.95  # of intervals
DRAWS, OF_MEANS = 2000, 300  # bootstrap samples: of numbers, and of curves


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
    """

    text: str
    number: str
    value: Callable[[Runs], float]
    above: float = -math.inf
    below: float = math.inf
    of_means: bool = False
    published: float | None = None
    exact: bool = False

    def holds(self, value: float) -> bool:
        """Return whether the claim is true for a number, which may be infinite."""
        over = self.above == -math.inf or value > self.above
        return over and (self.below == math.inf or value < self.below) and not math.isnan(value)

    def tested(self, seeds: Sequence[Runs]) -> Finding:
        """Compute the number and its bootstrap interval over seeds.

        One seed says nothing about the spread, so its interval holds all numbers, unless the claim is ``exact``.

        Args:
            seeds: runs of each seed.

        Paper: Efron, Bootstrap Methods: Another Look at the Jackknife, 1979, https://doi.org/10.1214/aos/1176344552
        """
        each_S = None if self.of_means else np.array([self.value(runs) for runs in seeds], float)
        of = lambda at: self._of_means([seeds[i] for i in at]) if each_S is None else float(each_S[at].mean())
        if len(seeds) == 1 and not self.exact:
            return Finding(self, of(np.arange(1)), -math.inf, math.inf)
        generator = np.random.Generator(np.random.PCG64(0))
        drawn = generator.integers(len(seeds), size=(OF_MEANS if self.of_means else DRAWS, len(seeds)))
        ends = (1 - LEVEL) / 2, (1 + LEVEL) / 2
        values = [of(at) for at in drawn] if each_S is None else each_S[drawn].mean(1)
        # No interpolation, since numbers may be infinite.
        low, high = np.quantile(values, ends, method="inverted_cdf")
        return Finding(self, of(np.arange(len(seeds))), float(low), float(high))

    def _of_means(self, seeds: Sequence[Runs]) -> float:
        return self.value({label: over_seeds([runs[label] for runs in seeds], "mean") for label in seeds[0]})


@dataclass(frozen=True)
class Finding:
    """The measured number of a claim.

    Args:
        claim: the claim.
        value: mean over seeds.
        low: lower end of its interval.
        high: upper end.
    """

    claim: Claim
    value: float
    low: float
    high: float

    @property
    def answer(self) -> str:
        """Whether the whole interval supports the claim: "supported", "refuted" or "inconclusive"."""
        if self.claim.holds(self.low) and self.claim.holds(self.high):
            return "supported"
        refuted = self.high <= self.claim.above or self.low >= self.claim.below
        return "refuted" if refuted else "inconclusive"

    @property
    def verdict(self) -> str:
        """The answer in the words of release 0.2: "seen", "not seen" or "not decided"."""
        return {"supported": "seen", "refuted": "not seen", "inconclusive": "not decided"}[self.answer]

    @property
    def measured_text(self) -> str:
        """The number with its interval, as text."""
        digits = 3 if self.claim.published is None else 4
        value, low, high = (_as_text(number, digits) for number in (self.value, self.low, self.high))
        if (self.low, self.high) == (-math.inf, math.inf):
            return f"{value} (no interval)"
        return value if self.claim.published and low == high else f"{value} ({low} to {high})"

    @property
    def refuting_range(self) -> str:
        """Numbers that would have refuted the claim, as text."""
        sides = [(self.claim.above, "at most"), (self.claim.below, "at least")]
        return " or ".join(f"{word} {_as_text(bound)}" for bound, word in sides if math.isfinite(bound))


def _as_text(number: float, digits: int = 3) -> str:
    return "∞" if number == math.inf else f"{number:.{digits}g}"


def final(table: pd.DataFrame, metric: str = "loss") -> float:
    """Return the last value of a metric; infinite if the run diverged.

    Args:
        table: metrics of a run.
        metric: one of its columns.
    """
    return math.inf if has_diverged(table) else float(table[metric].iloc[-1])


def reached(table: pd.DataFrame, target: dict[str, float], cost: str = "round") -> float:
    """Return the cost at which a run first reached a target; infinite if it never did.

    Args:
        table: metrics of a run.
        target: a metric and its value, such as ``{"loss": 0.1}``.
        cost: column of the cost.
    """
    found = cost_to_target(table.to_dict("records"), target, cost)  # type: ignore[arg-type]
    return math.inf if math.isnan(found) else found


def best(runs: Runs, beginning: str, metric: str = "train_loss") -> str:
    """Return the label with the lowest final value among those of a method, which gives its best step size.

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
