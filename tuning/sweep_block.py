"""The fields of a sweep, and how they are read.

The block ``sweep`` of an experiment's YAML:

    sweep:
      over:                                        # see spaces.py
        local.optimizer.lr: {log_uniform: [1e-3, 1]}
        local.batch_size: {grid: [8, 32]}
      metric: accuracy        # a column of the metrics; loss if not given
      mode: max               # min or max; only needed for metrics that raysim does not know
      at: last                # the value after the last round, the best one, that within a budget, or at a target:
                              # metric: sim_seconds, at: {accuracy: 0.9} finds the fastest way there
      seeds: 3                # runs of every configuration
      samples: 16             # draws for each combination of the grids
      scheduler: asha         # none, asha, median, pbt, or a mapping: {name: asha, grace: 5}
      search: random          # or optuna
      how: auto               # population (in this process), tune (Ray Tune)
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from raysim import spec
from raysim.core.plugin import ConfigError, Count, CountOrZero, NonNegative, Plugin, shown
from raysim.spec.dotted_paths import change, is_number, require_apart

from .results import ranking
from .spaces import KINDS

_OVER = "sweep.over."


@dataclass(frozen=True)
class SweepConfig(Plugin):
    """The block ``sweep`` of a file, which names the fields to vary and how to rank the runs.

    Args:
        over: search spaces by dotted field path.
        metric: column of the metrics to rank by. If ``evaluation.validation`` holds examples out, metrics such as loss
            and accuracy are measured on them (``val_loss``), and the test set is kept for the end. Where clients use
            models of their own, they are measured on those (``client_loss``). If the sweep varies the loss, a metric
            that all configurations share takes its place.
        mode: "min" or "max"; needed only if the metric is not a built-in loss, accuracy, cost or distance.
        at: the "last" or the "best" value of a run; {last: 5} for the mean of its last five evaluations; a budget such
            as {bits_up: 1e9}, {rounds: 50} or {epsilon: 2}, for the last measurement within it; or a target such as
            {accuracy: 0.9}, for the value when a run first reaches it.
        seeds: runs of each configuration, with seeds that count up from the experiment's.
        samples: draws for each combination of the grids, or configurations that Optuna tries; 16 if not given.
        seed: seed of the draws.
        scheduler: ends poor trials early or changes their values: "none", "asha", "median" or "pbt", or a mapping with
            such a ``name`` and the scheduler's fields.
        search: values are drawn at "random", or chosen by "optuna" from the results so far.
        concurrent: maximum concurrent trials in Ray Tune; by default as many as fit.
        how: "population" as stacks of trials without Ray Tune, "tune" through it. "auto" takes Ray Tune for schedulers,
            searches and actors, on a cluster, and for several GPUs.
        chunk: maximum number of runs that train together in a stack; with 1 they equal single runs.
        reports: maximum number of reports from a trial to Ray Tune.
        gpus: GPUs, or a fraction of one, for each Ray Tune trial that computes in its own process; 0 for CPUs. If not
            given, a sweep with enough work takes all GPUs, and fractions of them where several trials fit.
    """

    over: dict[str, Any]
    metric: str = "loss"
    mode: Literal["min", "max"] | None = None
    at: Literal["last", "best"] | dict[str, float] = "last"
    seeds: Count = 1
    samples: Count | None = None
    seed: CountOrZero = 0
    scheduler: Any = "none"
    search: Literal["random", "optuna"] = "random"
    concurrent: Count | None = None
    how: Literal["auto", "population", "tune"] = "auto"
    chunk: Count = 32
    reports: Count = 20
    gpus: NonNegative | None = None

    @property
    def which(self) -> str:
        """The qualifier to put before the metric's name, such as "final", "best" or the target."""
        return ranking.qualifier(self.at)

    @property
    def columns(self) -> tuple[str, ...]:
        """The metric, and that of the target or the budget if there is one."""
        budget = ranking.budget_of(self.at)
        return (self.metric, *(ranking.target_of(self.at) or ()), *(budget[:1] if budget else ()))

    def check(self) -> None:
        """Refuse a block that varies nothing, and targets and budgets with a scheduler."""
        if not self.over:
            raise ConfigError(
                "over is empty. Name a field: over: {local.optimizer.lr: {log_uniform: [1e-3, 1]}}."
            )
        if not isinstance(self.at, dict):
            return
        ranking.require_at(self.at)
        if self.scheduler not in ("none", None) and not ranking.window_of(self.at):
            kind = "target" if ranking.target_of(self.at) else "budget"
            raise ConfigError(
                f"sweep.at is a {kind}, which trials that a scheduler stops may not have reached. Write "
                "scheduler: none."
            )


def read_block(tree: Any) -> SweepConfig:
    """Build the block ``sweep`` from YAML's data."""
    if not isinstance(tree, dict):
        raise ConfigError(f"sweep must be a mapping with over, got {shown(tree)}.")
    try:
        built = spec.build(SweepConfig, tree, "sweep", named=False)
    except ConfigError as error:
        raise ConfigError(str(error).replace("sweep: SweepConfig", "sweep")) from None
    assert isinstance(built, SweepConfig)
    return built


def read_tree(text: str, overrides: list[str]) -> dict[str, Any]:
    """Read YAML and apply overrides ``dotted.path=value``; in ``sweep.over`` a whole path is one key.

    Raises:
        ConfigError: the text is not YAML, or an override has an invalid path.
    """
    tree = spec.read(text, [])
    require_apart(overrides)
    for override in overrides:
        path, equals, value = override.partition("=")
        over = _spaces_in(tree) if path.strip().startswith(_OVER) else None
        if not isinstance(over, dict):
            change(tree, override)
            continue
        field = path.strip().removeprefix(_OVER)
        key = next((key for key in map(str, over) if _inside(key, field)), field)
        name = key.replace(".", "/")
        holder = {name: over.get(key)}
        change(holder, f"{name}{field[len(key) :]}{equals}{value}")
        over[key] = holder[name]
    return tree


def _spaces_in(tree: dict[str, Any]) -> Any:
    """Return what a file has under ``sweep.over``, which is added if it is missing."""
    node: Any = tree
    for name in ("sweep", "over"):
        if not isinstance(node, dict):
            return None
        if node.get(name) is None:
            node[name] = {}
        node = node[name]
    return node


def _inside(key: str, field: str) -> bool:
    """Return True if a path points inside a field's space, such as ``local.optimizer.lr.log_uniform.0``."""
    first = field.removeprefix(f"{key}.").partition(".")[0]
    return field.startswith(f"{key}.") and (first in KINDS or is_number(first))
