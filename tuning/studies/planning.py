"""Makes the plan of a study from its settings and its folder."""

from __future__ import annotations

import contextlib
import itertools
import warnings
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from raysim._core.common.auto_values import AUTO
from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ResultWarning
from raysim._exchange.rule import Rule
from raysim._experiment import config
from raysim._experiment.method_settings import with_stored_settings
from raysim._experiment.migrations import jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io
from raysim._jobs.event_reporting import notify
from raysim._jobs.study import budgets, comparable_metrics, run_folders
from raysim._jobs.study.ablations import Derived
from raysim._jobs.study.build_compared_experiments import ComparedVariant
from raysim._jobs.study.condition_conflicts import ConditionOverwrite, warn_of_overwrites
from raysim._jobs.study.folder_names import assign_folders, folder_names_by_label
from raysim._jobs.study.stored_cells import StoredCells
from raysim._jobs.study.study_record import read_record
from raysim._jobs.study.variants import require_run_count_limit
from raysim._report.column_formatting import format_count
from raysim.rules.aliases import ALIASES

from ..storage.variants_file import read_variants
from ..variants import study_tuning_phase
from .plan import StudyCell, StudyPlan, StudySettings

TUNED_SEEDS = 15
"""The default of a tuned study that takes one look, as after a written number of trials."""


def draft_plan(settings: StudySettings) -> StudyPlan:
    """Return the plan as far as it is known without a folder and without reading data.

    Raises:
        ConfigError: the settings have a mistake, which thus shows before any tuning.
    """
    tuning = _new_tuning(settings)
    if tuning is not None:
        settings = replace(settings, target=tuning.target, budget=tuning.budget)
    plan = _build_plan(settings, tuning, _comparable_variants(settings))
    plan.best_round_metric()
    return plan


def plan_study(settings: StudySettings, stored: Path | str | None = None) -> StudyPlan:
    """Return the plan to run or to read. Nothing is written.

    Args:
        settings: what the user has asked for.
        stored: the folder whose runs are reused.

    Raises:
        ConfigError: as for ``check_comparison``, or the folder was begun before studies were tuned.
    """
    check_comparison(settings, stored)
    tuning = _new_tuning(_without_unused_spaces(settings))
    variants = _comparable_variants(settings)
    if tuning is None:  # else the winners get it
        variants = comparable_metrics.with_shared_metric(variants)
    plan = _build_plan(settings, tuning, variants)
    if stored is None:
        return plan
    jobs.announce_earlier_release(stored)
    plan = with_folder(plan, stored)
    return plan if tuning is None else _with_stored_seeds(plan, stored)


def with_folder(plan: StudyPlan, stored: Path | str) -> StudyPlan:
    """Return a plan whose cells have the runs and trials of their experiments in a folder, under whichever label."""
    stored_cells = StoredCells(stored, plan.settings.name, plan.list_curve_columns())
    if plan.tuning is None:
        slugs = stored_cells.assign({label: cell.compared for label, cell in plan.cells.items()})
    else:  # the runs of a variant have the name of its tuning
        tuned = plan.tuning.locate(run_folders.run_folder_in_study(stored, run_folders.TUNING))
        slugs = assign_folders(plan.cells, {slug: label for label, slug in tuned.items()}, lambda *_: None)
    cells = {label: replace(cell, slug=slugs[label]) for label, cell in plan.cells.items()}
    return replace(plan, cells=cells, stored=stored, stored_cells=stored_cells, usual_slugs=slugs)


