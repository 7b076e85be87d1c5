"""Folders as studies leave them, written without training."""

import time

from raysim._experiment.storage import file_io
from raysim._experiment.storage.report_files import replace_report_after_job
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series
from raysim._report.formatted_table import WrittenTable
from raysim._report.job_progress_data import FILE, JobProgress, MethodProgress
from raysim._report.job_report_data import JobReport
from tests.tools.web.made_runs import MadeRun, falling, with_fields


def write_progress(folder, state, label="ours", **facts):
    folder.mkdir(parents=True, exist_ok=True)
    now = time.time()
    methods = (MethodProgress(label, phase="tuning"),)
    progress = JobProgress("study", folder.name, state, started=now, updated=now, methods=methods, **facts)
    file_io.folder(folder).write(FILE, progress.to_json())


def write_study(folder, methods=("ours", "theirs"), conditions=("IID",), seeds=2, cautions=()):
    """Write a finished study with curves of 100 points and a search for each cell, and return its report."""
    rows = falling(10)
    runs = [
        (i, j + 1, tuple(f"m{i}-c{j}-{seed}" for seed in range(seeds)))
        for i in range(len(methods))
        for j in range(len(conditions))
    ]
    for _, _, names in runs:
        for seed, name in enumerate(names):
            MadeRun(folder / name, with_fields(seed=seed)).add(rows).end()
    table = WrittenTable(
        title="test loss",
        columns=("method", *conditions),
        rows=tuple(
            (method, *(f"{i}.{j}" for j in range(len(conditions)))) for i, method in enumerate(methods)
        ),
        bold=frozenset({(0, 1)}),
        runs=tuple(runs),
    )
    lines = tuple(_make_curve(method, i) for i, method in enumerate(methods))
    curves = ChartGroup(
        "curves", "curves", tuple(Chart(name, Axis("rounds"), Axis("loss"), lines) for name in conditions)
    )
    points = Series("trials", xs=(0, 0, 1), ys=(0.5, None, 700), style="points")
    trials = Chart("", Axis("rule", ticks=methods[:2]), Axis("loss", high=1), (points,))
    searches = [
        ChartGroup("search", f"{method}, {name}", (trials,)) for method in methods for name in conditions
    ]
    report = JobReport(
        "study", folder.name, f"{methods[0]} wins.", table, cautions=cautions, figures=(curves, *searches)
    )
    with replace_report_after_job(folder, lambda: report):
        write_progress(folder, "finished", ended=seeds * len(runs), total=seeds * len(runs))
    return report


def _make_curve(label, number):
    ys = tuple(round(row["loss"] + number, 5) for row in falling(100))
    low = tuple(0.9 * y for y in ys)
    high = tuple(1.1 * y for y in ys)
    return Series(label, tuple(range(100)), ys, low=low, high=high, colour=number)
