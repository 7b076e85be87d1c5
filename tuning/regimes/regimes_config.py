"""The block ``regimes`` of an experiment's YAML, and checks of its experiment."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal

import numpy as np
from pydantic import Field

from raysim._clients.optimizer_formulas import as_sgd_formula, is_stateful_optimizer
from raysim._core.common.auto_values import Auto
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import ConfigError, Count, Plugin, Positive, shown
from raysim._core.warning_categories import UnusedFieldWarning
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.comparable_metrics import with_evaluation_period
from raysim._report.column_formatting import (
    Mode,
    better,
    format_data_size,
    format_with_unit,
    is_cumulative_column,
    label,
)
from raysim._report.run_scoring import is_of_clients
from raysim.optimizers.mass import MaSS
from raysim.optimizers.sgd import SGD
from raysim.rules import Averaging

from ..ray_tune.inspect_user_tune_objects import convert_tune_objects
from ..search.default_ranges import is_rate_replaced
from ..search.spaces import Listed
from ..search.typed_spaces import reject_ineffective_fields
from ..sweeps.sweep_config import SAMPLES, normalise_search_spaces
from .learning_rate_search import HOW, Grid
from .scaling_axis import (
    PATHS,
    axis_short_name,
    experiment_at_axis_value,
    require_numeric_axis,
    with_client_count as with_clients,
)

PER_FURTHER_FIELD = 14  # fewer trials than in a study, since the search starts from the value before
COSTS = {
    "iterations": "iterations",
    "rounds": "rounds",
    "bits_up": "bits",
    "examples_seen": "examples",
    "sim_seconds": "simulated seconds",
}


@dataclass(frozen=True)
class RegimesConfig(Plugin):
    """The block ``regimes`` of a file, which names an axis, its values, what to tune, and how to measure.

    Args:
        along: the axis: the path of any field that holds a number, such as "cohort", "rounds" or "model.hidden.0"; or
            "batch_size", "clients" or "local_steps". Along clients, the data are split again for each value; along
            rounds, schedules are stretched with the run. "local.train.NAME" is a parameter of your training function.
        values: values of the axis in increasing order. Batches are examples of one client, at most all that it has.
        target: value of the metric to reach, whose cost is the measure. None with a ``budget``, and along rounds.
            The cost is interpolated within the round that reaches it.
        metric: "loss" or "accuracy" on the test set, or a probe's metric. Settings are chosen on a tenth of each
            client's examples instead. If ``evaluation.validation`` holds examples out, all is measured on those.
            Generated least-squares problems hold nothing out, since their test set is the objective.
        mode: "max" if the metric rises to the target, "min" if it falls; None for built-in metrics.
        cost: unit of the cost: "iterations" (local steps of a client), "rounds", "bits_up", "examples_seen", or
            "sim_seconds" (simulated time, for experiments with devices). None is "iterations" along batch sizes and
            clients if the experiment has ``local.steps``, else "rounds".
        steps: a grid of learning rates to try in place of ``over``, along an axis with a short name. They are the
            server's if clients take one step of SGD and the server has an optimiser other than SGD. The grid lies
            around the experiment's rate, later around the best rates so far, and is extended if one of its ends wins.
        seeds: runs of each trial, with seeds that count up from the experiment's. A test of laws takes as many more.
            The table comes from new runs of the chosen settings, on other seeds and with all examples. If these
            settings diverge there, the next best take their place.
        max_rounds: maximum rounds of a run. Slow trials are cut short; if none reaches the target, the most promising
            run again for up to so many rounds. If all still miss it, the nearest one is tried on the test set.
        examples_per_round: with one client, the number of examples that a round's local steps use (at least one step),
            so that rounds are comparable across batch sizes; None leaves the steps unchanged. If the target
            falls within the first three rounds, the search over ``steps`` takes shorter ones.
        momentum: coefficients of MaSS: "theory" for the best ones on least squares at each batch size, "fixed" for the
            experiment's own; None is "theory" if the experiment is least squares.
        sizes: number of critical sizes to fit; None is two for MaSS along batch sizes, else one.
        noise: measure the gradient noise scale along the best run of the smallest value; only along batch sizes,
            clients and the cohort.
        level: confidence level of the intervals.
        variants: experiments to compare, as changes to this one.
        over: the hyper-parameters to tune at each value: paths, or spaces by path as in a sweep. By default those of a
            tuned study; but only the learning rate, by the grid ``steps``, along a short name to a target, without
            ``trials``, ``predict`` and ``at_once``. A learning rate that is a schedule is scaled as a whole.
        trials: configurations to try at each value, and at the first three more for each hyper-parameter. By default 16
            for one, and 14 more for each further one.
        budget: a cost and its limit, such as ``{rounds: 100}`` or ``{tokens_seen: 1e7}``. The measure is then the
            metric at that budget.
        predict: values of the axis, for which the best settings are predicted and written as experiments.
        law: the form of the laws of the settings. "auto" is "saturating" along batch sizes, clients and the cohort, and
            else "power", unless the other form fits far better.
        tolerance: the share of the cost, loss or error that the settings of a law may lose against tuned ones; trials
            that lose less enter the law. None takes it from the noise of the seeds: two standard errors of a
            difference between trials, and in the test at least 10 % of a cost or 2 % of a loss.
        concurrent: the most runs, or vectorised groups of them, that train at once; by default as many as fit.
        at_once: trials that the search at a value proposes at once; 3 by default. More are for a large machine: each
            run then has its own process, and a single hyper-parameter is tuned at two values side by side. Unlike
            ``concurrent``, it changes the trials. Such runs are not vectorised, so it does not pay on few cores or on
            one GPU.
    """

    values: tuple[Count | Positive, ...]
    target: Annotated[float, Field(allow_inf_nan=False)] | None = None
    along: str = "batch_size"
    metric: str = "loss"
    mode: Mode | None = None
    cost: Literal["iterations", "rounds", "bits_up", "examples_seen", "sim_seconds"] | None = None
    steps: Grid = field(default_factory=Grid)
    seeds: Count = 3
    max_rounds: Count = 1000
    examples_per_round: Count | None = None
    momentum: Literal["theory", "fixed"] | None = None
    sizes: Literal[1, 2] | None = None
    noise: bool = True
    level: Annotated[float, Field(gt=0, lt=1)] = 0.95
    variants: dict[str, Any] = field(default_factory=dict)
    over: dict[str, Any] = field(default_factory=dict)
    trials: Count | None = None
    budget: dict[str, float] | None = None
    predict: tuple[Count | Positive, ...] = ()
    law: Literal["auto", "saturating", "power"] = "auto"
    tolerance: Positive | None = None
    concurrent: Count | None = None
    at_once: Count | None = None

    def check(self) -> None:
        """Refuse values that do not increase, metrics that cannot be targets, and fields that do not go together."""
        self._check_target_or_budget()
        if self.steps != Grid() and (
            self.over or self.trials or self.at_once or self.axis not in PATHS or self.target is None
        ):
            raise ConfigError(
                f"steps is a grid for the learning rate alone, along {', '.join(PATHS)} and to a target. Leave it out: "
                "the search then finds its own ranges."
            )
        if len(self.values) < 2 or any(a >= b for a, b in zip(self.values, self.values[1:], strict=False)):
            raise ConfigError(f"values must increase, and be at least two, got {list(self.values)}.")
        for name, changes in self.variants.items():
            if not isinstance(changes, dict):
                raise ConfigError(f"Variant {name!r} must be a mapping of changes, got {shown(changes)}.")
        if self.examples_per_round and self.axis != "batch_size":
            raise ConfigError("examples_per_round belongs to along: batch_size. Leave it out.")

    def _check_target_or_budget(self) -> None:
        ways = [self.target is not None, self.budget is not None, self.axis == "rounds"]
        if sum(ways) != 1:
            raise ConfigError(
                "The block needs target, such as 0.1 for the cost of reaching that loss, or budget, such as {rounds: "
                "100} for the loss by then. Set one of them. With along: rounds, set neither."
            )
        if self.target is None and self.cost:
            raise ConfigError("cost is that of a target, and there is none. Leave it out.")
        if is_cumulative_column(self.metric) or self.metric == "train_loss":
            raise ConfigError(
                f"{self.metric} cannot be a target: it is counted, or measured on single batches. Use loss or accuracy "
                "of the test set, or the metric of a probe."
            )
        better(self.metric, self.mode, HOW)
        if self.metric == "accuracy" and self.target is not None and not 0 < self.target <= 1:
            raise ConfigError(
                f"target is an accuracy of {self.target:g}, which must be above 0 and at most 1: write 0.9 for 90 %."
            )

    @property
    def axis(self) -> str:
        """The axis by its short name if it has one, else by its path."""
        return axis_short_name(self.along)

    @property
    def path(self) -> str:
        """The path of the axis."""
        return PATHS.get(self.axis, self.along)

    @property
    def cost_column(self) -> str:
        """The unit of the cost, as a column."""
        return self.cost or ("iterations" if self.axis in ("batch_size", "clients") else "rounds")

    @property
    def unit(self) -> str:
        """The unit of the cost, in words."""
        return COSTS[self.cost_column]

    @property
    def trial_count(self) -> int:
        """The configurations to try at each value, for one field."""
        return self.trials_for(1)

    def trials_for(self, fields: int) -> int:
        """Return the configurations to try at each value, for so many fields."""
        return self.trials or SAMPLES + PER_FURTHER_FIELD * (fields - 1)

    @property
    def loss_allowed(self) -> float:
        """The share by which settings may be worse than the best, if the seeds have no noise."""
        return self.tolerance or (0.02 if self.target is None else 0.1)

    def number(self, measured: float) -> str:
        """Format a cost, or the metric at a budget, without naming it."""
        if self.target is None:
            return format_with_unit(self.metric, measured)
        if self.cost_column == "bits_up":
            return format_data_size(measured)
        return f"{measured:.3g}" if measured < 100 else f"{measured:,.0f}"

    def describe(self, measured: float) -> str:
        """Format a cost or the metric with its name: "1,200 iterations", "test loss 0.31"."""
        if self.target is None:
            return f"{label(self.metric)} {self.number(measured)}"
        return f"{self.number(measured)} {'of uplink' if self.cost_column == 'bits_up' else self.unit}"

    def local_steps_for_batch(self, batch: float, steps: int | None) -> int | None:
        """Return the local steps of a round at a batch size; ``steps`` is the default."""
        examples = self.examples_per_round
        return steps if examples is None else max(1, round(examples / batch))


def read(tree: dict[str, Any]) -> RegimesConfig:
    """Build the block from its fields.

    Raises:
        ConfigError: the message names the field, the value given and the values allowed.
    """
    tree = dict(tree)
    changes, steps = tree.get("variants"), tree.get("steps")
    if isinstance(changes, dict):
        tree["variants"] = {str(name): {} if c is None else c for name, c in changes.items()}
    if "steps" in tree and not isinstance(steps, (dict, Grid)):
        raise ConfigError(
            f"regimes.steps sets the learning rates to try: {{log_grid: [0.25, 4, 7]}} means 7 from 0.25 to 4 times "
            f"the experiment's. Got {shown(steps)}."
        )
    tree |= convert_tune_objects({"over": normalise_search_spaces(tree.get("over") or {})})
    if isinstance(tree.get("predict"), (int, float)):
        tree["predict"] = [tree["predict"]]
    built = config.build(RegimesConfig, tree, "regimes", named=False)
    assert isinstance(built, RegimesConfig)
    return built


def ignores_local_lr(block: RegimesConfig, simulation: Simulation) -> bool:
    """Return whether clients take one step of SGD, which only scales a gradient, for a server such as Adam."""
    local, server = simulation.local, getattr(simulation.rule, "server", None)
    is_sgd = isinstance(local.optimizer, SGD) or (
        local.is_own and as_sgd_formula(local.optimizer) is not None
    )
    gradient = local.steps == 1 and block.axis != "local_steps" and is_sgd
    return gradient and isinstance(server, Optimizer) and not isinstance(server, SGD)


def server_optimizer(block: RegimesConfig, simulation: Simulation) -> Optimizer | None:
    """Return the server's optimiser if its learning rate is the one to search for, which a schedule cannot be."""
    server: Any = getattr(simulation.rule, "server", None)
    return server if ignores_local_lr(block, simulation) and isinstance(server.lr, (int, float)) else None