def _with_stored_seeds(plan: StudyPlan, stored: Path | str) -> StudyPlan:
    """Return the plan of a tuned study with the seeds that its folder has, unless its looks decide on them."""
    if jobs.read_start(stored).precedes_tuned_studies:
        raise ConfigError(
            f"The study in {stored} began with study.tune=null, and is tuned now. Add that setting to continue it, or "
            "choose another --folder."
        )
    precedes_looks = jobs.read_start(
        run_folders.run_folder_in_study(stored, run_folders.TUNING)
    ).precedes_looks
    if precedes_looks:
        plan = replace(plan, default_seeds=TUNED_SEEDS)
    if plan.settings.seeds or plan.takes_looks:
        return plan
    record = read_record(stored)
    if record and record.seeds:
        plan = replace(plan, default_seeds=record.seeds)
    elif precedes_looks:
        slugs = [cell.slug for cell in plan.cells.values()]
        plan = replace(plan, default_seeds=jobs.count_stored_seeds(stored, slugs))
    if plan.seeds == TUNED_SEEDS:
        return plan
    notice = (
        f"The study in {stored} keeps its {format_count(plan.seeds, 'seed')}. "
        f"For {TUNED_SEEDS}, add --seeds {TUNED_SEEDS}."
    )
    return replace(plan, notices=(notice,))


def edit_plan(plan: StudyPlan, settings: StudySettings) -> StudyPlan:
    """Return a plan with other settings. A variant that is still the plan's own experiment keeps its cells."""
    planned = plan.variants()
    kept = {label for label, each in settings.variants.items() if each is planned.get(label)}
    given = {**settings.variants, **{label: plan.settings.variants[label] for label in kept}}
    settings = replace(settings, variants=given)
    known = {cell.label: cell for label in kept for cell in plan.family(label)}
    compared = {label: ComparedVariant(each) for label, each in given.items()}
    return replace(plan, settings=settings, cells=_build_cells(settings, compared, known))


def check_comparison(settings: StudySettings, stored: Path | str | None) -> None:
    """Refuse a study whose variants are not what their labels say, and warn of other differences that are lost.

    Raises:
        ConfigError: two variants are copies or lose their uplinks, and the folder was not begun with them.
    """
    found = _find_erasing_condition(settings) or _find_mislabelled_copy(settings)
    if found is None:
        warn_of_overwrites(settings.overwrites)
        return
    labels, finding = found
    if stored is None or not _has_runs(settings, labels, stored):
        raise ConfigError(finding)
    warnings.warn(
        f"The study in {stored} goes on as it was begun, but its comparison is wrong. {finding} "
        "Then compute it again with --fresh (in Python: fresh=True).",
        ResultWarning,
        stacklevel=1,
    )


def _find_erasing_condition(settings: StudySettings) -> tuple[tuple[str, str], str] | None:
    """Return two cells that a condition makes equal or deprives of their uplinks, and a message with the cure."""
    erased = next((each for each in settings.overwrites if _makes_cells_identical(each, settings)), None)
    effect = "So both are the same experiment under it."
    if erased is None:
        erased = next(
            (each for each in settings.overwrites if "uplink" in each.fields and not each.is_removal), None
        )
        effect = "So they lose their own compressors, attacks or mechanisms under it."
    return None if erased is None else (erased.labels, f"{erased.describe()} {effect} {erased.suggest_fix()}")


def _find_mislabelled_copy(settings: StudySettings) -> tuple[tuple[str, str], str] | None:
    """Return a variant that only has the name of another rule, the one that it copies, and a message with the cure."""
    rules = {name: alias.rule for name, alias in ALIASES.items()} | config.classes(Rule)
    spaces = (settings.tune or {}).get("variants", {})
    for label, own in settings.variants.items():
        rule = rules.get(label)
        if not rule or (type(own.rule) is rule and not (label in ALIASES and ALIASES[label].server)):
            continue
        for twin, each in settings.variants.items():
            if (
                twin != label
                and values_equal(each, own)
                and values_equal(spaces.get(twin), spaces.get(label))
            ):
                return (label, twin), (
                    f"The variants {label!r} and {twin!r} are the same experiment, since a label changes nothing. "
                    f"Write {label}: {{rule: {label}}}."
                )
    return None


def _makes_cells_identical(overwrite: ConditionOverwrite, settings: StudySettings) -> bool:
    """Return whether nothing tells two cells apart, although their condition is no control."""
    first, second = overwrite.labels
    spaces = (settings.tune or {}).get("variants", {})
    if overwrite.is_removal or not values_equal(spaces.get(first), spaces.get(second)):
        return False
    return values_equal(
        settings.variants[first].replaced(name=""), settings.variants[second].replaced(name="")
    )


