"""Stop rules, which end a run early based on its metrics and costs."""

from __future__ import annotations

import copy
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Literal, Protocol

from raysim._core.common.auto_values import auto, unmarked
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.interfaces import Loss
from raysim._core.plugin import ConfigError, Count, NonNegative, Plugin, Positive
from raysim._exchange.experiment_protocol import Experiment
from raysim._experiment.validation_examples import validation_column_for
from raysim._report.column_formatting import Mode, better, format_with_unit, is_cumulative_column, label
from raysim._report.cost_to_target import validate_target
from raysim._report.headline_metric import (
    has_client_validation_data,
    misleading_metric_warning,
    personalised_column_if_needed,
)
from raysim._report.run_scoring import with_rounding
from raysim.privacy import GaussianMechanism
from raysim.privacy.accounting import import_dp_accounting

BUDGETS = (
    "bits_up",
    "bits_down",
    "client_updates",
    "sim_seconds",
    "seconds",
    "epsilon",
    "examples_seen",
    "tokens_seen",
    "example_epsilon",
)
CRITERIA = ("target", "patience", *BUDGETS)
HOW = "mode: max or mode: min in that entry of stop"


@with_argument_hints
@dataclass(frozen=True, kw_only=True)
class Stop(Plugin):
    """Ends a run before its last round: at a target, when a metric stops improving, or before it exceeds a budget.

    Each entry sets one criterion. Budgets are checked after every round, targets and patience at every evaluation; a
    run that ends between two evaluations gets a final evaluation. A round that would exceed a budget is undone and does
    not count: the run ends with the round before it. The last round is the same with any number of actors and after an
    interruption, except for ``seconds``.

    Paper: none.

    Args:
        target: a metric and the value to reach, such as {accuracy: 0.95}. {epsilon: 2} is the budget epsilon=2.
        patience: evaluations in a row without a new best value of ``metric``. Only those that measure it count,
            which matters with ``Evaluation.every``.
        metric: column of the metrics that patience watches; None for ``loss``, or ``client_loss`` where clients use
            models of their own, on validation examples if there are any.
        min_change: minimum improvement that counts as a new best value.
        mode: "max" if larger values of the metric are better, "min" if smaller ones are; None for the metric's own
            direction.
        bits_up: budget of bits sent by clients, over all rounds.
        bits_down: budget of bits sent to clients.
        client_updates: budget of client updates (one client's local training in one round).
        sim_seconds: budget of simulated time, in seconds.
        seconds: budget of wall time spent in rounds, so the last round may differ from run to run. The run ends when
            another round as long as the last would exceed it.
        epsilon: privacy budget of a GaussianMechanism, as in the metric of that name.
        examples_seen: budget of training examples, of all clients together.
        tokens_seen: budget of tokens, of all clients together, for data whose targets are sequences of tokens.
        example_epsilon: privacy budget of ``Local.privacy``. The run ends for all clients, where ``DPSGD.epsilon``
            stops them one by one.
        validate: patience measures ``metric`` on validation examples in place of the test set. By default it does, and
            ``evaluation.validation`` holds some out for it.
    """

    example_fields = ({"patience": 20},)
    target: dict[str, float] | None = field(default=None, hash=False)
    patience: Count | None = None
    metric: str | None = None
    min_change: NonNegative = 0.0
    mode: Literal["min", "max"] | None = None
    bits_up: Positive | None = None
    bits_down: Positive | None = None
    client_updates: Positive | None = None
    sim_seconds: Positive | None = None
    seconds: Positive | None = None
    epsilon: Positive | None = None
    examples_seen: Positive | None = None
    tokens_seen: Positive | None = None
    example_epsilon: Positive | None = None
    validate: bool = auto(False)

    def check(self) -> None:
        """Require one criterion, and only fields that belong to it."""
        given = [name for name in CRITERIA if getattr(self, name) is not None]
        if len(given) != 1:
            raise ConfigError(
                f"An entry of stop has one of {', '.join(CRITERIA)}, got {' and '.join(given) or 'none'}. Write "
                "an entry for each: stop: [{target: {accuracy: 0.95}}, {patience: 20}]."
            )
        if self.patience is None and (self.metric, self.min_change) != (None, 0):
            raise ConfigError(f"metric and min_change belong to patience, not to {given[0]}. Leave them out.")
        if self.patience is None and self.validate:
            raise ConfigError(f"validate belongs to patience, not to {given[0]}. Leave it out.")
        if self.patience is None and self.target is None and self.mode:
            raise ConfigError(f"mode belongs to target and patience, not to {given[0]}. Leave it out.")
        if self.target is not None:  # fit() requires the direction, which the experiment's metrics may define
            validate_target("Stop.target", self.target, self.mode or "min")
        if self.budget and not self.budget[1] > 0:
            raise ConfigError(
                f"The target for epsilon is a budget and must be above 0, got {self.budget[1]}."
            )
        if self.column and (self.column in BUDGETS or is_cumulative_column(self.column)):
            instead = f"stop: [{{{self.column}: 1000}}]" if self.column in BUDGETS else "rounds"
            raise ConfigError(
                f"{self.column} is a cost, not a metric to reach or improve. Limit it with {instead}."
            )

    @property
    def column(self) -> str | None:
        """The metric that is watched; None for a budget."""
        if self.budget:
            return None
        return next(iter(self.target)) if self.target else self.metric or "loss"

    @property
    def budget(self) -> tuple[str, float] | None:
        """The cost column and its limit; None for a target or patience."""
        if self.target and "epsilon" in self.target:
            return "epsilon", self.target["epsilon"]
        return next(((name, limit) for name in BUDGETS if (limit := getattr(self, name)) is not None), None)

    def on(self, simulation: Experiment) -> Stop:
        """Return this rule with the column that patience watches in an experiment as its ``metric``."""
        if self.patience is None:
            return self
        headline = personalised_column_if_needed("loss", [simulation])
        column = self.metric or simulation.evaluation.on_validation(headline)
        if self.validate and has_client_validation_data(simulation):
            column = validation_column_for(column, simulation) or column
        return replace(self, metric=column)

    def better(self, simulation: Experiment) -> Mode:
        """Return whether large or small values of the watched metric are better.

        Raises:
            ConfigError: the direction is unknown.
        """
        assert self.column is not None, "a budget has no direction"
        metrics = simulation.evaluation.metrics
        declared: Iterator[Mode] = (m.better for m in metrics if f"_{m.column}_" in f"_{self.column}_")
        given = self.mode or simulation.evaluation.direction(self.column)
        return better(self.column, given or next(declared, None), HOW)

    def fit(self, simulation: Experiment) -> None:
        """Raise ConfigError if the experiment's fields show that it can never have this metric or budget."""
        if self.sim_seconds is not None and simulation.devices is None and simulation.rule.waits:
            raise ConfigError(
                "sim_seconds is simulated time, but this experiment does not simulate time. Give it devices, "
                "such as devices: {speed: LogNormal}, or use seconds or client_updates."
            )
        private = any(isinstance(transform, GaussianMechanism) for transform in simulation.uplink)
        if self.budget and self.budget[0] == "epsilon" and not private:
            raise ConfigError(
                "epsilon is the privacy that a GaussianMechanism spends, and Simulation.uplink has none. Add one, or "
                "leave this entry out."
            )
        privacy = simulation.local.privacy
        if self.example_epsilon is not None and (privacy is None or privacy.noise_multiplier == 0):
            raise ConfigError(
                "example_epsilon is the privacy that DPSGD spends with its noise, and this experiment has none. Set "
                "Local.privacy, or leave this entry out."
            )
        if self.column is None:
            return
        if self.validate and not has_client_validation_data(simulation):
            raise ConfigError(
                "validate needs held-out examples. Hold some out with evaluation: {validation: 0.1}."
            )
        if self.column in {
            f"val_{name}" for name in simulation.evaluation.measured
        } and not has_client_validation_data(simulation):
            raise ConfigError(
                f"{self.column} is measured on held-out examples, and there are none. Hold some out with "
                f"evaluation: {{validation: 0.1}}, or watch {self.column.removeprefix('val_')}."
            )
        self.better(simulation)

    def fit_loss(self, loss: Loss, by_function: bool = False) -> None:
        """Raise ConfigError if a run with this loss cannot measure the watched metric.

        This applies to accuracy if the loss does not define it and no evaluation function measures it, and to epsilon
        if dp-accounting is missing.
        """
        if self.budget and self.budget[0] == "epsilon" and import_dp_accounting() is None:
            raise ConfigError(
                "Simulation.stop limits epsilon, which needs the package dp-accounting. Install it: pip install "
                "dp-accounting"
            )
        accuracy = self.column is not None and "accuracy" in self.column
        if accuracy and not by_function and type(loss).hits is Loss.hits:
            raise ConfigError(
                f"Simulation.stop watches {self.column}, but models that are trained on {type(loss).__name__} have no "
                "accuracy. Watch loss."
            )


