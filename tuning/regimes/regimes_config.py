"""The block ``regimes`` of an experiment's YAML, and checks of its experiment."""

from __future__ import annotations

import dataclasses
import warnings
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Literal

import numpy as np
from pydantic import Field

from raysim import spec
from raysim.core.interfaces import Partition
from raysim.core.local import Local
from raysim.core.optimizer import Optimizer
from raysim.core.plugin import ConfigError, Count, Plugin, shown
from raysim.data.partitions.shifted import Shifted
from raysim.engine.formulas import as_sgd, keeps_state
from raysim.optimizers.mass import MaSS
from raysim.optimizers.sgd import SGD
from raysim.report.units import Mode, better, is_total
from raysim.rules import Averaging
from raysim.simulation import Simulation

from ..results.ranking import is_of_clients
from .stepsize import HOW, Grid

COSTS = {"iterations": "iterations", "rounds": "rounds", "sim_seconds": "simulated seconds"}


@dataclass(frozen=True)
class RegimesConfig(Plugin):
    """The block ``regimes`` of a file, which names an axis, its values, and a target to reach with each.

    Args:
        along: the axis: "batch_size", "clients" or "local_steps".
        values: values of the axis in increasing order. Batches are examples of one client, at most all that it has.
        target: value of the metric to reach.
        metric: "loss" or "accuracy" on the test set, or a probe's metric. If ``evaluation.validation`` holds examples
            out, it is measured on those.
        mode: "max" if the metric rises to the target, "min" if it falls; None for built-in metrics.
        cost: unit of the cost: "iterations" (local steps of a client), "rounds", or "sim_seconds" (simulated time, for
            experiments with devices); None is "rounds" along local steps, else "iterations".
        steps: step sizes to try, for the local optimiser. They are the server's if clients take one step of SGD and the
            server has an optimiser other than SGD, as in data-parallel training with AdamW.
        seeds: runs of each step size, with seeds that count up from the experiment's.
        max_rounds: maximum rounds of a run.
        examples_per_round: with one client, the number of examples that a round's local steps use (at least one step),
            so that rounds are comparable across batch sizes; None leaves the steps unchanged. If the target
            falls within the first three rounds, the search takes shorter ones.
        momentum: coefficients of MaSS: "theory" for the best ones on least squares at each batch size, "fixed" for the
            experiment's own; None is "theory" if the experiment is least squares.
        sizes: number of critical sizes to fit; None is two for MaSS along batch sizes, else one.
        noise: measure the gradient noise scale along the best run of the smallest value; not along local steps.
        level: confidence level of the intervals.
        variants: experiments to compare, as changes to this one.
    """

    values: tuple[Count, ...]
    target: Annotated[float, Field(allow_inf_nan=False)]
    along: Literal["batch_size", "clients", "local_steps"] = "batch_size"
    metric: str = "loss"
    mode: Mode | None = None
    cost: Literal["iterations", "rounds", "sim_seconds"] | None = None
    steps: Grid = field(default_factory=Grid)
    seeds: Count = 3
    max_rounds: Count = 1000
    examples_per_round: Count | None = None
    momentum: Literal["theory", "fixed"] | None = None
    sizes: Literal[1, 2] | None = None
    noise: bool = True
    level: Annotated[float, Field(gt=0, lt=1)] = 0.95
    variants: dict[str, Any] = field(default_factory=dict)

    def check(self) -> None:
        """Refuse values that do not increase, and metrics that cannot be targets."""
        if len(self.values) < 2 or any(a >= b for a, b in zip(self.values, self.values[1:], strict=False)):
            raise ConfigError(f"values must increase, and be at least two, got {list(self.values)}.")
        if is_total(self.metric) or self.metric == "train_loss":
            raise ConfigError(
                f"{self.metric} cannot be a target: it is counted, or measured on single batches. Use loss or accuracy "
                "of the test set, or the metric of a probe."
            )
        better(self.metric, self.mode, HOW)
        if self.metric == "accuracy" and not 0 < self.target <= 1:
            raise ConfigError(
                f"target is an accuracy of {self.target:g}, which must be above 0 and at most 1: write 0.9 for 90 %."
            )
        if self.examples_per_round and self.along != "batch_size":
            raise ConfigError("examples_per_round belongs to along: batch_size. Leave it out.")
        for label, changes in self.variants.items():
            if not isinstance(changes, dict):
                raise ConfigError(f"Variant {label!r} must be a mapping of changes, got {shown(changes)}.")

    @property
    def cost_column(self) -> str:
        """The unit of the cost, as a column."""
        return self.cost or ("rounds" if self.along == "local_steps" else "iterations")

    @property
    def unit(self) -> str:
        """The unit of the cost, in words."""
        return COSTS[self.cost_column]

    def steps_at(self, batch: int, steps: int | None) -> int | None:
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
        tree["variants"] = {str(label): {} if c is None else c for label, c in changes.items()}
    if "steps" in tree and not isinstance(steps, (dict, Grid)):
        raise ConfigError(
            f"regimes.steps are step sizes around a guess, such as {{log_grid: [0.25, 4, 7]}}, got {shown(steps)}."
        )
    built = spec.build(RegimesConfig, tree, "regimes", named=False)
    assert isinstance(built, RegimesConfig)
    return built


