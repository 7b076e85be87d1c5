"""Learning rates that change with the round or step. A ``Schedule`` can take the place of any of them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

from pydantic import Field

from raysim._core.plugin import (
    ConfigError,
    Count,
    NonNegative,
    Positive,
    Rate,
    Schedule,
    at_round,
    is_per_step_schedule,
    shown,
)


@dataclass(frozen=True)
class Constant(Schedule):
    """The same learning rate in every round, as for a plain number.

    Paper: none; the baseline of every schedule.

    Args:
        lr: learning rate, above 0.
    """

    lr: Positive

    def value(self, round: int) -> float:
        """Return ``lr``."""
        return self.lr


@dataclass(frozen=True)
class Step(Schedule):
    """Multiplies the learning rate by a factor at regular intervals: lr factor^floor(round / every).

    Paper: none; common practice.

    Args:
        lr: learning rate of the first ``every`` rounds, above 0.
        every: rounds between two changes, at least 1.
        factor: factor of the learning rate at each change, above 0.
    """

    lr: Positive
    every: Count
    factor: Positive = 0.1

    def value(self, round: int) -> float:
        """Return the learning rate, which is constant for ``every`` rounds."""
        return self.lr * self.factor ** (round // self.every)


class _OfLength(Schedule):
    """A schedule whose length is given in rounds or in local steps."""

    rounds: int | None
    steps: int | None

    @property
    def by_step(self) -> bool:
        """True if the length is in steps."""
        return self.steps is not None

    @property
    def _length(self) -> int:
        return self.steps or self.rounds or 0

    def check(self) -> None:
        """Require exactly one length."""
        if (self.rounds is None) == (self.steps is None):
            got = "neither" if self.steps is None else f"rounds={self.rounds} and steps={self.steps}"
            raise ConfigError(
                f"{type(self).__name__} needs either rounds or steps, got {got}. Use one of them."
            )


def _require_decreasing_lr(schedule: Cosine | StableDecay) -> None:
    if schedule.final > schedule.lr:
        raise ConfigError(
            f"{type(schedule).__name__}.final must be at most lr, got final={schedule.final} and lr={schedule.lr}. "
            "Exchange the two, or use WarmUp for a learning rate that rises."
        )


@dataclass(frozen=True)
class Cosine(_OfLength):
    """Lowers the learning rate along half a cosine: final + (lr - final) (1 + cos(pi t / T)) / 2.

    t is the round and T is ``rounds``, or t is the local step, counted through all rounds, and T is ``steps``.

    For any schedule in steps, let K be ``Local.steps``, or with ``epochs`` the mean of all clients. Round r, counted
    from 0, covers the steps from rK to (r + 1)K, also for a client that has skipped rounds. A client that takes more or
    fewer than K steps divides this part evenly among them. A rule that reads the learning rate, as ``Scaffold`` does,
    gets its mean over the part. Under an asynchronous rule with M clients at once and b results for an update, each
    update moves the schedule on by K b / M steps.

    Paper: Loshchilov, Hutter, SGDR: Stochastic Gradient Descent with Warm Restarts, 2016,
    https://arxiv.org/abs/1608.03983 (one cycle of it, without restarts)

    Args:
        lr: first learning rate, above 0.
        rounds: round that reaches ``final``, at least 1. A run of this many rounds ends just before it.
        final: learning rate from then on, from 0 to lr.
        steps: local step that reaches ``final``, at least 1, instead of ``rounds``.
    """

    example_fields = ({"lr": 0.1, "rounds": 100}, {"lr": 0.1, "steps": 1000})

    lr: Positive
    rounds: Count | None = None
    final: NonNegative = 0.0
    steps: Count | None = None

    def check(self) -> None:
        """Require one length, and refuse a final learning rate above the first."""
        super().check()
        _require_decreasing_lr(self)

    def value(self, round: int) -> float:
        """Return the learning rate, which decreases until T and then stays constant."""
        share = min(round / self._length, 1.0)
        return self.final + (self.lr - self.final) * (1 + math.cos(math.pi * share)) / 2


@dataclass(frozen=True)
class StableDecay(_OfLength):
    """Keeps the learning rate, and lowers it linearly at the end: final + (lr - final) min(1, (1 - t / T) / decay).

    t and T are as for ``Cosine``. After a ``WarmUp`` this is the schedule "warm-up, stable, decay" of language models.
    With ``decay=1`` the learning rate falls from the start.

    Paper: none; common practice.

    Args:
        lr: learning rate until the decay begins, above 0.
        rounds: round that reaches ``final``, at least 1.
        final: learning rate from then on, from 0 to lr.
        steps: local step that reaches ``final``, at least 1, instead of ``rounds``.
        decay: share of the rounds or steps in which the learning rate falls, in (0, 1].
    """

    example_fields = ({"lr": 0.1, "steps": 8, "decay": 0.5}, {"lr": 0.1, "rounds": 3, "decay": 0.5})

    lr: Positive
    rounds: Count | None = None
    final: NonNegative = 0.0
    steps: Count | None = None
    decay: Annotated[float, Field(gt=0, le=1)] = 0.2

    def check(self) -> None:
        """Require one length, and refuse a final learning rate above the first."""
        super().check()
        _require_decreasing_lr(self)

    def value(self, round: int) -> float:
        """Return the learning rate, which is constant, falls until T, and is constant again."""
        left = max(0.0, 1 - round / self._length) / self.decay
        return self.lr if left >= 1 else self.final + (self.lr - self.final) * left


@dataclass(frozen=True)
class InverseSqrt(Schedule):
    """Lowers the learning rate with the square root of time: lr / sqrt(round + 1).

    Paper: none; the textbook rate for convex stochastic problems.

    Args:
        lr: learning rate of round 0, above 0.
    """

    lr: Positive

    def value(self, round: int) -> float:
        """Return lr / sqrt(round + 1)."""
        return self.lr / math.sqrt(round + 1)


@dataclass(frozen=True)
class WarmUp(_OfLength):
    """Raises the learning rate linearly to the first value of another schedule, then follows that schedule.

    In round or step t < T the learning rate is (t + 1) / (T + 1) times that first value, so it is never zero. T is
    ``rounds`` or ``steps``.

    Paper: Goyal et al., Accurate, Large Minibatch SGD: Training ImageNet in 1 Hour, 2017,
    https://arxiv.org/abs/1706.02677

    Args:
        rounds: number of rounds with a rising learning rate, at least 1.
        then: learning rate afterwards, above 0, or a schedule in the same unit, which starts when the warm-up ends.
        steps: number of local steps with a rising learning rate, at least 1, instead of ``rounds``.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"then": "log"}
    example_fields = ({"rounds": 5, "then": 0.1}, {"steps": 50, "then": 0.1})

    rounds: Count | None = None
    then: Rate | None = None
    steps: Count | None = None

    def check(self) -> None:
        """Require one length, and a learning rate afterwards that counts in the same unit."""
        super().check()
        if self.then is None:
            raise ConfigError(
                "WarmUp needs then: the learning rate or schedule that follows it, such as then=0.1."
            )
        changes = isinstance(self.then, Schedule) and not isinstance(self.then, Constant)
        if changes and is_per_step_schedule(self.then) != self.by_step:
            own, other = ("steps", "rounds") if self.by_step else ("rounds", "steps")
            raise ConfigError(
                f"WarmUp counts {own}, but WarmUp.then, {shown(self.then)}, counts {other}. Use the same for both."
            )

    def value(self, round: int) -> float:
        """Return the learning rate, which rises until T and then follows ``then``."""
        assert self.then is not None
        if round < self._length:
            return at_round(self.then, 0) * (round + 1) / (self._length + 1)
        return at_round(self.then, round - self._length)