class WithStops(Experiment, Protocol):
    """An experiment and its stop rules."""

    @property
    def stop(self) -> tuple[Stop, ...]:
        """Conditions that end the run early."""
        ...


def stops_of(simulation: WithStops) -> tuple[Stop, ...]:
    """Return an experiment's stop rules, and one for each privacy budget in its uplink and its local training.

    Clients normally stop before they exceed the budget of local training. Its rule undoes a round in which they could
    not know beforehand that they would.
    """
    mechanisms = [t for t in simulation.uplink if isinstance(t, GaussianMechanism)]
    budgets = [Stop(epsilon=m.epsilon) for m in mechanisms if m.epsilon is not None]
    if (privacy := simulation.local.privacy) and privacy.epsilon is not None:
        budgets.append(Stop(example_epsilon=privacy.epsilon))
    return (*simulation.stop, *budgets)


def _stops_with_default_metrics(simulation: WithStops) -> list[Stop]:
    return [rule.on(simulation) for rule in stops_of(simulation)]


def stop_rule_warnings(simulation: WithStops) -> list[str]:
    """Return a warning for each stop rule that watches the global model although clients use personal models."""
    columns = [rule.column for rule in _stops_with_default_metrics(simulation) if rule.column]
    return [
        text
        for column in columns
        if (text := misleading_metric_warning("Simulation.stop", column, [simulation]))
    ]


