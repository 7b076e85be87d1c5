"""Builds the sweep of each variant, so that all of them rank by the same measure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim._core.files.file_paths import anchor_paths
from raysim._core.plugin import ConfigError, shown
from raysim._core.user_code.import_paths import looked_for_in
from raysim._core.user_code.search_folders import code_places
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._experiment.config.sweep_overrides import read_tree
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.comparable_metrics import have_different_losses, shared_metric, with_same_evaluations
from raysim._jobs.study.run_folders import slugs
from raysim._jobs.study.variants import LABEL, naming_variant, require_few
from raysim._report import run_scoring
from raysim._report.headline_metric import intended_column

from ..ray_tune.user_objects import with_own_terms
from ..search.default_ranges import declared_spaces, fields_to_tune, number_inside
from ..sweeps.definition import SweepDefinition, base_experiment
from ..sweeps.sweep_config import SAMPLES, SweepConfig, read_block, read_over, with_spaces

Definitions = dict[str, SweepDefinition]


def of_text(text: str, overrides: list[str], name: str, folder: Path | None) -> tuple[str, Definitions]:
    """Return the name of the sweep in a YAML text, and its variants; see ``SweepDefinition.from_yaml``."""
    tree = read_tree(text, overrides)
    block = read_block(tree.pop("sweep"))
    config.name_it(tree, name, "sweep")
    experiments = {}
    spaces = {}
    with looked_for_in(*([] if folder is None else [folder]), *code_places(text, folder or "")):
        for label, changes, own in _split_variants(block):
            with naming_variant(label):
                base = base_experiment(
                    merge_changes(tree, changes), block.over | own, block.search == "adaptive"
                )
            experiments[label] = base if folder is None else anchor_paths(base, folder)
            spaces[label] = own
        experiments = _align_evaluations(experiments, block.at)
        return str(tree["name"]), of_experiments(str(tree["name"]), experiments, block, spaces, folder)


def of_experiment(experiment: Simulation, fields: dict[str, Any]) -> Definitions:
    """Return the variants of a sweep with these fields of the block."""
    block = read_block(fields)
    experiments = {}
    spaces = {}
    for label, changes, own in _split_variants(block):
        with naming_variant(label):
            experiments[label] = changes if isinstance(changes, Simulation) else experiment.replaced(changes)
        spaces[label] = own
    return of_experiments(
        experiment.name or "sweep", _align_evaluations(experiments, block.at), block, spaces
    )


def _align_evaluations(experiments: dict[str, Simulation], at: run_scoring.At) -> dict[str, Simulation]:
    """Return the experiments with the same rounds of evaluation, if they are ranked at a target."""
    return with_same_evaluations(experiments) if run_scoring.target_of(at) else experiments


def _split_variants(block: SweepConfig) -> Iterator[tuple[str, Any, dict[str, Any]]]:
    """Yield each variant's label, its changes or whole experiment, and its own spaces."""
    require_few("This sweep", len(block.variants), block.seeds)
    for label, changes in block.variants.items():
        if len(label) > LABEL:
            raise ConfigError(f"Variant {shown(label)} needs a label of {LABEL} characters at most.")
        if isinstance(changes, Simulation):
            yield label, changes, {}
        elif isinstance(changes, dict):
            others = {path: value for path, value in changes.items() if path != "over"}
            yield label, others, own_spaces(label, changes.get("over"))
        else:
            raise ConfigError(
                f"Variant {label!r} must be a mapping of changes to the experiment, such as {{rule: FedProx}} or "
                f"{{over: {{rule.mu: [0.01, 0.1]}}}}, got {shown(changes)}."
            )


def own_spaces(label: str, over: Any) -> dict[str, Any]:
    """Return a variant's ``over`` as a mapping."""
    spaces = with_own_terms({"over": read_over(over or {})})["over"]
    if not isinstance(spaces, dict):
        raise ConfigError(
            f"Variant {label!r}: over must be spaces by dotted path, or a list of such paths, got {shown(over)}."
        )
    return spaces


def of_experiments(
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
    require_few("This sweep", len(experiments) * block.sample_count, block.seeds)
    folders = slugs(list(experiments))
    block = _with_common_metric(block, list(experiments.values()))
    made = {}
    for label, experiment in experiments.items():
        with naming_variant(label):
            over = spaces_of(experiment, block, spaces.get(label, {}), adds_declared)
            made[label] = SweepDefinition(
                experiment,
                with_spaces(block, over),
                f"{name}-{folders[label]}",
                folder,
                may_vary_nothing=True,
            )
            written = {number_inside(experiment, path) for path in block.over | spaces.get(label, {})}
            made[label].declared = over.keys() - written
    runs = (
        block.count_runs(SAMPLES) if each.block.is_open_ended else each.outline.total
        for each in made.values()
    )
    require_few("This sweep", sum(runs) // block.seeds, block.seeds)
    if len({each.block.metric.startswith("val_") for each in made.values()}) > 1:
        raise ConfigError(
            "Only some variants hold validation examples out, so they would be ranked on different examples. Give all "
            "of them the same evaluation.validation."
        )
    return made


def spaces_of(
    experiment: Simulation, block: SweepConfig, own: dict[str, Any], adds_declared: bool
) -> dict[str, Any]:
    """Return the spaces of one variant as they are written; see ``of_experiments``."""
    # A schedule has one name in ``over``, whether a user or a part names it.
    written = {
        number_inside(experiment, path) if isinstance(space, str | None) else path: space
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
        shared = shared_metric(experiments)
        metric = metric.replace("loss", shared) if isinstance(shared, str) else metric
    target = run_scoring.target_of(block.at)
    at = (
        {intended_column(column, experiments): value for column, value in target.items()}
        if target
        else block.at
    )
    mode = block.mode if metric == block.metric else None
    return replace(block, metric=intended_column(metric, experiments), at=at, mode=mode)
