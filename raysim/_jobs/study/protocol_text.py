"""Paragraphs for a paper that say how a study was run. Their numbers come from the runs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from raysim._experiment.simulation import Simulation
from raysim._jobs.study.settings_in_prose import (
    describe_settings,
    join_words,
)
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.verdict import describe_test_procedure
from raysim._report.column_formatting import format_count, label
from raysim._report.cost_to_target import in_words
from raysim._report.run_tables import all_metric_tables, has_diverged

_IN_PROSE = ("cohort", "rounds", "seed", "local.steps", "local.epochs", "local.batch_size")


def format_range(numbers: Iterable[float]) -> str:
    """Return "16", or "16 to 24"."""
    ordered = sorted(numbers)
    return join_words((f"{ordered[0]:,.0f}", f"{ordered[-1]:,.0f}"), "to")


def describe_protocol(study: StudyTables) -> list[str]:
    """Return paragraphs of plain text on the task, the tuning and the results."""
    if not study.look:
        return [
            "This folder has no record of the protocol yet. Run the study to its end; no run is repeated."
        ]
    tuning = study.tuning.protocol if study.tuning else "Nothing is tuned."
    paragraphs = (
        _describe_task(study),
        [tuning, *_describe_derived_variants(study)],
        _describe_results(study),
    )
    return [" ".join(sentences) for sentences in paragraphs]


def _describe_task(study: StudyTables) -> Iterator[str]:
    grid = study.layout
    cells = {name: study.cell(name) for name in study.runs}
    axes = " × ".join(f"{name} ({', '.join(levels)})" for name, levels in grid.axes.items())
    conditions = (
        f" under {format_count(len(grid.conditions), 'condition')}: {axes or join_words(grid.conditions)}"
    )
    yield f"We compare {join_words(grid.variants)}{conditions if study.grid else ''}."
    cohorts = join_words((each.cohort for each in cells.values()), "or")
    training = join_words((each.training for each in cells.values()), "or")
    yield f"In each round, {cohorts} of the clients take part, and each trains {training}."
    rounds = [table["round"].iloc[-1] for table in all_metric_tables(study.curves) if not has_diverged(table)]
    if rounds:
        yield f"Runs have {format_range(rounds)} round{'' if max(rounds) == 1 else 's'}."
    yield from describe_settings({name: each.settings for name, each in cells.items()}, grid, told=_IN_PROSE)
    yield f"We simulate all runs with raysim {study.release}, whose defaults hold for all other settings."


def describe_cohort(experiment: Simulation) -> str:
    """Return how many clients take part in a round."""
    cohort = experiment.cohort
    if cohort is None:
        return "all"
    return f"{100 * cohort:g} %" if isinstance(cohort, float) else f"{cohort:,}"


def describe_training(experiment: Simulation) -> str:
    """Return how a client trains in a round."""
    local = experiment.local
    if local.train is not None:
        return "by a custom function"
    work = (
        format_count(local.epochs or 1, "epoch") if local.steps is None else format_count(local.steps, "step")
    )
    batches = f"batches of {local.examples_per_step:,}" if local.examples_per_step else "full batches"
    length = f"the time of {work}" if local.work == "equal time" else work
    return f"for {length} of {type(local.optimizer).__name__} with {batches}"


def _describe_results(study: StudyTables) -> Iterator[str]:
    tables = all_metric_tables(study.runs)
    seeds = [len(each) for each in study.runs.values()]
    what = label(study.main_column())
    what = f"{what} until {in_words(study.target)}" if study.target else f"final {what}"
    how = f"as mean ± standard deviation of {format_range(seeds)} seeds" if max(seeds) > 1 else "for one seed"
    yield f"We report the {what} {how} (numbered {format_range(table.attrs['seed'] for table in tables)})."
    yield from study.notes_on_values()
    yield from study.remarks
    if diverged := sum(map(has_diverged, tables)):
        yield f"Of these {len(tables):,} runs, {diverged:,} diverged."
    if max(seeds) == 1:
        yield "Bold marks the best value; one seed cannot tell a difference from chance."
        return
    if len(study.layout.variants) == 1:
        return
    tests = study.tests(study.main_column())
    yield from describe_test_procedure(tests)
    if study.is_tuned:
        yield "A variant never loses to its own special case."
    if study.target and any(sample.headroom.sd for sample in tests.samples.values()):
        yield (
            "A target is seen only at evaluations. So the headroom's standard deviation is at least half the relative "
            "step between two, and if variants are evaluated in different rounds, at least the log ratio of the cost "
            "to the least one possible."
        )
    yield "Bold marks the best mean, and results that it does not beat are underlined."
    if study.grid:
        yield f"The table counts the answers against {study.baseline}."


def _describe_derived_variants(study: StudyTables) -> Iterator[str]:
    if study.ablations:
        yield f"Ablations keep all other settings of {study.ablations.baseline}, and are not tuned."
        for each in study.ablations.derived:
            yield f"The ablation {each.name} has {each.changes}."
    if study.sensitivity:
        yield f"The sensitivity of {study.sensitivity.baseline} is measured by changing one value at a time."
