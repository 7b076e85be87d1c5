"""A report has the numbers of its job's tables and figures, and fits a terminal and a notebook."""

import inspect
import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._report.formatted_table import WrittenTable
from raysim._report.job_report_data import JobReport
from raysim._report.print_job_report import print_job_summary
from tests.jobs.study.small import EXPERIMENT, TEXT
from tests.support.commands import call
from tuning import papers

pytestmark = pytest.mark.filterwarnings("ignore:.*too few examples to hold one out")

BASE = rs.Study.from_yaml(TEXT).variants["plain"]
RATES = {"local.optimizer.lr": [0.01, 0.03, 0.1]}
LONG = WrittenTable(
    "long", ("name", "value"), tuple((f"row {i}", "1") for i in range(60)), frozenset({(50, 1)})
)


@pytest.fixture(autouse=True)
def wide_terminal(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "100")


def printed_lines(report, capsys, details=False):
    capsys.readouterr()
    print_job_summary(report, ["Files: a.png"], details)
    return capsys.readouterr().out.splitlines()


def test_a_long_answer_keeps_its_best_row_and_its_cautions_within_40_lines(capsys):
    report = JobReport("study", "s", "[bold]It wins.", LONG, cautions=("A run failed.",), tables=(LONG,))
    lines = printed_lines(report, capsys)
    assert len(lines) == 40
    assert lines[-1] == "[bold]It wins."
    assert "A run failed." in lines
    assert any("row 50" in line for line in lines)
    assert len(printed_lines(report, capsys, details=True)) > 120
    lines = printed_lines(replace(report, cautions=tuple(map(str, range(40)))), capsys)
    assert len(lines) == 40
    assert any("further cautions" in line for line in lines)


@pytest.mark.slow
@pytest.mark.usefixtures("blank_figures")
def test_a_study_of_a_papers_shape_ends_with_its_whole_table_and_says_each_caution_once(capsys):
    Path("paper.YAML").write_text(f"""{EXPERIMENT}study:
  variants: {{FedAvg: , FedProx: {{rule: FedProx}}, ours: {{local.steps: 4}}}}
  conditions:
    batch size: {{small: {{local.batch_size: 2}}, large: {{local.batch_size: 8}}}}
    participation: {{low: {{cohort: 2}}, high: {{cohort: 4}}}}
  tune: {{over: {{local.optimizer.lr: [0.001, 0.003, 0.01]}}, search: random}}
  seeds: 2
""")
    assert call("compare", "paper.YAML", "rounds=1", "--out", "paper") == 0
    answer = capsys.readouterr().out.partition("Files: ")[2]
    report = rs.read_report("runs/paper")
    assert len(answer.splitlines()) <= 40
    assert " ".join(answer.split()).endswith(report.verdict)
    assert all(cell in answer for row in report.table.rows for cell in row)
    assert answer.count("at the edge") == 1
    assert answer.startswith("paper.png  paper-tuning.png  runs/paper/report.txt\n")
    assert "--out paper/" in answer
    assert (1, 2, ("FedProx-small-high-0", "FedProx-small-high-1")) in report.table.runs
    assert sum(group.kind == "search" for group in report.figures) == 12


@pytest.mark.parametrize("option", [("--metric", "test_accuracy"), ("--against", "round,bitz")])
def test_a_wrong_column_is_refused_before_any_run(option, capsys):
    Path("s.yaml").write_text(TEXT)
    assert call("compare", "s.yaml", *option) == 2
    assert option[1].rpartition(",")[2] in capsys.readouterr().err
    assert not Path("runs").exists()


def test_a_studys_charts_are_the_curves_of_its_figure():
    study = rs.Study.from_yaml(TEXT, ["study.plot={metric: accuracy, against: bits_up}"]).run(None)
    [chart] = study.report().figures[0].charts
    [panel] = study.figure().axes
    assert (chart.x.title, chart.y.title) == (panel.get_xlabel(), panel.get_ylabel())
    for series, line in zip(chart.series, panel.lines, strict=True):
        np.testing.assert_allclose(
            [series.xs, series.ys], line.get_data(), rtol=1e-5
        )  # six digits are stored
        finals = [100 * table["accuracy"].iloc[-1] for table in study.runs[series.label]]
        assert [series.low[-1], series.high[-1]] == pytest.approx(sorted(finals), rel=1e-5)