def require_budget_counters(simulation: WithStops, totals: Mapping[str, Any]) -> None:
    """Raise ConfigError if a budget limits examples or tokens, and the run's totals lack them."""
    for name in ("examples_seen", "tokens_seen"):
        if name in totals or all(getattr(rule, name) is None for rule in simulation.stop):
            continue
        if "examples_seen" in totals:
            raise ConfigError(
                "Simulation.stop limits tokens_seen, but the targets of these data are not sequences of tokens. Limit "
                "examples_seen."
            )
        raise ConfigError(
            f"Simulation.stop limits {name}, but an earlier release of raysim began this run and did not count them. "
            "Limit rounds or client_updates, or begin the run again."
        )


class Ending:
    """Decides whether a run is over, using only its metrics and totals, in the order in which they arrive.

    ``reason`` says why the run is over; it is "" while the run goes on.

    Args:
        simulation: the experiment.
        rows: metrics so far, one mapping per evaluated round.
        last: the round that is known to be the last, and the reason.
    """

    def __init__(
        self,
        simulation: WithStops,
        rows: Iterable[Mapping[str, Any]] = (),
        last: tuple[int, str] | None = None,
    ) -> None:
        self.reason, self._every = "", simulation.evaluation.every or 1
        rules = _stops_with_default_metrics(simulation)
        self.last = last
        self._totals: dict[str, float] = {}  # amount spent of each budget
        self._cost: dict[str, float] = {}  # amount spent by the costliest round
        self.budgets = [r.budget for r in rules if r.budget]
        self._watched: list[tuple[Stop, str, Mode]] = [
            (r, r.column, r.better(simulation)) for r in rules if r.column
        ]
        # For each rule on a metric: the best value, its round, and evaluations since.
        self._best: dict[int, tuple[float, int, int]] = {}
        self._missing = {column for _, column, _ in self._watched}
        self._simulation = simulation
        for row in rows:
            self.see(row)

    def allows(self, totals: Mapping[str, Any]) -> bool:
        """Return whether a round stays within the budgets; if not, the run ends with the round before.

        Args:
            totals: the run's total costs, including this round.
        """
        for name, limit in self.budgets:
            if totals.get(name, 0) > with_rounding(name, limit):
                self.reason = _budget_exceeded_message(name, limit, totals["round"] - 1)
                self.last = totals["round"] - 1, self.reason
                return False
        return True

    @property
    def near(self) -> bool:
        """Return True if a round costing twice as much as the costliest so far would exceed a budget."""
        return any(self._totals.get(n, 0) + 2 * self._cost.get(n, 0) > limit for n, limit in self.budgets)

    def foresee(self, seconds: float, round: int) -> None:
        """End the run after this round if the next one would exceed the time limit.

        Unlike other costs, wall time cannot be undone.

        Args:
            seconds: time in rounds, the next one included.
            round: the last round so far.
        """
        limit = next((limit for name, limit in self.budgets if name == "seconds"), math.inf)
        if not self.reason and seconds > limit:
            self.reason = _budget_exceeded_message("seconds", limit, round)

    def see(self, numbers: Mapping[str, Any], evaluated: bool = True) -> None:
        """Record a row of metrics, and set ``reason`` if it ends the run.

        With ``evaluated=False`` the row has only the totals and reports after a round, and does not use up patience.
        """
        self._missing -= numbers.keys()
        if self.reason:
            return
        if self.last and numbers["round"] >= self.last[0]:
            self.reason = self.last[1]
            return
        for name, limit in self.budgets:
            spent = numbers.get(name, 0)
            self._cost[name] = max(self._cost.get(name, 0), spent - self._totals.get(name, 0))
            self._totals[name] = spent
            if spent >= limit:
                self.reason = (
                    f"{label(name)} reached {format_with_unit(name, limit)} after round {numbers['round']}"
                )
                return
        for i, (rule, column, mode) in enumerate(self._watched):
            value = numbers.get(column) if evaluated or rule.target else None
            if not self.reason and isinstance(value, (int, float)) and math.isfinite(value):
                self.reason = self._update_metric_stop_reason(
                    i, rule, value if mode == "min" else -value, numbers["round"], mode
                )
        last = numbers["round"] == self._simulation.rounds
        unused = numbers.get("bits_up", 0) == numbers.get("skipped_bits", 0)
        if last and (numbers.get("late") or numbers.get("skipped_bits")) and unused and not self.reason:
            self.reason = unheard(self._simulation)

    def ends_with(self, numbers: Mapping[str, Any]) -> bool:
        """Return whether the run would be over with these numbers, without recording them."""
        other = copy.copy(self)
        other._missing = set(self._missing)
        other._totals, other._cost, other._best = dict(self._totals), dict(self._cost), dict(self._best)
        other.see(numbers)
        return bool(other.reason)

    def is_budget_nearly_spent(self, totals: Mapping[str, Any]) -> bool:
        """Return whether two more rounds of the mean cost would exceed a budget, so that this one may be the last.

        Unlike ``near``, this depends on the totals alone, and so is the same after an interruption.
        """
        growth = 1 + 2 / max(1, totals["round"])
        return any(totals.get(name, 0) * growth > limit for name, limit in self.budgets if name != "seconds")

    def _update_metric_stop_reason(self, i: int, rule: Stop, signed: float, round: int, mode: Mode) -> str:
        """Update the best value for a patience rule, and return why a target or patience ends the run, or "".

        Args:
            i: index of the rule.
            rule: a target or patience.
            signed: the metric's value, with the sign that makes smaller values better.
            round: the round after which it was measured.
            mode: the metric's direction, "max" or "min".
        """
        if rule.target:
            [(metric, target)] = rule.target.items()
            reached = signed <= (target if mode == "min" else -target)
            return (
                f"{label(metric)} reached {format_with_unit(metric, target)} after round {round}"
                if reached
                else ""
            )
        best, at, since = self._best.get(i, (math.inf, 0, 0))
        improved = signed < best - rule.min_change
        best, at, since = (signed, round, 0) if improved else (best, at, since + 1)
        self._best[i] = best, at, since
        waited = f"{since} evaluation{'s' if since != 1 else ''}"
        over = since >= (rule.patience or math.inf)
        return f"{label(rule.metric or 'loss')} has not improved in {waited} since round {at}" if over else ""

    def require_measured(self, row: Mapping[str, Any]) -> None:
        """Check that the watched metrics are measured. Call it at an evaluation after clients have trained.

        Raises:
            ConfigError: the run does not measure them.
        """
        if "loss" not in row and self._simulation.evaluation.function is None:
            # The metrics of a wrongly guessed loss were left out, with a warning that rules on them never apply.
            guessed = {"loss", "accuracy", "perplexity"}
            self._missing = {name for name in self._missing if guessed.isdisjoint(name.split("_"))}
        if self._missing and row["round"] >= self._every and math.isfinite(row.get("loss", 0)):
            known = ", ".join(name for name in row if name not in ("round", *BUDGETS))
            raise ConfigError(
                f"Simulation.stop watches {' and '.join(sorted(map(repr, self._missing)))}, which this run does not "
                f"measure. Known: {known}."
            )


