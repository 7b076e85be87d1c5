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

import math
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal

from raysim._core.common import yaml_mistake_hints
from raysim._core.plugin import (
    ConfigError,
    Count,
    CountOrZero,
    NonNegative,
    Plugin,
    field_types,
    shown,
    validate_field_value,
)
from raysim._experiment import config
from raysim._experiment.config.registry import unknown_name_hint
from raysim._report import run_scoring

from ..ray_tune.inspect_user_tune_objects import OfRayTune, convert_tune_objects
from ..results import ranking_criterion
from ..search import spaces
from ..search.bayesian_optimisation import STAGE, trial_limit
from ..search.default_ranges import AUTO
from ..search.spaces import Range

SAMPLES = 16  # default number of draws
FINALISTS = 3  # configurations of an adaptive search that run with further seeds
RECHECK = 2  # default number of these seeds
SEARCHES = ("random", "quasi", "adaptive", "optuna")


@dataclass(frozen=True)
class SweepConfig(Plugin):
    """The block ``sweep`` of a file, which names the hyper-parameters to vary and how to rank the runs.

    The experiment's ``placement`` describes one trial; its ``address`` is the cluster of the whole sweep. A resumed
    sweep stays on the kind of device of its finished runs, unless you ask for the other kind.

    Args:
        over: search spaces by dotted field path; "auto" is a range around the experiment's value, as is each path of a
            list. If it is left out, an adaptive search takes the hyper-parameters that the experiment's components
            declare.
        metric: column of the metrics to rank by. Metrics such as loss and accuracy are measured on validation examples
            (``val_loss``), which ``evaluation.validation`` holds out, so no test example chooses. Where clients use
            models of their own, they are measured on those (``client_loss``). If the sweep varies the loss, a metric
            that all configurations share takes its place.
        mode: "min" or "max"; needed only if the metric is not a built-in loss, accuracy, cost or distance.
        at: the "last" or the "best" value of a run; {last: 5} for the mean of its last five evaluations; a budget such
            as {bits_up: 1e9}, {rounds: 50} or {epsilon: 2}, for the last measurement within it, where planned noise
            and schedules end too; or a target such as {accuracy: 0.9}, for the value when a run first reaches it.
            A run with no value in the selected rounds is "not measured"; other rounds are not used instead.
        seeds: runs of each configuration, with seeds that count up from the experiment's.
        samples: draws for each combination of the grids, or configurations that a search tries; 16 if not given. It
            may also be written ``trials``. With "auto", an adaptive search goes on until little is left to gain, up to
            24 trials for one hyper-parameter and 18 more for each further one; a study does so if it is not given.
        seed: seed of the draws.
        scheduler: ends poor trials early or changes their values: "none", "asha", "median" or "pbt", or a mapping with
            such a ``name`` and the scheduler's fields. It compares means over the seeds, and only in rounds in which
            every configuration measures the metric, so ``evaluate_every`` delays its decisions. "asha" and "median"
            stop a trial only after a better one, so they try a grid in a random order, drawn from ``seed``.
        search: values are drawn at "random", or "quasi"-randomly, which covers ranges evenly. "adaptive" begins so, and
            then follows a model of the results, also beyond the ranges. "optuna" chooses from the results so far, as
            do Ray Tune's searchers. A resumed adaptive search goes on from its stored trials. After a change of
            ``over``, the metric or the seeds it begins again, and reuses the runs that it proposes again.
        concurrent: the most runs, or vectorised groups of them, that train at once; by default as many as fit.
            "pbt" asks a cluster for all its trials at once.
        how: "population" vectorises the runs without Ray Tune; "tune" uses it. "auto" takes Ray Tune for schedulers
            and its searchers, and for a grid without variants that needs Ray.
        chunk: maximum number of runs in a vectorised group; with 1 they equal single runs. A group stays on one
            worker, except in some adaptive searches with the backend ``fused``; with 1 each run can have its own.
        reports: maximum number of reports from a trial to Ray Tune.
        gpus: GPUs, or a fraction of one, for each Ray Tune trial that computes in its own process; 0 for CPUs. If not
            given, a sweep with enough work takes all GPUs, and fractions of them where several trials fit.
        variants: for each label, changes to the experiment as in a study, and under ``over`` spaces of its own; null
            takes a hyper-parameter out. Each variant is swept, and has its own table and winner.
        columns: more columns of the metrics for the table, such as bits_up.
        recheck: further seeds for the three best configurations of an adaptive search. If it is not given, they
            get 2, and with ``trials: auto`` the search goes on with more trials and seeds while much may be left to
            gain.
        at_once: trials that an adaptive search proposes at once; 3 if not given. With more, it takes more trials but
            fewer stages, and so ends sooner on a large machine. Unlike ``concurrent``, it changes the trials. If you
            set ``trials``, keep it at a third of that or less.
    """

    over: dict[str, Any] = field(default_factory=dict)
    metric: str = "loss"
    mode: Literal["min", "max"] | None = None
    at: Literal["last", "best"] | dict[str, float] = "last"
    seeds: Count = 1
    samples: Count | Literal["auto"] | None = None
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
    at_once: Count | None = None

    other_names: ClassVar[dict[str, str]] = {"trials": "samples"}

    @property
    def has_tune_searcher(self) -> bool:
        """True if a searcher of Ray Tune proposes the configurations one by one."""
        return self.search == "optuna" or isinstance(self.search, OfRayTune)

    @property
    def is_open_ended(self) -> bool:
        """True if an adaptive search goes on until it has settled."""
        return self.samples == "auto"

    @property
    def takes_looks(self) -> bool:
        """True if a second search and probes may follow, since the user has fixed neither trials nor further seeds."""
        return self.is_open_ended and self.recheck is None

    @property
    def sample_count(self) -> int:
        """The number of draws or trials; the usual one if a search decides it."""
        return self.samples if isinstance(self.samples, int) else SAMPLES

    @property
    def extra_seed_count(self) -> int:
        """The number of further seeds for the best configurations."""
        if self.search != "adaptive":
            return 0
        return RECHECK if self.recheck is None else self.recheck

    @property
    def stage_size(self) -> int:
        """The number of trials that an adaptive search proposes at once."""
        return self.at_once or STAGE

    @property
    def finalists(self) -> int:
        """The number of configurations that get further seeds at once. A wide search has room for twice as many."""
        return min(max(self.stage_size // RECHECK, FINALISTS), 2 * FINALISTS)

    def count_runs(self, configurations: int) -> int:
        """Return the number of runs for so many configurations."""
        return configurations * self.seeds + min(configurations, self.finalists) * self.extra_seed_count

    @property
    def which(self) -> str:
        """The qualifier to put before the metric's name, such as "final", "best" or the target."""
        return ranking_criterion.metric_name_prefix(self.at)

    @property
    def ranking_columns(self) -> tuple[str, ...]:
        """The metric, and that of the target or the budget if there is one."""
        budget = run_scoring.parse_cost_budget(self.at)
        return (
            self.metric,
            *(run_scoring.parse_metric_target(self.at) or ()),
            *(budget[:1] if budget else ()),
        )


def _require_consistent(block: SweepConfig, name: str) -> None:
    """Refuse fields that do not go together; ``name`` is that of the block."""
    has_scheduler = block.scheduler not in ("none", None)
    if block.search == "adaptive" and has_scheduler:
        raise ConfigError(
            f"{name}.search is adaptive, which compares whole runs, so it takes no scheduler. Write search: quasi."
        )
    if block.search != "adaptive" and block.recheck is not None:
        raise ConfigError(f"{name}.recheck belongs to search: adaptive. Leave it out.")
    if block.search != "adaptive" and block.at_once is not None:
        raise ConfigError(
            f"{name}.at_once belongs to search: adaptive. To limit the runs that train at once, write concurrent."
        )
    if block.search != "adaptive" and block.is_open_ended:
        raise ConfigError(f"{name}.trials is auto, which belongs to search: adaptive. Write a number.")
    if not isinstance(block.at, dict):
        return
    ranking_criterion.check_ranking_criterion(block.at, f"{name}.at")
    if has_scheduler and not run_scoring.averaging_window_size(block.at):
        kind = "target" if run_scoring.parse_metric_target(block.at) else "budget"
        raise ConfigError(
            f"{name}.at is a {kind}, which trials that a scheduler stops may not have reached. Write scheduler: none."
        )


def normalise_search_spaces(over: Any) -> Any:
    """Return ``over`` as a mapping, if it is a path or a list of paths."""
    paths = [over] if isinstance(over, str) else over
    is_list = isinstance(paths, (list, tuple)) and all(isinstance(path, str) for path in paths)
    return dict.fromkeys(paths, AUTO) if is_list else over


def require_varied_fields(block: SweepConfig) -> None:
    """Refuse a sweep that varies nothing."""
    if not (block.over or block.variants or block.search == "adaptive"):
        raise ConfigError(
            "sweep: over is empty. Name a hyper-parameter: over: {local.optimizer.lr: {log_uniform: [1e-3, 1]}}. Or "
            "write search: adaptive, which tunes the learning rate and what the rule declares."
        )


def parse_sweep_config(tree: Any, name: str = "sweep") -> SweepConfig:
    """Build the block from YAML's data, or from the arguments of ``sweep``; ``name`` is its path in messages."""
    if not isinstance(tree, dict):
        raise ConfigError(f"{name} must be a mapping with over, got {shown(tree)}.")
    tree = convert_tune_objects(tree)
    if "trials" in tree and "samples" in tree:
        raise ConfigError(f"{name}.trials is another name of {name}.samples. Give one of them.")
    tree = {SweepConfig.other_names.get(key, key): value for key, value in tree.items()}
    tree["over"] = normalise_search_spaces(tree.get("over") or {})
    if isinstance(tree.get("variants"), dict):
        tree["variants"] = {str(label): {} if c is None else c for label, c in tree["variants"].items()}
    for key, value in tree.items():
        _check_config_field(name, key, value)
    built = config.build(SweepConfig, tree, name, named=False)
    _require_consistent(built, name)
    return built


def _check_config_field(name: str, key: Any, value: Any) -> None:
    known = field_types(SweepConfig)
    if key not in known:
        advice = yaml_mistake_hints.hint_for_unknown_key(str(key), "", known) or unknown_name_hint(
            key, [*known, *SweepConfig.other_names]
        )
        raise ConfigError(f"{name} has no field {shown(key)}. {advice}".strip())
    if key == "search" and isinstance(value, dict):  # a searcher of Ray Tune, as a folder records it
        return
    if key == "search" and not isinstance(value, OfRayTune) and value not in SEARCHES:
        raise ConfigError(
            f"{name}.search must be {', '.join(SEARCHES)} or a searcher of Ray Tune, got {shown(value)}. With random, "
            "lists of values make a grid."
        )
    validate_field_value(SweepConfig, key, value, f"{name}.{key}")


def config_with_spaces(block: SweepConfig, over: dict[str, Any]) -> SweepConfig:
    """Return a variant's block. Fields of the search are dropped where it has nothing to search or draw."""
    block = replace(block, over=over, variants={})
    if not over:
        return replace(
            block,
            search="random",
            samples=None,
            recheck=None,
            at_once=None,
            scheduler="none",
            concurrent=None,
        )
    if block.search in ("random", "quasi") and all(map(_is_grid, over.values())):
        return replace(block, samples=None)
    return block


def _is_grid(space: Any) -> bool:
    if isinstance(space, dict):
        return "grid" in space or "log_grid" in space
    return isinstance(space, (list, tuple))


def predetermined_points(block: SweepConfig, varied: dict[str, spaces.Space]) -> list[dict[str, Any]]:
    """Return the configurations of a sweep that knows all of them in advance; [] for a search."""
    if block.search not in ("random", "quasi"):
        return []
    return spaces.points(varied, block.sample_count, block.seed, block.search == "quasi")


def most_points(block: SweepConfig, varied: dict[str, spaces.Space]) -> int:
    """Return the number of configurations that a search tries. An adaptive one may leave a range, but no list."""
    is_open = block.search == "adaptive" and any(isinstance(space, Range) for space in varied.values())
    trials = block.sample_count
    if block.is_open_ended:
        trials = trial_limit(sum(space.size > 1 for space in varied.values()), block.stage_size)
    return int(min(trials, math.inf if is_open else spaces.size(varied)))
