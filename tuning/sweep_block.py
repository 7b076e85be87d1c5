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
      search: random          # or quasi, adaptive, optuna
      how: auto               # population (in this process), tune (Ray Tune)
"""

from __future__ import annotations

import difflib
import math
from dataclasses import dataclass, field
from typing import Any, Literal

from raysim import spec
from raysim.core.plugin import ConfigError, Count, CountOrZero, NonNegative, Plugin, shown

from . import spaces
from .results import ranking
from .search.declared import AUTO
from .spaces import Range
from .tune.given_objects import OfRayTune, with_own_terms

SAMPLES = 16  # default number of draws
FINALISTS = 3  # configurations of an adaptive search that run with further seeds
RECHECK = 2  # default number of these seeds


@dataclass(frozen=True)
class SweepConfig(Plugin):
    """The block ``sweep`` of a file, which names the fields to vary and how to rank the runs.

    Args:
        over: search spaces by dotted field path; "auto" is a range around the experiment's value, as is each path of a
            list. If it is left out, an adaptive search takes the fields that the experiment's parts declare.
        metric: column of the metrics to rank by. If ``evaluation.validation`` holds examples out, metrics such as loss
            and accuracy are measured on them (``val_loss``), and the test set is kept for the end. Where clients use
            models of their own, they are measured on those (``client_loss``). If the sweep varies the loss, a metric
            that all configurations share takes its place.
        mode: "min" or "max"; needed only if the metric is not a built-in loss, accuracy, cost or distance.
        at: the "last" or the "best" value of a run; {last: 5} for the mean of its last five evaluations; a budget such
            as {bits_up: 1e9}, {rounds: 50} or {epsilon: 2}, for the last measurement within it; or a target such as
            {accuracy: 0.9}, for the value when a run first reaches it.
        seeds: runs of each configuration, with seeds that count up from the experiment's.
        samples: draws for each combination of the grids, or configurations that a search tries; 16 if not given. It
            may also be written ``trials``.
        seed: seed of the draws.
        scheduler: ends poor trials early or changes their values: "none", "asha", "median" or "pbt", or a mapping with
            such a ``name`` and the scheduler's fields.
        search: values are drawn at "random", or "quasi"-randomly, which covers ranges evenly. "adaptive" begins so, and
            then widens and narrows the ranges. "optuna" chooses from the results so far, as do Ray Tune's searchers.
        concurrent: maximum concurrent trials in Ray Tune; by default as many as fit.
        how: "population" as stacks of trials without Ray Tune, "tune" through it. "auto" takes Ray Tune for schedulers,
            searches and actors, on a cluster, and for several GPUs.
        chunk: maximum number of runs that train together in a stack; with 1 they equal single runs.
        reports: maximum number of reports from a trial to Ray Tune.
        gpus: GPUs, or a fraction of one, for each Ray Tune trial that computes in its own process; 0 for CPUs. If not
            given, a sweep with enough work takes all GPUs, and fractions of them where several trials fit.
        variants: for each label, changes to the experiment as in a study, and under ``over`` spaces of its own; null
            takes a field out. Each variant is swept, and has its own table and winner.
        columns: more columns of the metrics for the table, such as bits_up.
        recheck: further seeds for the three best configurations of an adaptive search; 2 if not given.
    """

    over: dict[str, Any] = field(default_factory=dict)
    metric: str = "loss"
    mode: Literal["min", "max"] | None = None
    at: Literal["last", "best"] | dict[str, float] = "last"
    seeds: Count = 1
    samples: Count | None = None
    seed: CountOrZero = 0
    scheduler: Any = "none"
    search: Literal["random", "quasi", "adaptive", "optuna"] | OfRayTune = "random"
    concurrent: Count | None = None
    how: Literal["auto", "population", "tune"] = "auto"
    chunk: Count = 32
    reports: Count = 20
    gpus: NonNegative | None = None
    variants: dict[str, Any] = field(default_factory=dict)
    columns: tuple[str, ...] = ()
    recheck: CountOrZero | None = None

    @property
    def is_proposed(self) -> bool:
        """True if a searcher of Ray Tune proposes the configurations one by one."""
        return self.search == "optuna" or isinstance(self.search, OfRayTune)

    @property
    def rechecks(self) -> int:
        """The number of further seeds for the best configurations."""
        if self.search != "adaptive":
            return 0
        return RECHECK if self.recheck is None else self.recheck

    def count_runs(self, configurations: int) -> int:
        """Return the number of runs for so many configurations."""
        return configurations * self.seeds + min(configurations, FINALISTS) * self.rechecks

    @property
    def which(self) -> str:
        """The qualifier to put before the metric's name, such as "final", "best" or the target."""
        return ranking.qualifier(self.at)

    @property
    def deciding_columns(self) -> tuple[str, ...]:
        """The metric, and that of the target or the budget if there is one."""
        budget = ranking.budget_of(self.at)
        return (self.metric, *(ranking.target_of(self.at) or ()), *(budget[:1] if budget else ()))

    def check(self) -> None:
        """Refuse fields that do not go together."""
        if self.search == "adaptive" and self.scheduler not in ("none", None):
            raise ConfigError(
                "sweep.search is adaptive, which compares whole runs, so it takes no scheduler. Write search: quasi."
            )
        if self.search != "adaptive" and self.recheck is not None:
            raise ConfigError("sweep.recheck belongs to search: adaptive. Leave it out.")
        if not isinstance(self.at, dict):
            return
        ranking.require_at(self.at)
        if self.scheduler not in ("none", None) and not ranking.window_of(self.at):
            kind = "target" if ranking.target_of(self.at) else "budget"
            raise ConfigError(
                f"sweep.at is a {kind}, which trials that a scheduler stops may not have reached. Write "
                "scheduler: none."
            )