def _has_runs(settings: StudySettings, labels: Sequence[str], stored: Path | str) -> bool:
    """Return whether a folder holds the tuning of these labels, or their first runs as the settings have them."""
    variants = _comparable_variants(settings)
    return all(
        (settings.tune is not None and file_io.text(stored, f"{run_folders.TUNING}/{slug}/sweep.yaml"))
        or run_folders.folder_holds_experiment(
            run_folders.run_folder_in_study(stored, f"{slug}-{variants[label].seed}"), variants[label]
        )
        for label, slug in _read_slugs(labels, stored).items()
    )


def _new_tuning(settings: StudySettings) -> study_tuning_phase.StudyTuning | None:
    if settings.tune is None:
        return None
    return study_tuning_phase.StudyTuning(
        settings.name, settings.tune, target=settings.target, budget=settings.budget, grid=settings.grid
    )


def _without_unused_spaces(settings: StudySettings) -> StudySettings:
    """Return the settings without the search spaces of variants that the user has removed."""
    if settings.tune is None:
        return settings
    spaces = {
        label: own for label, own in settings.tune.get("variants", {}).items() if label in settings.variants
    }
    return replace(settings, tune=settings.tune | {"variants": spaces})


def _comparable_variants(settings: StudySettings) -> dict[str, Simulation]:
    """Return the given experiments within the budget; with a target, they are evaluated in the same rounds."""
    variants = _with_same_client_tests(settings)
    if settings.target:
        variants = comparable_metrics.with_same_evaluations(variants)
    return budgets.limit_all_to_budget(variants, settings.budget)


def _with_same_client_tests(settings: StudySettings) -> dict[str, Simulation]:
    derived = [
        each.experiment(settings.variants[start])
        for condition, each in itertools.product(settings.layout.conditions, settings.derived)
        if (start := settings.layout.label(each.of, condition)) in settings.variants
    ]
    return comparable_metrics.with_same_client_tests(settings.variants, derived)


def _build_plan(
    settings: StudySettings,
    tuning: study_tuning_phase.StudyTuning | None,
    variants: Mapping[str, Simulation],
) -> StudyPlan:
    """Return the plan that tunes and runs these variants."""
    if tuning is not None:
        tuning.prepare(variants)
    compared = {label: ComparedVariant(each) for label, each in variants.items()}
    plan = StudyPlan(settings, _build_cells(settings, compared, known={}), tuning)
    if tuning is not None:
        plan = replace(plan, default_seeds=None if tuning.takes_looks else TUNED_SEEDS)
    require_run_count_limit("This study", len(plan.cells), plan.seeds)
    return plan


def _build_cells(
    settings: StudySettings, variants: Mapping[str, ComparedVariant], known: Mapping[str, StudyCell]
) -> dict[str, StudyCell]:
    """Return the cells of the variants and of what is derived from them; those that are known stay as they are."""
    layout = settings.layout
    replace(
        layout, variants=(*layout.variants, *(each.name for each in settings.derived))
    ).require_distinct_labels()
    names = {label: variant for label, _, variant in layout.cells()}
    origins = {
        layout.label(derived.name, condition): (start, derived)
        for condition, derived in itertools.product(layout.conditions, settings.derived)
        if (start := layout.label(derived.of, condition)) in variants
    }
    cells: dict[str, StudyCell] = {}
    for label, slug in folder_names_by_label([*variants, *origins]).items():
        if label in known:
            cells[label] = known[label]
        elif label in origins:
            start, derived = origins[label]
            compared = _derive_variant(cells[start].compared, derived, settings)
            cells[label] = StudyCell(
                label, derived.name, slug, compared, compared.written, origin=origins[label]
            )
        else:
            compared = variants[label]
            cells[label] = StudyCell(label, names.get(label, label), slug, compared, compared.written)
    return cells