def unheard(simulation: Experiment) -> str:
    """Return why the model never changed if every round was skipped, and what to do about it."""
    cures = []
    if simulation.waiting:
        cures.append(f"wait longer than {simulation.waiting}")
    if simulation.devices and simulation.devices.loses:
        cures.append("let clients stay longer (Devices.availability, Devices.dropout)")
    return (
        "too few clients answered in time in every round, so the model never changed. Give them less to do, or "
        f"{', or '.join(cures)}"
    )


def _budget_exceeded_message(name: str, limit: float, round: int) -> str:
    return f"{label(name)} would exceed {format_with_unit(name, limit)} after round {round}"


def why_over(simulation: WithStops, rows: Sequence[Mapping[str, Any]]) -> str:
    """Return which stop rule ended a finished run, in words, or "".

    Args:
        simulation: the experiment.
        rows: all its metrics. They omit the round that would have exceeded a budget. If no other rule holds, the result
            is the budget that one more round, at up to twice the recent cost, would exceed most.
    """
    rows = list(rows)
    ending = Ending(simulation, rows)
    if ending.reason or not ending.budgets or not rows or rows[-1]["round"] >= simulation.rounds:
        return ending.reason
    before, last = rows[-2:] if len(rows) > 1 else ({"round": -1}, rows[-1])
    rounds = last["round"] - before["round"]
    share = {
        budget: (last.get(budget[0], 0) + 2 * (last.get(budget[0], 0) - before.get(budget[0], 0)) / rounds)
        / budget[1]
        for budget in ending.budgets
    }
    name, limit = max(share, key=lambda budget: share[budget])
    return (
        _budget_exceeded_message(name, limit, last["round"])
        if share[name, limit] > 1 or not last["round"]
        else ""
    )


def format_reason_once(why: str, round: int, told: set[str]) -> str:
    """Return a progress line's suffix: the reason the first time, then only the round. ``told`` records reasons."""
    text = f"round {round}" if why in told else why
    told.add(why)
    return f" ({text})" if why else ""


def written(rules: Sequence[Stop]) -> list[dict[str, Any]]:
    """Return stop rules as plain data, which ``Stop(**entry)`` reads back."""
    return [{f.name: unmarked(v) for f in fields(r) if (v := getattr(r, f.name)) != f.default} for r in rules]