def is_learning_rate_grid_search(block: RegimesConfig, simulations: Iterable[Simulation]) -> bool:
    """Return whether the learning rate alone is searched for, on the grid ``steps``.

    That is the search of releases up to 0.5. Blocks that they could run keep it, and so their results and stored runs.
    """
    if block.steps != Grid():
        return True
    has_newer_field = block.over or block.trials or block.predict or block.at_once
    is_newer = has_newer_field or block.target is None or block.along not in PATHS
    has_cost = block.cost in (None, "iterations", "rounds", "sim_seconds")
    return not is_newer and has_cost and not any(_why_grid_is_unusable(block, each) for each in simulations)


def _why_grid_is_unusable(block: RegimesConfig, simulation: Simulation) -> str:
    local, server = simulation.local, server_optimizer(block, simulation)
    if local.train or (local.is_own and "lr" not in vars(local.optimizer)):
        return "only your own code knows the learning rate"
    if not isinstance((server or local.optimizer).lr, (int, float)):
        return "the learning rate is a schedule"
    if server is None and ignores_local_lr(block, simulation):
        return "the server's learning rate is a schedule"
    if server is None and is_rate_replaced(simulation):
        return "another learning rate replaces the optimiser's"
    return "the experiment has no local.steps" if local.steps is None else ""


