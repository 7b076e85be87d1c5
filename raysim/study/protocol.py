"""A paragraph for a paper that says how a study was run. Its numbers come from the runs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from raysim import spec
from raysim.core.common.equality import same
from raysim.core.plugin import fields_of
from raysim.report.tables import all_tables, has_diverged
from raysim.report.targets import in_words
from raysim.report.units import count_text, label
from raysim.simulation import Simulation
from raysim.spec.fields import value_text
from raysim.stored.origin import version
from raysim.study.differences import LEVEL
from raysim.study.study_tables import StudyTables

_OF_FILES = ("root", "download", "path", "folder")
"""Fields that say where an author keeps the data."""


def join_words(words: Iterable[str], last: str = "and") -> str:
    """Return the distinct words as "a, b and c"."""
    *others, final = dict.fromkeys(words)
    return f"{', '.join(others)} {last} {final}" if others else final


def span_text(numbers: Iterable[float]) -> str:
    """Return "16", or "16 to 24"."""
    ordered = sorted(numbers)
    return join_words((f"{ordered[0]:,.0f}", f"{ordered[-1]:,.0f}"), "to")


def describe_protocol(study: StudyTables, tuning: str) -> str:
    """Return the paragraph as plain text, given the sentences on tuning."""
    software = f"Simulated with raysim {version('raysim')}."
    return " ".join([*_on_task(study), tuning, *_on_results(study), *_on_derived(study), software])


def _on_task(study: StudyTables) -> Iterator[str]:
    grid = study.layout
    either = lambda describe: join_words((describe(study.variants[each]) for each in study.runs), "or")
    axes = " × ".join(f"{name} ({', '.join(levels)})" for name, levels in grid.axes.items())
    conditions = (
        f" under {count_text(len(grid.conditions), 'condition')}: {axes or join_words(grid.conditions)}"
    )
    yield f"We compare {join_words(grid.variants)}{conditions if study.grid else ''}."
    partitions = either(lambda e: _part_text(e.partition))
    yield f"The data are {either(lambda e: _part_text(e.data))}, with the partition {partitions}."
    yield f"The model is {either(lambda e: _part_text(e.model))}."
    yield f"A round has {either(_cohort_text)} of the clients, and each trains {either(_training_text)}."
    rounds = [table["round"].iloc[-1] for table in all_tables(study.curves) if not has_diverged(table)]
    if rounds:
        yield f"Runs have {span_text(rounds)} rounds."


def _part_text(part: Any) -> str:
    """Return a component's name with the plain values that the user has set."""
    defaults = spec.defaults(part)
    values = {f.name: getattr(part, f.name) for f in fields_of(type(part)) if f.name not in _OF_FILES}
    is_number = lambda value: isinstance(value, (int, float))
    is_plain = lambda v: is_number(v) or (isinstance(v, tuple) and 0 < len(v) < 9 and all(map(is_number, v)))
    is_told = lambda name, v: (
        is_plain(v) and (name in ("clients", "hidden", "alpha") or not same(v, defaults.get(name)))
    )
    fields = ", ".join(
        f"{name} {value_text(list(v) if isinstance(v, tuple) else v)}"
        for name, v in values.items()
        if is_told(name, v)
    )
    return f"{type(part).__name__} ({fields})" if fields else type(part).__name__


def _cohort_text(experiment: Simulation) -> str:
    cohort = experiment.cohort
    if cohort is None:
        return "all"
    return f"{100 * cohort:g} %" if isinstance(cohort, float) else f"{cohort:,}"


def _training_text(experiment: Simulation) -> str:
    local = experiment.local
    if local.train is not None:
        return "by a custom function"
    work = count_text(local.epochs or 1, "epoch") if local.steps is None else count_text(local.steps, "step")
    batches = f"batches of {local.examples_per_step:,}" if local.examples_per_step else "full batches"
    length = f"the time of {work}" if local.work == "equal time" else work
    return f"for {length} of {type(local.optimizer).__name__} with {batches}"


def _on_results(study: StudyTables) -> Iterator[str]:
    tables = all_tables(study.runs)
    seeds = [len(each) for each in study.runs.values()]
    what = label(study.main_column())
    what = f"{what} until {in_words(study.target)}" if study.target else f"final {what}"
    how = f"as mean ± standard deviation of {span_text(seeds)} seeds" if max(seeds) > 1 else "for one seed"
    yield f"We report the {what} {how} (numbered {span_text(table.attrs['seed'] for table in tables)})."
    yield from study.measure_notes()
    yield from study.remarks
    if diverged := sum(map(has_diverged, tables)):
        yield f"Of these {len(tables):,} runs, {diverged:,} diverged."
    if max(seeds) == 1:
        yield "Bold marks the best value; one seed cannot tell a difference from chance."
        return
    yield (
        f"Bold marks the best result and those not significantly worse, by two-sided t-tests at the "
        f"{100 * LEVEL:g} % level, paired where seeds are shared, with Holm's correction for all pairs."
    )
    if study.grid:
        yield f"Wins, ties and losses count these tests against {study.baseline}."


def _on_derived(study: StudyTables) -> Iterator[str]:
    if study.ablations:
        yield f"Ablations keep all other settings of {study.ablations.baseline}, and are not tuned."
    if study.sensitivity:
        yield f"The sensitivity of {study.sensitivity.baseline} is measured by changing one value at a time."
