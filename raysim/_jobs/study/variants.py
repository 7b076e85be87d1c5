"""The block ``study`` of an experiment's YAML, and the variants it describes.

A study is an experiment's YAML with one more block:

    study:
      seeds: 3                                  # seed, seed + 1, seed + 2
      variants:
        averaging: {}
        ring: {rule: {name: Gossip, topology: Ring}}      # merged into the experiment; another name replaces a part
        slower: {local.optimizer.lr: 0.05}                # a dotted path reaches deeper
      plot: {metric: loss, against: [round, bits_up]}     # panels of the figure, or a list of them
      columns: [consensus]                                # more columns of the table, such as those of probes
      target: {accuracy: 0.9}                             # compare costs up to a target instead of whole runs
      budget: {bits_up: 1e9}                              # or compare results at equal costs
      tune: true                                          # tune each variant first; a variant may have its own `over`

``conditions.py`` reads its ``conditions``, and ``ablations.py`` its ``ablations`` and ``sensitivity``.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.plugin import ConfigError, Count, Plugin, field_types, shown
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import find_ellipses, merge_changes, split_off_list_additions
from raysim._experiment.config.list_fields import flat
from raysim._experiment.simulation import Simulation
from raysim._report.cost_to_target import validate_target

EXPERIMENTS = 10_000  # maximum experiments in a study, sweep or probe
RUNS = 100_000  # maximum runs, counting all seeds
LABEL = 200  # characters; it becomes the name of a folder
HEAT_MAP = "condition"
"""Stands for a column on the horizontal axis of a panel, to draw final values instead of curves."""


def require_run_count_limit(what: str, experiments: int, seeds: int) -> None:
    """Refuse too many experiments or runs before any is made.

    Args:
        what: subject of the message, such as "This study".
        experiments: number of experiments.
        seeds: runs of each.

    Raises:
        ConfigError: there are too many; the message gives the numbers and limits.
    """
    if experiments > EXPERIMENTS or experiments * seeds > RUNS:
        raise ConfigError(
            f"{what} has {shown(experiments)} experiments, each with {shown(seeds)} seeds; at most {EXPERIMENTS:,} "
            f"experiments and {RUNS:,} runs are allowed. Use fewer values or seeds."
        )


def require_experiments(variants: Any, seeds: Any) -> None:
    """Require a mapping of labels to experiments, and at least one seed if a number is given.

    Raises:
        ConfigError: the message shows what was given and what is expected.
    """
    named = isinstance(variants, Mapping) and all(isinstance(label, str) for label in variants)
    if not (named and variants and all(isinstance(value, Simulation) for value in variants.values())):
        raise ConfigError(
            f"Study.variants must be experiments by label, such as {{'FedAvg': simulation}}, got {shown(variants)}."
        )
    if seeds is not None and (not isinstance(seeds, int) or seeds < 1):
        raise ConfigError(f"Study.seeds must be a positive integer, got {shown(seeds)}.")
    require_run_count_limit("This study", len(variants), seeds or 1)


@dataclass(frozen=True)
class Panel(Plugin):
    """A metric to draw against one or several quantities.

    Args:
        metric: column on the vertical axis; None for ``loss``, or ``client_loss`` where clients use their own models.
        against: columns on the horizontal axes, with a panel for each; "bandwidth" for the time to the target;
            "condition" for a heat map of final values.
    """

    metric: str | None = None
    against: tuple[str, ...] = ("round",)


@dataclass(frozen=True)
class StudyConfig(Plugin):
    """The block ``study`` of a file, which names variants of the file's experiment to compare.

    Args:
        variants: for each label, changes to the experiment, such as ``{local.optimizer.lr: 0.05}``; ``{}`` for none.
        conditions: changes of the same form, or named axes of them, such as ``{cohort size: {few: {cohort: 5}, many:
            {cohort: 20}}}``. Every variant runs under every condition, or combination of axes. What a condition sets
            is not tuned. It must not make variants equal: add to their lists with ``uplink: [NEW, ...]``.
            Axes apply in order, and cannot set the same field. An axis needs a label that is not a field's name.
        seeds: runs of each variant, with seeds that count up from the experiment's. None for 8 to 40 with
            ``tune: true``, as the answer needs; for 15 after a written number of trials; and else for 1.
            Tuning takes the seeds just before these, where 999,999 comes before 0. Those of its second search and
            probes are two million higher.
        plot: the figure's ``Panel``, such as ``{metric: accuracy, against: [round, bits_up]}``, or a list of them.
        columns: more columns of the metrics for the table, such as those of probes.
        target: a metric and its value, such as ``{accuracy: 0.9}``; the table then counts costs until a run first
            reaches it. None counts those of whole runs. Runs still go on to their last round. Variants with the same
            ``rounds`` are evaluated in the same rounds, and others keep their ``evaluate_every``. These may
            reach the target unnoticed between two evaluations, which widens the interval of a verdict.
        baseline: label of the variant from which the others' differences are taken; None for the first.
        tune: true to tune every variant first, on validation examples and other seeds; or the fields of the block
            ``sweep`` for that, such as ``{trials: 32}``. A variant or condition may add spaces under ``over``,
            which also frees a field that is fixed for the comparison. ``search: random`` tries exactly the listed
            values. A ``metric`` here also decides the verdict. Diagnostics run only in the compared runs, unless
            tuning reads their columns. Trials keep their metrics, so tuning by one that was added needs ``--redo``.
        budget: a cost and its limit, such as ``{bits_up: 1e9}``, at which every run ends: rounds, bits_up, sim_seconds,
            epsilon, or another budget of ``Stop``. A pilot run finds the rounds that it allows with each seed, and
            noise that is set by ``epsilon`` is planned for those. ``Cosine`` and ``StableDecay`` then end with the
            run, unless they end earlier or over 10 % beyond ``rounds``; a ``WarmUp`` keeps its length, up to half of
            the run. With ``keep_state``, a torch scheduler's ``T_max``, ``total_steps`` or ``total_iters`` is
            shortened too, and so is a parameter of your own code, such as ``total_rounds``, that equals ``rounds``.
            Other schedules stay. If costs depend on training, as with ``Oort``, a run's length may differ from its
            pilot's. Under a budget of ε below the one that the noise is planned for, the noise stays as written.
        concurrent: the most runs, or vectorised groups of them, that train at once; by default as many as fit.
            Variants with different placements run one after another.
        ablations: ``{of: LABEL, variants: {LABEL: CHANGES}}``: changes to a variant with its chosen values.
        sensitivity: ``{of: LABEL, over: {FIELD: [VALUES]}}``: that variant with one field changed at a time.
        at: a run's result: "last", the mean of its last evaluations such as ``{last: 5}``, or "best" by validation.
            None for that of ``tune``, or "last". With tuning, "best" ends a variant's runs at the best round of its
            chosen trial: on average over its seeds after probes, and else on its first seed. Without tuning, each run
            counts up to its own best round by the first panel's metric.
        transpose: swap the rows and columns of the tables of results.
        max_runs: the most runs of the whole study, with its tuning. A look that might exceed them does not begin, and
            the searches of the first look pause at their share. A higher number goes on from there. Pilot runs and
            repeats of crashed runs do not count. Grids and Ray Tune's searchers cannot pause, and must fit.
    """

    variants: dict[str, Any]
    conditions: dict[str, Any] = field(default_factory=dict)
    seeds: Count | None = None
    plot: tuple[Panel, ...] = (Panel(against=("round", "bits_up")),)
    columns: tuple[str, ...] = ()
    target: dict[str, float] | None = None
    baseline: str | None = None
    tune: bool | dict[str, Any] | None = None
    budget: dict[str, float] | None = None
    concurrent: Count | None = None
    ablations: dict[str, Any] | None = None
    sensitivity: dict[str, Any] | None = None
    at: str | dict[str, Any] | None = None
    transpose: bool = False
    max_runs: Count | None = None

    def check(self) -> None:
        """Refuse a study without variants, and variants or conditions that are not mappings."""
        if self.target is not None:
            validate_target("study.target", self.target)
        if not self.variants:
            raise ConfigError("variants is empty. Name at least one: variants: {plain: {}}.")
        changes_by_label("Variant", self.variants)
        changes_by_label("Condition", self.conditions)


def changes_by_label(what: str, written: Any) -> dict[str, dict[str, Any]]:
    """Return variants, conditions or ablations, with texts as their labels and {} for no changes.

    Raises:
        ConfigError: a label is too long, or the changes are no mapping.
    """
    if not isinstance(written, Mapping):
        raise ConfigError(f"{what}s must be changes to the experiment by label, got {shown(written)}.")
    entries = {str(label): {} if changes is None else changes for label, changes in written.items()}
    for label, changes in entries.items():
        if len(label) > LABEL:
            raise ConfigError(f"{what} {shown(label)} needs a label of {LABEL} characters at most.")
        if what == "Condition" and isinstance(changes, (list, tuple)) and changes:
            raise ConfigError(
                f"Condition {label!r} is the list {shown(changes)}. {suggest_axis_syntax(label, changes)}"
            )
        if not isinstance(changes, dict):
            raise ConfigError(
                f"{what} {label!r} must be a mapping of changes to the experiment, such as {{rule: {{name: "
                f"Averaging}}}} or {{local.optimizer.lr: 0.1}}, got {shown(changes)}."
            )
    return entries


def is_experiment_field(path: Any) -> bool:
    """Return whether a key begins with a field of an experiment, and so is not a label."""
    return str(path).partition(".")[0] in (*field_types(Simulation), "over")


def suggest_axis_syntax(path: str, values: Sequence[Any]) -> str:
    """Show how to write the first values of a field as an axis of conditions."""
    name = path.rpartition(".")[2]
    if not is_experiment_field(path):  # it is the name of the axis
        path = "FIELD"
    levels = {}
    for number, value in enumerate(values[:3], 1):
        if type(value) in (bool, int, float, str):
            levels[f"{name} {value}"] = {path: value}
        else:
            levels[f"{name} {number}"] = {path: "VALUE"}
    axis = config.write_yaml({name: levels}, width=1000, flow=True).strip()
    return f"To compare several values, write an axis with a label for each: conditions: {axis}"


def panels_for_condition_list(block: dict[str, Any], panels: tuple[Panel, ...]) -> tuple[Panel, ...]:
    """Return the panels under a plain list of conditions: heat maps, unless the written block names an axis."""
    plot = block.get("plot") or []
    if any("against" in panel for panel in ([plot] if isinstance(plot, dict) else plot)):
        return panels
    return tuple(Panel(panel.metric, (HEAT_MAP,)) for panel in panels)


def parse_at_option(at: Any, tune: dict[str, Any] | None, target: Any) -> dict[str, Any] | None:
    """Check a study's ``at``, and return the fields of its tuning, which uses the same measure."""
    if at is None:
        return tune
    is_window = isinstance(at, dict) and at.keys() == {"last"} and type(at["last"]) is int and at["last"] > 0
    if not (is_window or at in ("last", "best")):
        raise ConfigError(
            f"study.at must be last, best, or a number of evaluations such as {{last: 5}}, got {shown(at)}. For a "
            "cost, write study.budget or study.target."
        )
    if at == "best" and target:
        raise ConfigError(
            "study.at is best, which may end a run before its study.target. Leave one of them out."
        )
    if tune is not None and tune.get("at", at) != at:
        raise ConfigError(
            f"study.at is {shown(at)}, but study.tune.at is {shown(tune['at'])}. Leave one of them out."
        )
    return None if tune is None else tune | {"at": at}


