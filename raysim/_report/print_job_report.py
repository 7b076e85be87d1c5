"""Prints a job's report in a terminal, so that it ends with the main table and the verdict."""

from __future__ import annotations

import bisect
from collections.abc import Callable, Sequence

from rich.console import Console, Group, RenderableType
from rich.text import Text

from raysim._report.job_report_data import JobReport

LINES = 40
WIDTH = 100
"""Lines are counted at this width, so that the content does not depend on the terminal."""
MIN_ROWS = 5
MIN_CAUTIONS = 4


def print_job_summary(report: JobReport, heading: Sequence[str] = (), details: bool = False) -> None:
    """Print some lines, such as the written files, and then as much of a report as fits; with ``details`` all."""
    if details:
        parts = [*report.details, *report.tables, *map(Text, report.notes), _render_table_and_verdict(report)]
    else:
        parts = _report_sections_that_fit(report, LINES - _count_rendered_lines(*map(Text, heading)))
    console = Console(highlight=False)
    for line in heading:
        console.print(Text(line), soft_wrap=True)  # paths stay whole
    console.print(Group(*parts))


def _report_sections_that_fit(report: JobReport, room: int) -> list[RenderableType]:
    hint = Text("Add --details for the whole report.", style="dim")
    room -= 1
    all_rows = len(report.table.rows) if report.table else 0
    rows = min(all_rows, LINES)
    cautions = len(report.cautions)
    if _count_rendered_lines(_render_table_and_verdict(report, rows)) > room:
        rows = _largest_count_that_fits(
            range(MIN_ROWS, rows), room, lambda count: _render_table_and_verdict(report, count)
        )
        counts = range(MIN_CAUTIONS, cautions + 1)
        cautions = _largest_count_that_fits(
            counts, room, lambda count: _render_table_and_verdict(report, rows, count)
        )
    ending = _render_table_and_verdict(report, rows, cautions)
    room -= _count_rendered_lines(ending)
    further = [*map(Text, report.notes), *report.tables]
    shown: list[RenderableType] = []
    for part in further:
        room -= _count_rendered_lines(part)
        if room < 0:
            break
        shown.append(part)
    if report.details or len(shown) < len(further) or rows < all_rows:
        shown.insert(0, hint)
    return [*shown, ending]


def _largest_count_that_fits(counts: range, room: int, render: Callable[[int], RenderableType]) -> int:
    """Return the largest count whose output has at most ``room`` lines, or else the start of the range."""
    fitting = bisect.bisect_right(counts, room, key=lambda count: _count_rendered_lines(render(count)))
    return counts.start + max(0, fitting - 1)


def _render_table_and_verdict(
    report: JobReport, max_rows: int | None = None, max_cautions: int | None = None
) -> Group:
    cautions = list(report.cautions[:max_cautions])
    if more := len(report.cautions) - len(cautions):
        cautions.append(f"There are further cautions; --details shows the other {more}.")
    parts: list[RenderableType] = [Text(text, style="yellow") for text in cautions]
    if report.table:
        parts += ["", report.table.shorten(max_rows or len(report.table.rows))]
    return Group(*parts, Text(report.verdict, style="bold"))


def _count_rendered_lines(*parts: RenderableType) -> int:
    return len(Console(width=WIDTH, height=LINES).render_lines(Group(*parts), pad=False))