def _ignores_local_lr(block: RegimesConfig, simulation: Simulation) -> bool:
    """Return whether clients take one step of SGD, which only scales a gradient, for a server such as Adam."""
    local, server = simulation.local, getattr(simulation.rule, "server", None)
    is_sgd = isinstance(local.optimizer, SGD) or (local.is_own and as_sgd(local.optimizer) is not None)
    gradient = local.steps == 1 and block.along != "local_steps" and is_sgd
    return gradient and isinstance(server, Optimizer) and not isinstance(server, SGD)


def server_optimizer(block: RegimesConfig, simulation: Simulation) -> Optimizer | None:
    """Return the server's optimiser if its step size is the one to search for, which a schedule cannot be."""
    server: Any = getattr(simulation.rule, "server", None)
    return server if _ignores_local_lr(block, simulation) and isinstance(server.lr, (int, float)) else None


def _require_step_size(block: RegimesConfig, simulation: Simulation) -> None:
    local, server = simulation.local, server_optimizer(block, simulation)
    if local.train or (local.is_own and "lr" not in vars(local.optimizer)):
        raise ConfigError(
            "The step size is searched for, but only your own code knows it. Use an optimiser with a parameter lr as "
            "local.optimizer and no local.train, or sweep over your function's parameters."
        )
    if not isinstance((server or local.optimizer).lr, (int, float)):
        raise ConfigError(
            "The step size is searched for, so it cannot be a schedule. Write local.optimizer.lr as a number."
        )
    if server is None and _ignores_local_lr(block, simulation):
        warnings.warn(
            "rule.server.lr is a schedule, so the search varies the clients' step size, which the server's optimiser "
            "largely ignores. Write rule.server.lr as a number to search over that instead.",
            stacklevel=2,
        )


def _loses_state(local: Local) -> bool:
    """Return whether the optimiser, or its scheduler, may start afresh in every round."""
    return not local.keep_state and (keeps_state(local.optimizer) or local.scheduler is not None)


def _is_alone(block: RegimesConfig, simulation: Simulation) -> bool:
    return block.along == "batch_size" and getattr(simulation.partition, "clients", None) == 1


def _warn_of_lost_state(block: RegimesConfig, simulation: Simulation) -> None:
    """Warn if a single client's optimiser is reset in every round, although rounds only separate evaluations."""
    if _is_alone(block, simulation) and _loses_state(simulation.local):
        warnings.warn(
            f"{type(simulation.local.optimizer).__name__} loses its state after every round, which ordinary training "
            "on one machine does not. Write local.keep_state: true.",
            stacklevel=2,
        )