def _check_learning_rate_grid(block: RegimesConfig, simulation: Simulation) -> None:
    if why := _why_grid_is_unusable(block, simulation):
        raise ConfigError(
            f"regimes.steps cannot be used, since {why}. Leave it out: the search then finds its own ranges."
        )


def _can_lose_optimizer_state(local: Local) -> bool:
    """Return whether the optimiser, or its scheduler, may start afresh in every round."""
    return not local.keep_state and (is_stateful_optimizer(local.optimizer) or local.scheduler is not None)


def _has_single_client(block: RegimesConfig, simulation: Simulation) -> bool:
    return block.axis == "batch_size" and getattr(simulation.partition, "clients", None) == 1


def with_one_optimizer_setting(block: RegimesConfig, simulation: Simulation) -> Simulation:
    """Return an experiment in which a single client keeps its optimiser's state only if several clients do."""
    clients = getattr(simulation.partition, "clients", None)
    is_open = block.axis == "clients" and isinstance(simulation.local.keep_state, Auto)
    if not is_open or not isinstance(clients, int) or 1 not in (clients, *block.values):
        return simulation
    several = simulation.replaced({"partition.clients": max(block.values)})
    return simulation if several.local.keep_state else simulation.replaced({"local.keep_state": False})


def may_shorten_rounds(block: RegimesConfig, simulation: Simulation) -> bool:
    """Return whether rounds only separate evaluations, so that the search may give them fewer steps."""
    if (
        not _has_single_client(block, simulation)
        or block.cost_column != "iterations"
        or _can_lose_optimizer_state(simulation.local)
    ):
        return False
    counts_rounds = simulation.uplink or simulation.downlink or not all(r.target for r in simulation.stop)
    return simulation.rule == Averaging() and not counts_rounds