def block(tree: Any) -> StudyConfig:
    """Build the block ``study``; a single panel or axis needs no list."""
    if not isinstance(tree, dict):
        raise ConfigError(f"study must be a mapping with variants, got {shown(tree)}.")
    tree = dict(tree)
    if isinstance(listed := tree.get("variants"), list):
        names = [name for name in listed if isinstance(name, str)][:2] or ["FedAvg"]
        example = config.write_yaml({name: {"rule": name} for name in names}, width=1000, flow=True).strip()
        raise ConfigError(f"study.variants is a list. Give each label its changes, as in variants: {example}")
    for part in ("variants", "conditions"):
        if isinstance(tree.get(part), dict):
            tree[part] = {
                str(label): {} if changes is None else changes for label, changes in tree[part].items()
            }
    if isinstance(tree.get("baseline"), (int, float)):  # like the labels
        tree["baseline"] = str(tree["baseline"])
    if isinstance(tree.get("plot"), dict):
        tree["plot"] = [tree["plot"]]
    for panel in tree["plot"] if isinstance(tree.get("plot"), list) else ():
        if isinstance(panel, dict) and isinstance(panel.get("against"), str):
            panel["against"] = [panel["against"]]
    built = config.build(StudyConfig, tree, "study", named=False)
    assert isinstance(built, StudyConfig)
    return built