def may_shorten_rounds(block: RegimesConfig, simulation: Simulation) -> bool:
    """Return whether rounds only separate evaluations, so that the search may give them fewer steps."""
    if (
        not _is_alone(block, simulation)
        or block.cost_column != "iterations"
        or _loses_state(simulation.local)
    ):
        return False
    counts_rounds = simulation.uplink or simulation.downlink or not all(r.target for r in simulation.stop)
    return simulation.rule == Averaging() and not counts_rounds


def with_every_evaluation(block: RegimesConfig, simulation: Simulation) -> Simulation:
    """Return an experiment that measures the metric in every round, with a warning if it did not.

    Between rarer evaluations the round of the target could only be guessed, and differently at each value.
    """
    rare = {"evaluate_every": simulation.evaluate_every}
    if is_of_clients(block.metric):
        rare["evaluation.every"] = simulation.evaluation.every or 1
    changes = {path: 1 for path, rounds in rare.items() if rounds > 1}
    if not changes:
        return simulation
    warnings.warn(
        f"Regimes are measured in every round, so {' and '.join(changes)} has no effect. Releases up to 0.5.0 "
        "interpolated between the evaluations, and their runs are repeated. A smaller test set saves time.",
        stacklevel=3,
    )
    # Patience counts evaluations.
    stop = [
        replace(r, patience=r.patience * simulation.evaluate_every) if r.patience else r
        for r in simulation.stop
    ]
    return simulation.replaced(changes, stop=stop)


def require(block: RegimesConfig, simulation: Simulation) -> None:
    """Refuse an experiment that does not fit the block."""
    local, clients = simulation.local, getattr(simulation.partition, "clients", None)
    _require_step_size(block, simulation)
    if local.steps is None:
        raise ConfigError(
            "Iterations are counted in local steps: write local.steps in place of local.epochs."
        )
    if local.accumulate > 1 and block.along == "batch_size":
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
    if block.cost == "sim_seconds" and block.along == "batch_size" and per_step:
        raise ConfigError(
            "cost: sim_seconds along batch_size needs devices.example_seconds, such as 0.001: with step_seconds, a "
            "step takes the same time for every batch size, so the largest would always look best."
        )
    if block.along == "clients" and not isinstance(clients, int):
        raise ConfigError(
            f"The partition {type(simulation.partition).__name__} has no number of clients. Use one that has, such as "
            "IID(clients=1), or probe along batch_size."
        )
    if block.examples_per_round and clients != 1:
        raise ConfigError(
            f"examples_per_round changes the local steps with the batch size, which with {clients} clients is another "
            "method. Use IID(clients=1), or write local.steps alone."
        )
    if isinstance(local.optimizer, MaSS) and block.along != "local_steps" and not local.keep_state:
        raise ConfigError(
            "MaSS loses its state after every round, and with few local steps equals SGD. Write local.keep_state: true."
        )
    _warn_of_lost_state(block, simulation)
    for value in block.values if block.along == "clients" else ():
        with_clients(simulation, value)  # refuses a larger cohort


def with_clients(simulation: Simulation, clients: int) -> Simulation:
    """Return the experiment with another number of clients."""
    return simulation.replaced(partition=_among(simulation.partition, clients))


def _among(partition: Partition, clients: int) -> Partition:
    if isinstance(partition, Shifted):
        return dataclasses.replace(partition, partition=_among(partition.partition, clients))
    return dataclasses.replace(partition, clients=clients)  # type: ignore[type-var]


def require_examples(block: RegimesConfig, simulation: Simulation) -> np.ndarray:
    """Return the examples of each client; refuse batches that are larger than the smallest client's data."""
    batch = simulation.local.examples_per_step
    if block.along == "batch_size":
        batch = block.values[-1]
    if block.along == "clients":
        simulation = with_clients(simulation, block.values[-1])
    sizes_N = simulation.load()[1].sizes_N
    if block.along != "local_steps" and batch is not None and batch > sizes_N.min():
        raise ConfigError(
            f"A batch of {batch} examples is more than the smallest of {len(sizes_N)} clients has, {sizes_N.min()}. "
            f"Use smaller values of {block.along}, more data, or a more even partition."
        )
    return sizes_N