def with_every_evaluation(block: RegimesConfig, simulation: Simulation) -> Simulation:
    """Return an experiment that measures the metric in every round, with a warning if it did not.

    Between rarer evaluations the round of the target could only be guessed, and differently at each value.
    """
    if block.target is None:
        return simulation
    rare = {"evaluate_every": simulation.evaluate_every}
    if is_of_clients(block.metric):
        rare["evaluation.every"] = simulation.evaluation.every or 1
    changes = {path: 1 for path, rounds in rare.items() if rounds > 1}
    if not changes:
        return simulation
    warnings.warn(
        f"Regimes are measured in every round, so {' and '.join(changes)} has no effect. A smaller test set saves "
        "time.",
        UnusedFieldWarning,
        stacklevel=3,
    )
    return with_evaluation_period(
        simulation, 1, 1 if "evaluation.every" in changes else simulation.evaluation.every or 1
    )


def require(block: RegimesConfig, simulation: Simulation, on_grid: bool = True) -> None:
    """Refuse an experiment that does not fit the block, or the search on a grid."""
    local, clients = simulation.local, getattr(simulation.partition, "clients", None)
    require_numeric_axis(simulation, block.axis)
    if on_grid:
        _check_learning_rate_grid(block, simulation)
    if local.steps is None and block.cost == "iterations" and block.axis != "local_steps":
        raise ConfigError("Iterations are counted in local steps: write local.steps, or cost: rounds.")
    if local.accumulate > 1 and block.axis == "batch_size":
        raise ConfigError(
            f"The values along batch_size are the examples of a step, but local.accumulate makes a step of "
            f"{local.accumulate} batches. Leave it out."
        )
    devices = simulation.devices
    if block.cost == "sim_seconds" and devices is None:
        raise ConfigError(
            "cost: sim_seconds needs clients with devices. Add some, such as devices: {step_seconds: 0.01, speed: "
            "LogNormal}."
        )
    per_step = devices is not None and devices.example_seconds is None and devices.flops is None
    if block.cost == "sim_seconds" and block.axis == "batch_size" and per_step:
        raise ConfigError(
            "cost: sim_seconds along batch_size needs devices.example_seconds, such as 0.001: with step_seconds, a "
            "step takes the same time for every batch size, so the largest would always look best."
        )
    if block.axis == "clients" and not isinstance(clients, int):
        raise ConfigError(
            f"The partition {type(simulation.partition).__name__} has no number of clients. Use one that has, such as "
            "IID(clients=1), or use along: batch_size."
        )
    if block.examples_per_round and clients != 1:
        raise ConfigError(
            f"examples_per_round changes the local steps with the batch size, which with {clients} clients is another "
            "method. Use IID(clients=1), or write local.steps alone."
        )
    if isinstance(local.optimizer, MaSS) and block.axis in ("batch_size", "clients") and not local.keep_state:
        raise ConfigError(
            "MaSS loses its state after every round, and with few local steps equals SGD. Write local.keep_state: true."
        )
    _check_axis_values(block, simulation)


