"""Progress: lines in a file, a bar on a terminal, each warning once, and a closing table."""

import io
import math
import warnings
from pathlib import Path

import pytest
import torch
from rich.console import Console

from raysim._experiment.result import Result
from raysim._report.events import Ended, Evaluated, Ready, Resumed, RoundDone, Saved, Timed, Warned
from raysim._report.progress import RunProgress
from tests.support.experiments import digits


def events(rounds):
    """The events of a run with this many rounds."""
    sizes = {"clients": 1000, "cohort": 100, "parameters": 4810, "examples": 28740, "rounds": 100}
    yield Ready(form="inplace", block=25, **sizes)
    for round in range(rounds + 1):
        yield Evaluated(round, {"loss": 2.0 / (round + 1), "accuracy": round / rounds})
        if round:
            yield RoundDone(round, client_updates=100 * round, seconds=0.05 * round)
    yield Ended("finished", rounds)


def printed(events, rounds=10, result=None, **terminal):
    """Everything that is printed of some events and a result."""
    file = io.StringIO()
    progress = RunProgress(rounds, True, Console(file=file, **({"width": 100} | terminal)))
    for event in events:
        progress.on_event(event)
    if result:
        progress.on_result(result)
    else:
        progress.on_error(KeyboardInterrupt())
    return file.getvalue()


def test_a_log_file_gets_about_ten_lines():
    first, *lines = printed(events(100), 100).splitlines()
    for number in ("1,000 clients", "100 a round", "28,740", "4,810", "inplace", "25"):
        assert number in first
    assert 10 <= len(lines) <= 12
    assert lines[-1] == "round 100/100  loss 0.01980  accuracy 100.0 %  2,000 client updates/s"
    assert "\x1b" not in "".join(lines)
    assert [line.split()[1] for line in printed(events(3), 3).splitlines()[1:]] == ["1/3", "2/3", "3/3"]


def test_simulated_time_and_staleness_are_shown():
    line = printed([RoundDone(10, 100, 0.05, {"sim_seconds": 90.0, "staleness": 1.25})])
    assert line == "round 10/10  90 s simulated  staleness 1.2  2,000 client updates/s\n"


def test_a_terminal_gets_a_bar_that_ends_at_the_last_round():
    text = printed(events(50), 50, force_terminal=True, width=120, legacy_windows=False)
    assert "50/50" in text
    assert "accuracy 100.0 %" in text
    assert "1,000 clients" in text


def test_the_bar_is_not_drawn_again_for_each_short_round():
    assert printed(events(1000), 1000, force_terminal=True, width=120).count("/1000") < 200


def test_a_warning_is_shown_once_and_unchanged(capsys):
    assert printed([Warned("block [2] was lost")] * 3) == "warning: block [2] was lost\n"
    hidden = RunProgress(3, shown=False)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for event in (*events(3), *map(Warned, ("one", "two", "one"))):
            hidden.on_event(event)
        hidden.on_result(None)
    assert [str(warning.message) for warning in caught] == ["one", "two"]
    assert capsys.readouterr().out == ""


def test_resumed_and_timed_runs():
    first, second = printed(
        [Timed({"loop": 0.02, "stacked": 0.004}, "stacked"), Resumed(5), Saved(6)]
    ).splitlines()
    assert "loop 20 ms, stacked 4 ms" in first
    assert "round 5" in second


FINISHED = [
    "status finished rounds 2 of 2",
    "test loss 0.7500, best 0.5000 after round 1",
    "client updates 20, 10 per second",
    "uplink 2 MB, 100 kB per client update",
    "downlink 4 MB, 200 kB per client update",
    "wall time 2 s",
]
DIVERGED = ["test loss not finite, best 0.5000 after round 1", "smaller learning rate", "/long"]
FOLDER = Path("/tmp", "long" * 30)


@pytest.mark.parametrize(
    ("status", "losses", "folder", "parts"),
    [
        ("finished", [2.3, 0.5, 0.75], None, FINISHED),
        ("diverged", [2.3, 0.5, math.nan], FOLDER, DIVERGED),
        ("finished", [2.3, 9.0, 8.0], None, ["smaller learning rate"]),
        ("stopped", [2.3, 0.5], FOLDER, [f"raysim resume {FOLDER}"]),  # on one line, to be copied
        ("stopped", [], None, ["status stopped"]),
    ],
)
def test_closing_table(status, losses, folder, parts):
    spent = lambda i: {"bits_up": 8e6 * i, "bits_down": 16e6 * i, "client_updates": 10 * i, "seconds": i}
    rows = [{"round": i, "loss": loss} | spent(i) for i, loss in enumerate(losses)]
    result = Result(digits(rounds=2), status, rows, torch.zeros(1), folder, float(len(rows) - 1))
    text = " ".join(printed([], result=result).split())
    assert [part for part in parts if part not in text] == []
    assert ("diverged" in text) == (status == "diverged")