def read_over(over: Any) -> Any:
    """Return ``over`` as a mapping, if it is a path or a list of paths."""
    paths = [over] if isinstance(over, str) else over
    is_list = isinstance(paths, (list, tuple)) and all(isinstance(path, str) for path in paths)
    return dict.fromkeys(paths, AUTO) if is_list else over


def require_varied(block: SweepConfig) -> None:
    """Refuse a sweep that varies nothing."""
    if not (block.over or block.variants or block.search == "adaptive"):
        raise ConfigError(
            "sweep: over is empty. Name a field: over: {local.optimizer.lr: {log_uniform: [1e-3, 1]}}. Or write "
            "search: adaptive, which tunes the learning rate and what the rule declares."
        )


def read_block(tree: Any) -> SweepConfig:
    """Build the block ``sweep`` from YAML's data, or from the arguments of ``sweep``."""
    if not isinstance(tree, dict):
        raise ConfigError(f"sweep must be a mapping with over, got {shown(tree)}.")
    tree = with_own_terms(tree)
    if "trials" in tree and "samples" in tree:
        raise ConfigError("sweep.trials is another name of sweep.samples. Give one of them.")
    for name in map(str, tree):
        if name != "trials" and difflib.get_close_matches(name, ["trials"], cutoff=0.8):
            raise ConfigError(f"sweep has no field {name!r}. Did you mean 'trials'?")
    tree = {"samples" if name == "trials" else name: value for name, value in tree.items()}
    tree["over"] = read_over(tree.get("over") or {})
    if isinstance(tree.get("variants"), dict):
        tree["variants"] = {str(label): {} if c is None else c for label, c in tree["variants"].items()}
    try:
        built = spec.build(SweepConfig, tree, "sweep", named=False)
    except ConfigError as error:
        message = str(error).replace("sweep: SweepConfig", "sweep")
        if message.startswith("sweep.search must be"):
            message = (
                "sweep.search must be random, quasi, adaptive, optuna or a searcher of Ray Tune, got "
                f"{shown(tree['search'])}. With random, lists of values make a grid."
            )
        raise ConfigError(message) from None
    assert isinstance(built, SweepConfig)
    return built


def drawn_points(block: SweepConfig, varied: dict[str, spaces.Space]) -> list[dict[str, Any]]:
    """Return the configurations of a sweep that knows all of them in advance; [] for a search."""
    if block.search not in ("random", "quasi"):
        return []
    return spaces.points(varied, block.samples or SAMPLES, block.seed, block.search == "quasi")


def most_points(block: SweepConfig, varied: dict[str, spaces.Space]) -> int:
    """Return the number of configurations that a search tries. An adaptive one may leave a range, but no list."""
    is_open = block.search == "adaptive" and any(isinstance(space, Range) for space in varied.values())
    return int(min(block.samples or SAMPLES, math.inf if is_open else spaces.size(varied)))
