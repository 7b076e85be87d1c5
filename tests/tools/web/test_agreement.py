"""The table of runs gives the results of the terminal, also with failed, diverged, stopped and unfinished runs."""

import json
import math

import pytest

import raysim as rs
from tests.tools.web.browser import until
from tests.tools.web.made_runs import MadeRun, row, with_fields
from tests.tools.web.page_content import cells, heads, saved
from tests.tools.web.stored_jobs import LR, write_sweep, write_variant

pytestmark = [pytest.mark.slow, pytest.mark.external]


def test_a_sweep(tmp_path, served):
    good = [2.3, 1.0, 0.5]
    write_sweep(tmp_path / "s", [[good, [2.3, 1.0, 0.6 + i / 10]] for i in range(6)], at={"last": 2})
    log = tmp_path / "s" / "trials.jsonl"
    runs = {(run["trial"], run["seed"]): run for run in map(json.loads, log.read_text().splitlines())}
    runs[0, 1] |= {"status": "failed", "rows": [], "error": "no more"}
    runs[1, 1] |= {"status": "diverged", "rows": [row(0, 2.3), row(1, math.nan)]}
    for seed in (0, 1):
        runs[2, seed] |= {"status": "stopped", "rows": [row(0, 2.3), row(1, 0.1 + seed / 10)]}
    del runs[3, 1]
    log.write_text("".join(f"{json.dumps(run)}\n" for run in runs.values()))
    report = rs.read_report(tmp_path / "s").table
    wanted = [(f"lr={lr}", result) for lr, result, *_ in report.rows]
    assert rs.tuning.Sweep.read(tmp_path / "s").table()[LR].tolist() == [5, 6, 4, 3, 2, 1]
    assert [result for _, result in wanted[4:]] == ["1 of 2 diverged", "1 of 2 failed"]

    watched = served("#folder=s&group=1")
    page = watched.page
    cell = lambda name, head: cells(page, name)[heads(page).index(head)]
    shown = lambda: [(name.removesuffix(", seed 0"), cell(name, "result")) for name in watched.names()]
    until(page, lambda: len(watched.names()) == 6 and "result" in heads(page) and shown() == wanted)
    assert [cell(f"lr={lr}", "last") for lr in (1, 2, 3)] == [
        "1 of 2 failed",
        "1 of 2 diverged",
        "0.1500 ± 0.0707 (stopped)",
    ]


def test_an_unfinished_study(tmp_path, served):
    endings = {
        "ours": [(0.2, "finished"), (0.4, "finished"), (9.0, "failed"), (9.0, "stopped"), (9.0, "running")],
        "theirs": [(0.1, "finished"), (math.nan, "diverged")],
    }
    for variant, (label, runs) in enumerate(endings.items()):
        for seed, (loss, status) in enumerate(runs):
            run = MadeRun(tmp_path / "s" / f"{label}-{seed}", with_fields(seed=seed), rounds=1)
            run.add([row(0, 2.3), row(1, loss) | {"accuracy": 0.5}])
            write_variant((run if status == "running" else run.end(status)).path, variant, label=label)
    report = rs.read_report(tmp_path / "s")
    column = next(i for i, head in enumerate(report.table.columns) if "loss" in head)
    terminal = {each[0]: each[column] for each in report.table.rows}
    [curve] = [each for each in report.figures[0].charts[0].series if each.label == "ours"]

    watched = served("#folder=s&group=1&metric=loss&charts=loss")
    page = watched.page
    until(
        page, lambda: sorted(watched.names()) == ["ours", *(f"ours, seed {s}" for s in (2, 3, 4)), "theirs"]
    )
    last = lambda name: cells(page, name)[heads(page).index("last")]
    numbers = lambda text: [float(part) for part in text.split(" ± ")]
    assert numbers(last("ours")) == pytest.approx(numbers(terminal["ours"]), abs=0.001)
    assert last("theirs") == terminal["theirs"] == "1 of 2 diverged"
    lines = lambda: [line.split(",") for line in saved(page, "csv").splitlines()]
    means = lambda: [float(line[2]) for line in lines() if line[0] == "ours"]
    until(page, lambda: means() == pytest.approx(list(curve.ys)))
    page.select_option("[name=metric]", "accuracy")  # which is finite in the last round
    until(page, lambda: (last("ours"), last("theirs")) == ("50.0 ± 0.0 %", "1 of 2 diverged"))
