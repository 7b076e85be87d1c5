"""A job's log, read back."""

import json

import pytest

from raysim._tools.submit import log_reader
from tests.tools.submit.fakes import line

LOG = (
    "2026-11-21 16:03:43,013\tINFO job_manager.py:581 -- Runtime env is setting up.\n"
    "Running entrypoint for job x: python -c '...'\n"
    + line("waiting", text="asking", rounds=9)
    + line("round", round=3, rounds=9, loss=0.5, accuracy=0.75)
    + "Fatal Python error: Aborted\n"
    + '{"not": "ours"}\n'
    + line("failed", round=3, rounds=9, text="client 3 failed", traceback="Traceback\n  boom")
)


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_a_log_cut_anywhere_gives_the_same_lines(size):
    reader = log_reader.JobLogReader()
    told = [t for i in range(0, len(LOG), size) for t in reader.read(LOG[i : i + size])] + reader.close()
    text = "\n".join(told)
    assert "Runtime env" not in text
    assert "Running entrypoint" not in text
    assert [t[10:] for t in told[:2]] == ["waiting: asking", "round 3/9  loss 0.5000  accuracy 75.0 %"]
    assert told[2:4] == ["Fatal Python error: Aborted", '{"not": "ours"}']
    assert told[4].endswith("failed: client 3 failed\nTraceback\n  boom")


def test_raw_lines_are_only_those_of_the_job():
    reader = log_reader.JobLogReader(raw=True)
    told = reader.read(LOG)
    assert [json.loads(t)["event"] for t in told] == ["waiting", "round", "failed"]


def test_an_incomplete_last_line_is_returned_on_close():
    reader = log_reader.JobLogReader()
    assert reader.read("Killed") == []
    assert reader.close() == ["Killed"]
    assert reader.close() == []


def test_the_last_line_has_all_facts():
    assert log_reader.last_log_line(LOG)["text"] == "client 3 failed"
    assert log_reader.last_log_line(LOG.rsplit("{", 1)[0])["loss"] == 0.5
    assert log_reader.last_log_line("Running entrypoint\n") == {}
    assert log_reader.last_log_line('{"event": "round", "run"') == {}


def test_lines_without_numbers_or_time():
    assert log_reader.format_log_line({"event": "round", "round": 1, "loss": None}) == "--:--:--  round 1/?"
    ended = log_reader.format_log_line(json.loads(line("ended", status="diverged")))
    assert ended.endswith("ended: diverged")


@pytest.mark.parametrize(
    "text",
    [
        "{" * 100_000,
        '{"a": ' * 100_000,
        '{"run": 1, "event": "round"}',
        '{"run": "x", "event": []}',
        '{"run": "x", "event": "failed", "text": {}}',
        '{"run": "x", "event": "failed", "traceback": 3}',
        '{"run": "x", "event": "ended", "status": []}',
        '{"run": ' + "1" * 5000 + "}",
        '{"event": "round", "run": {}}',
        "{}",
        "{1: 2}",
    ],
)
def test_lines_of_other_programs_are_passed_on(text):
    assert log_reader.parse_line(text) is None
    assert log_reader.JobLogReader().read(text + "\n") == [text]


@pytest.mark.parametrize("event", ["round", "resumed", "checkpoint", "prepared"])
def test_a_line_without_its_numbers_is_shown(event):
    (shown,) = log_reader.JobLogReader().read(f'{{"run": "x", "event": "{event}", "time": 3}}\n')
    assert shown.startswith("--:--:--")
    assert "?" in shown
