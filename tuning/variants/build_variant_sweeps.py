"""Builds the sweep of each variant, so that all of them rank by the same measure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim._core.files.path_fields import resolve_paths_in_folder
from raysim._core.plugin import ConfigError, shown
from raysim._core.user_code.find_moved_code import candidate_code_folders
from raysim._core.user_code.import_paths import search_modules_in
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.comparable_metrics import (
    have_different_losses,
    loss_independent_metric,
    with_same_client_tests,
    with_same_evaluations,
)
from raysim._jobs.study.folder_names import folder_names_by_label
from raysim._jobs.study.variants import LABEL, prefix_errors_with_variant, require_run_count_limit
from raysim._report import run_scoring
from raysim._report.headline_metric import is_personalised_run, personalised_column_if_needed

from ..ray_tune.inspect_user_tune_objects import convert_tune_objects
from ..search.default_ranges import declared_spaces, fields_to_tune, schedule_base_value_path
from ..sweeps.definition import SweepDefinition, base_experiment
from ..sweeps.sweep_config import (
    SAMPLES,
    SweepConfig,
    config_with_spaces,
    normalise_search_spaces,
    parse_sweep_config,
)
from ..sweeps.sweep_metric import is_validation_open

Definitions = dict[str, SweepDefinition]


def variants_from_yaml(
    text: str, overrides: list[str], name: str, folder: Path | None
) -> tuple[str, Definitions]:
    """Return the name of the sweep in a YAML text, and its variants; see ``SweepDefinition.from_yaml``."""
    tree = read_yaml_with_overrides(text, overrides)
    block = parse_sweep_config(tree.pop("sweep"))
    config.name_it(tree, name, "sweep")
    experiments = {}
    spaces = {}
    with search_modules_in(
        *([] if folder is None else [folder]), *candidate_code_folders(text, folder or "")
    ):
        for label, changes, own in _split_variants(block):
            with prefix_errors_with_variant(label):
                base = base_experiment(
                    merge_changes(tree, changes), block.over | own, block.search == "adaptive"
                )
            experiments[label] = base if folder is None else resolve_paths_in_folder(base, folder)
            spaces[label] = own
        experiments = _align_evaluations(experiments, block.at)
        return str(tree["name"]), define_variant_sweeps(str(tree["name"]), experiments, block, spaces, folder)


def variants_from_experiment(experiment: Simulation, fields: dict[str, Any]) -> Definitions:
    """Return the variants of a sweep with these fields of the block."""
    block = parse_sweep_config(fields)
    experiments = {}
    spaces = {}
    for label, changes, own in _split_variants(block):
        with prefix_errors_with_variant(label):
            experiments[label] = changes if isinstance(changes, Simulation) else experiment.replaced(changes)
        spaces[label] = own
    return define_variant_sweeps(
        experiment.name or "sweep", _align_evaluations(experiments, block.at), block, spaces
    )


def _align_evaluations(experiments: dict[str, Simulation], at: run_scoring.At) -> dict[str, Simulation]:
    """Return the experiments with the same rounds of evaluation, if they are ranked at a target."""
    return with_same_evaluations(experiments) if run_scoring.parse_metric_target(at) else experiments


def _split_variants(block: SweepConfig) -> Iterator[tuple[str, Any, dict[str, Any]]]:
    """Yield each variant's label, its changes or whole experiment, and its own spaces."""
    require_run_count_limit("This sweep", len(block.variants), block.seeds)
    for label, changes in block.variants.items():
        if len(label) > LABEL:
            raise ConfigError(f"Variant {shown(label)} needs a label of {LABEL} characters at most.")
        if isinstance(changes, Simulation):
            yield label, changes, {}
        elif isinstance(changes, dict):
            others = {path: value for path, value in changes.items() if path != "over"}
            yield label, others, parse_variant_spaces(label, changes.get("over"))
        else:
            raise ConfigError(
                f"Variant {label!r} must be a mapping of changes to the experiment, such as {{rule: FedProx}} or "
                f"{{over: {{rule.mu: [0.01, 0.1]}}}}, got {shown(changes)}."
            )