def _check_axis_values(block: RegimesConfig, simulation: Simulation) -> None:
    reject_ineffective_fields([simulation], {block.path: Listed(block.values)}, "regimes.along: ")
    for value in (*block.values, *block.predict):
        if block.axis in PATHS and not isinstance(value, int):
            raise ConfigError(f"The values along {block.along} must be whole numbers, got {value:g}.")
        experiment_at_axis_value(simulation, block.axis, value)  # refuses a larger cohort, for example


def checked_client_sizes(block: RegimesConfig, simulation: Simulation) -> np.ndarray:
    """Return the examples of each client; refuse batches that are larger than the smallest client's data."""
    batch = simulation.local.examples_per_step
    if block.axis == "batch_size":
        batch = block.values[-1]
    if block.axis == "clients":
        simulation = with_clients(simulation, int(block.values[-1]))
    sizes_N = simulation.load()[1].sizes_N
    is_counted = block.axis in ("batch_size", "clients") and simulation.local.steps is not None
    if is_counted and batch is not None and batch > sizes_N.min():
        raise ConfigError(
            f"A batch of {batch} examples is more than the smallest of {len(sizes_N)} clients has, {sizes_N.min()}. "
            f"Use smaller values of {block.along}, more data, or a more even partition."
        )
    return sizes_N