def test_diverged_runs_are_named_and_labels_stay_text():
    variants = {"<i>": BASE, "$\beta$": BASE.replaced({"local.optimizer.lr": 1e38})}
    report = rs.Study("s", variants).run(None).report()
    assert report.verdict == 'Best by test loss: "<i>". One seed cannot tell a difference from chance.'
    assert r'"$\beta$" diverged' in report.cautions[0]
    assert "<i>" not in report.html()
    assert JobReport.from_json(report.to_json()) == report


@pytest.mark.slow
def test_times_to_a_target_are_charted_against_bandwidth():
    changes = ["devices={bandwidths: [1.0e+5, 1.0e+7]}", "study.plot={against: bandwidth}"]
    study = rs.Study.from_yaml(TEXT, [*changes, "study.target={loss: 2.35}"]).run(None)
    [chart] = study.report().figures[0].charts
    line = study.figure().axes[0].lines[0]
    np.testing.assert_allclose([chart.series[0].xs, chart.series[0].ys], line.get_data(), rtol=1e-5)


def test_a_sweep_shows_step_size_by_batch_size():
    found = rs.tuning.sweep(BASE, {"local.batch_size": [4, 8], **RATES}, folder=None)
    report = found.report()
    means = found.table().pivot(index="local.optimizer.lr", columns="local.batch_size", values="val_loss")
    *lines, best = report.figures[0].charts[0].series
    np.testing.assert_allclose([line.ys for line in lines], means.T, rtol=1e-5)
    assert best.xs == (0.1,)
    [grid] = report.tables
    np.testing.assert_allclose(
        np.array(grid.rows, float), means.reset_index(), rtol=1e-3
    )  # four digits are shown
    assert "at the edge" in report.cautions[0]


def test_a_stored_chart_without_the_optional_fields_is_read_and_drawn():
    series = {"label": "trials", "xs": [1, 2], "ys": [0.5, None]}
    chart = {"title": "", "x": {"title": "x"}, "y": {"title": "y"}, "series": [series]}
    stored = json.loads(JobReport("sweep", "s", "").to_json())
    stored["figures"] = [{"kind": "sweep", "title": "t", "charts": [chart]}]
    [line] = JobReport.from_json(json.dumps(stored)).figure().axes[0].lines
    np.testing.assert_equal(line.get_ydata(), [0.5, np.nan])


@pytest.mark.parametrize(
    "text", ["", "[]", '{"kind": "study", "name": "", "verdict": ""}', "[" * 9999], ids=range(4)
)
def test_other_texts_are_no_report(text):
    with pytest.raises(ValueError, match=r"[rR]eport"):
        JobReport.from_json(text)


RESULTS = {
    "Result": lambda: BASE.run(None, progress=False),
    "Study": lambda: rs.Study.from_yaml(TEXT).run(None),
    "JobReport": lambda: rs.Study.from_yaml(TEXT).run(None).report(),
    "Sweep": lambda: rs.tuning.sweep(BASE, RATES, folder=None),
    "VariantSweep": lambda: rs.tuning.sweep(BASE, RATES, variants={"a": {}, "b": {"cohort": 2}}, folder=None),
    "Regimes": lambda: rs.tuning.regimes(
        BASE, along="cohort", values=[2, 4], budget={"rounds": 2}, trials=2, seeds=1
    ),
    "Results": lambda: papers.Paper("A claim.", lambda _: {"a": BASE}, (), seeds=1).run(),
}


def test_every_public_class_with_a_table_or_a_figure_is_among_the_results():
    public = [getattr(module, name) for module in (rs, rs.tuning, papers) for name in module.__all__]
    classes = filter(inspect.isclass, [*public, JobReport])
    assert {each.__name__ for each in classes if {"table", "figure", "plot"} & set(dir(each))} == set(RESULTS)


@pytest.mark.slow
@pytest.mark.parametrize("name", RESULTS)
def test_a_notebook_shows_a_result_as_a_table_with_a_figure(name):
    result = RESULTS[name]()
    assert type(result).__name__ == name
    assert " at 0x" not in repr(result)
    assert len(repr(result)) < 300
    html = result._repr_html_()
    assert html.index("<table") < html.index("<img")
