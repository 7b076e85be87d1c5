"""A job's events add up to a progress whose time left and bar are steady, and which fits a terminal."""

import math
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from rich.cells import cell_len

from raysim._report import job_tracker
from raysim._report.events import Waiting
from raysim._report.job_events import Advanced, PhaseChanged, Planned, Ranked, RunsEnded, Started
from raysim._report.job_progress_data import SILENCE, JobProgress
from raysim._report.job_progress_display import render_job_progress


@pytest.fixture
def add(monkeypatch):
    """Adds events, each after so many seconds on a fake clock, and returns the progress."""
    clock = SimpleNamespace(now=0.0, time=time.time, monotonic=lambda: clock.now)
    monkeypatch.setattr(job_tracker, "time", clock)
    tracker = job_tracker.JobProgressTracker("study", "s")

    def add(*events, after=0.0):
        for event in events:
            clock.now += after
            tracker.add(event)
        return tracker.progress

    return add


def test_reused_runs_change_neither_the_pace_nor_the_time_left(add):
    add(RunsEnded("a", "reused", runs=50), Planned("a", 40, stored=30), Started(), after=7)
    assert add(RunsEnded("a", "reused"), after=3).seconds_left is None
    assert add(RunsEnded("a"), after=10).seconds_left == 90
    assert {add(RunsEnded("a", "reused"), after=1).seconds_left for _ in range(29)} == {90}
    assert (
        add(RunsEnded("a", "diverged"), after=10).summary()
        == "82 of 90 runs, 80 reused, 1 diverged, 80 s left"
    )


def test_runs_in_progress_count_and_the_wait_for_a_cluster_does_not(add):
    add(Planned("a", 8), Started(), Waiting("for machines"), PhaseChanged("a", "tuning"), after=300)
    assert add(Advanced("stack", 2), after=10).seconds_left == 30
    assert add(Advanced("stack", 0), RunsEnded("a", runs=4), after=5).seconds_left == 20


def test_the_bar_moves_on_while_an_open_search_grows(add):
    add(Planned("a", 10, is_estimate=True), Started())
    shares = [add(RunsEnded("a"), after=1).share for _ in range(10)]
    grown = add(Planned("a", 30, is_estimate=True))
    assert (grown.share, grown.summary()) == (shares[-1], "10 of about 40 runs, 30 s left")
    shares += [add(RunsEnded("a"), after=1).share for _ in range(30)]
    assert shares == sorted(set(shares))
    assert shares[-1] < add(Planned("a", 0)).share == 1


@pytest.mark.parametrize(("methods", "height", "rows"), [(5, 50, 30), (5, 24, 5), (40, 24, 20)])
def test_many_cells_fit_the_terminal_and_those_at_work_stay_visible(add, methods, height, rows):
    for method in range(methods):
        name = f"[/red]\x1b[2J\n{method} {'長' * 60}"
        for condition in range(6):
            label = f"{name}, {condition}"
            best = Ranked(label, "loss", condition, f"{condition}.5", trials=3, settings="lr=0.1, " * 20)
            add(Planned(label, 20, method=name), best)
    text = render_job_progress(add(PhaseChanged(label, "tuning")), 100, height).plain
    lines = text.splitlines()
    assert len(lines) == rows + 2
    assert max(map(cell_len, lines)) < 100
    assert "\x1b" not in text
    [at_work] = [line for line in lines if "tuning" in line]
    assert at_work.startswith("[/red]")
    assert ("5.5" if rows == 30 else "0.5 to 5.5") in at_work


def test_a_reader_tells_a_killed_job_from_a_running_one(add):
    progress = add(Planned("a", 2), Ranked("a", "loss", math.nan, "not finite"))
    assert JobProgress.from_json(progress.to_json()) == progress
    assert progress.current_state() == "running"
    assert replace(progress, pid=2**30).current_state() == "killed"
    elsewhere = replace(progress, pid=2**30, host="another machine")
    assert elsewhere.current_state() == "running"
    assert replace(elsewhere, updated=time.time() - 2 * SILENCE).current_state() == "killed"
    assert replace(elsewhere, updated=0, state="finished").current_state() == "finished"


@pytest.mark.parametrize(
    ("kind", "label", "heading"),
    [("study", "s", "variant"), ("sweep", "FedAvg", "variant"), ("sweep", "s", "sweep")],
)
def test_rows_are_variants_unless_the_row_is_the_sweep_itself(add, kind, label, heading):
    assert replace(add(Planned(label, 3)), kind=kind).table()[0][0] == heading