def _derive_variant(start: ComparedVariant, derived: Derived, settings: StudySettings) -> ComparedVariant:
    return replace(start, written=budgets.limit_to_budget(derived.experiment(start.written), settings.budget))


# ---- once the values are chosen ------------------------------------------------------------------------------------


def complete_cells(plan: StudyPlan, labels: Sequence[str]) -> dict[str, StudyCell]:
    """Return the cells of some variants and their families, with chosen values, lengths and folders.

    The searches of these variants must have ended. A length under a budget may take a pilot run.
    """
    cells = {}
    for label, chosen in _with_tuned_hyperparameters(plan, labels).items():
        for cell in plan.family(label):
            compared = chosen
            if cell.origin is not None:
                compared = _derive_variant(chosen, cell.origin[1], plan.settings)
            cells[cell.label] = _complete_cell(plan, cell, compared)
    return cells


def _with_tuned_hyperparameters(plan: StudyPlan, labels: Sequence[str]) -> dict[str, ComparedVariant]:
    variants = {label: plan.cells[label].compared for label in labels}
    if plan.tuning is None or not labels:
        return variants
    winners = {label: plan.tuning.winner(label) for label in labels}
    measured = comparable_metrics.with_shared_metric({**plan.settings.variants, **winners})
    return {
        label: replace(
            variant,
            written=measured[label],
            end=plan.tuning.best_round_truncator(label),
        )
        for label, variant in variants.items()
    }


def _complete_cell(plan: StudyPlan, cell: StudyCell, compared: ComparedVariant) -> StudyCell:
    """Return a cell with its lengths, and with folders that hold no runs with other values."""
    slug = cell.slug
    seeds = plan.seeds_of(cell.label)
    if plan.stored_cells and plan.tuning:
        usual = plan.usual_slugs
        slug = plan.stored_cells.choose(
            cell.label, compared, usual[cell.label], plan.tuning.tuned_paths(), set(usual.values())
        )
    if plan.stored is not None:
        compared.read_stored_lengths(plan.stored, slug, seeds)
    if lengths := compared.measure_run_lengths(seeds):
        rounds = " or ".join(f"{each:,}" for each in lengths)
        line = f'"{cell.label}" has {rounds} rounds within its budget.'
        if compared.is_adjusted_to_budget:
            line += " Noise and schedules are planned for them."
        notify(line)
    return replace(cell, slug=slug, compared=compared, experiment=compared.experiment(compared.written.seed))


# ---- reading a folder ----------------------------------------------------------------------------------------------


def _read_slugs(labels: Collection[str], stored: Path | str) -> dict[str, str]:
    """Return the folders that some labels had when the study last ran, or else their usual ones."""
    record = read_record(stored)
    known = {label: cell.folder for label, cell in record.cells.items()} if record else {}
    with contextlib.suppress(ConfigError):  # it is not tuned
        known |= read_variants(run_folders.run_folder_in_study(stored, run_folders.TUNING)).folders
    return {label: known.get(label) or usual for label, usual in folder_names_by_label(labels).items()}


def settings_as_stored(settings: StudySettings, stored: Path | str) -> StudySettings:
    """Return the settings to read a folder with: where a default has changed since, the variants have the old one."""
    variants, compared = dict(settings.variants), _with_same_client_tests(settings)
    for label, slug in _read_slugs(variants, stored).items():
        files = (f"{run_folders.TUNING}/{slug}/sweep.yaml", f"{slug}-{variants[label].seed}/experiment.yaml")
        if text := next(filter(None, (file_io.text(stored, file) for file in files)), None):
            tree = config.read_yaml(text)
            if "sweep" in tree and tree.get("evaluation"):  # trials hold out more than the compared runs
                tree["evaluation"]["validation"] = AUTO
            if compared[label] is not variants[label]:  # a share that follows the other variants
                share = (tree.get("evaluation") or {}).get("test", 0.0)
                variants[label] = variants[label].replaced({"evaluation.test": share})
            # A copy chooses again the settings that follow the stored ones.
            variants[label] = with_stored_settings(variants[label], tree).replaced()
    return replace(settings, variants=variants)
