"""Events reach listeners in order, the disk first; users' functions may fail; warnings become events."""

import json
import warnings

import pytest

import raysim as rs
from raysim._coordinator.listeners.events import EventLog
from raysim._report.events import Ended, Evaluated, RoundDone, Saved
from tests.support.experiments import digits, same


def test_what_an_event_says_is_on_the_disk(tmp_path):
    heard = []

    def check(event):
        heard.append(event.kind)
        if isinstance(event, Evaluated):
            last = (tmp_path / "metrics.jsonl").read_text().splitlines()[-1]
            assert json.loads(last)["round"] == event.round
        elif isinstance(event, Saved):
            assert (tmp_path / "checkpoints" / f"{event.round:06d}" / "manifest.json").exists()
        elif isinstance(event, Ended):
            assert json.loads((tmp_path / "run.json").read_text())["status"] == event.status

    digits(rounds=2, checkpoint_every=1).run(tmp_path, on_event=check)
    one = ["metrics", "round", "checkpoint"]
    assert heard == ["prepared", "metrics", *one, *one, "ended"]


@pytest.mark.slow
def test_an_error_in_a_users_function_ends_the_run_with_a_checkpoint(tmp_path):
    heard = []

    def fail(event):
        heard.append(event.kind)
        if isinstance(event, RoundDone) and event.round >= 2:
            raise KeyError("no such column")

    with pytest.raises(KeyError, match="no such column"):
        rs.run(digits(), tmp_path / "run", on_event=fail)
    assert (heard.count("round"), heard[-1]) == (2, "round")
    stopped = rs.Result.read(tmp_path / "run")
    assert (stopped.status, stopped.totals["round"]) == ("stopped", 2)
    assert same(rs.resume(tmp_path / "run"), digits().run(None))


def test_events_are_forgotten_once_they_are_fetched():
    log = EventLog()
    for i in range(5):
        log.on_event(RoundDone(i))
    assert [event.round for event in log.since(0)] == [0, 1, 2, 3, 4]
    assert [event.round for event in log.since(3)] == [3, 4]
    log.on_event(RoundDone(5))
    assert [event.round for event in log.since(4)] == [4, 5]
    assert len(log.events) == 2
    seen = []
    watched = EventLog(seen.append)
    watched.on_event(RoundDone(0))
    assert (len(seen), watched.events) == (1, [])


def test_warnings_before_an_error_become_events():
    def fail():
        with log.forward_warnings():
            warnings.warn("the storage is slow", stacklevel=1)
            raise ZeroDivisionError

    log = EventLog()
    with pytest.raises(ZeroDivisionError):
        fail()
    assert [event.text for event in log.events] == ["the storage is slow"]