def parse_variant_spaces(label: str, over: Any) -> dict[str, Any]:
    """Return a variant's ``over`` as a mapping."""
    spaces = convert_tune_objects({"over": normalise_search_spaces(over or {})})["over"]
    if not isinstance(spaces, dict):
        raise ConfigError(
            f"Variant {label!r}: over must be spaces by dotted path, or a list of such paths, got {shown(over)}."
        )
    return spaces


def define_variant_sweeps(
    name: str,
    experiments: Mapping[str, Simulation],
    block: SweepConfig,
    spaces: Mapping[str, dict[str, Any]],
    folder: Path | None = None,
    adds_declared: bool = False,
) -> Definitions:
    """Return a sweep for each experiment.

    Args:
        name: that of the whole sweep.
        experiments: the variants by label.
        block: what they share.
        spaces: the spaces that variants have besides, by label; None takes a field out.
        folder: folder of the sweep's file, against which relative paths are resolved.
        adds_declared: tune the fields that the parts declare even if the block names others.

    Raises:
        ConfigError: a variant cannot be swept, or they cannot be compared.
    """
    require_run_count_limit("This sweep", len(experiments) * block.sample_count, block.seeds)
    folders = folder_names_by_label(list(experiments))
    holds_out = all(map(is_validation_open, experiments.values()))  # all or none, so that they rank alike

    def define_all(configurations: list[Simulation]) -> Definitions:
        compared = with_same_client_tests(experiments, configurations)
        common = _with_common_metric(block, [*compared.values(), *configurations])
        made = {}
        for label, experiment in compared.items():
            with prefix_errors_with_variant(label):
                over = variant_search_spaces(experiment, common, spaces.get(label, {}), adds_declared)
                made[label] = SweepDefinition(
                    experiment,
                    config_with_spaces(common, over),
                    f"{name}-{folders[label]}",
                    folder,
                    may_vary_nothing=True,
                    holds_out=holds_out,
                )
                written = {
                    schedule_base_value_path(experiment, path) for path in block.over | spaces.get(label, {})
                }
                made[label].declared = over.keys() - written
                made[label].follows_client_tests = experiment is not experiments[label]
        return made

    made = define_all([])
    personalised = [kind for each in made.values() for kind in each.kinds if is_personalised_run(kind)]
    if personalised and not any(map(is_personalised_run, experiments.values())):  # a space holds the method
        made = define_all(personalised)
    runs = (
        block.count_runs(SAMPLES) if each.block.is_open_ended else each.outline.total
        for each in made.values()
    )
    require_run_count_limit("This sweep", sum(runs) // block.seeds, block.seeds)
    if len({each.block.metric.startswith("val_") for each in made.values()}) > 1:
        raise ConfigError(
            "Only some variants hold validation examples out, so they would be ranked on different examples. Give all "
            "of them the same evaluation.validation."
        )
    return made


def variant_search_spaces(
    experiment: Simulation, block: SweepConfig, own: dict[str, Any], adds_declared: bool
) -> dict[str, Any]:
    """Return the spaces of one variant as they are written; see ``define_variant_sweeps``."""
    # A schedule has one name in ``over``, whether a user or a part names it.
    written = {
        schedule_base_value_path(experiment, path) if isinstance(space, str | None) else path: space
        for path, space in (block.over | own).items()
    }
    declared = {}
    if adds_declared or (block.search == "adaptive" and not block.over):
        declared = declared_spaces(experiment) if written else fields_to_tune(experiment)
    # A space for a whole part replaces the part whose fields were declared.
    declared = {
        path: how for path, how in declared.items() if not any(path.startswith(f"{p}.") for p in written)
    }
    return {path: space for path, space in (declared | written).items() if space is not None}


def _with_common_metric(block: SweepConfig, experiments: list[Simulation]) -> SweepConfig:
    """Rank by the clients' models if any variant is personalised, and by accuracy if the losses differ."""
    metric = block.metric
    if have_different_losses(experiments) and metric.removeprefix("val_") == "loss":
        shared = loss_independent_metric(experiments)
        metric = metric.replace("loss", shared) if isinstance(shared, str) else metric
    target = run_scoring.parse_metric_target(block.at)
    at = (
        {personalised_column_if_needed(column, experiments): value for column, value in target.items()}
        if target
        else block.at
    )
    mode = block.mode if metric == block.metric else None
    return replace(block, metric=personalised_column_if_needed(metric, experiments), at=at, mode=mode)