def tuning_fields(tune: Any) -> dict[str, Any] | None:
    """Return the fields of the block ``sweep`` that a study's ``tune`` stands for; None if it is not tuned."""
    if not (tune is None or isinstance(tune, (bool, Mapping))):
        raise ConfigError(f"Study.tune must be True, or fields such as {{'trials': 32}}, got {shown(tune)}.")
    if isinstance(tune, Mapping):
        return dict(tune)
    return {} if tune else None


def split_off_search_spaces(
    label: str, changes: tuple[dict[str, Any], ...]
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return the changes of a variant and its condition without their ``over``, and those spaces by field."""
    spaces: dict[str, Any] = {}
    for over in (each["over"] for each in changes if each.get("over")):
        paths = [over] if isinstance(over, str) else over
        if not isinstance(paths, (dict, list)) or not all(isinstance(path, str) for path in paths):
            raise ConfigError(
                f"Variant {label!r}: over must be spaces by dotted path, or a list of such paths, got {shown(over)}."
            )
        spaces |= paths if isinstance(paths, dict) else dict.fromkeys(paths, "auto")
    return [{path: value for path, value in each.items() if path != "over"} for each in changes], spaces


def with_per_variant_spaces(tune: dict[str, Any], spaces: Mapping[str, dict[str, Any]]) -> dict[str, Any]:
    """Return the fields of a tuning with further spaces for some labels."""
    own = {label: {"over": over} for label, over in spaces.items() if over}
    if own and not isinstance(tune.get("variants", {}), dict):
        raise ConfigError(
            "study.tune.variants must be a mapping. Leave it out: each variant has its own over."
        )
    return tune | {"variants": own | tune.get("variants", {})} if own else tune


def fields_set_by(condition: dict[str, Any]) -> list[str]:
    """Return the paths to which a condition gives values, but for those that it asks to tune."""
    [changes], spaces = split_off_search_spaces("a condition", (condition,))
    changes, additions = split_off_list_additions(changes)
    for path, entries in additions.items():  # the positions of later entries depend on the variant
        changes[path] = entries[: find_ellipses(path, entries)[0]]
    # A part that has a name is set as a whole too, which matters if tuning lists parts.
    paths = [each for path in flat(changes) for each in (path, path.removesuffix(".name"))]
    return [path for path in dict.fromkeys(paths) if path not in spaces]


@contextlib.contextmanager
def prefix_errors_with_variant(label: str) -> Iterator[None]:
    """Put a variant's label before the message of a ConfigError."""
    try:
        yield
    except StaleRuns as error:
        raise StaleRuns(f"Variant {label!r}: {error.finding}", error.cure, label) from None
    except ConfigError as error:
        raise ConfigError(f"Variant {label!r}: {error}") from None
    except RecursionError:
        raise ConfigError(f"Variant {shown(label)}: its changes are nested too deeply.") from None


def variant(tree: dict[str, Any], label: str, *changes: dict[str, Any]) -> Simulation:
    """Return the experiment with changes, applied in order.

    Raises:
        ConfigError: the message names the variant and field, the value given and the values allowed.
    """
    with prefix_errors_with_variant(label):
        simulation = config.build(
            Simulation, functools.reduce(merge_changes, changes, tree), "experiment", named=False
        )
    assert isinstance(simulation, Simulation)
    return simulation
