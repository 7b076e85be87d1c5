"""Events as lines of JSON: strict, one line each, with the same facts when read again."""

import json
import math
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from raysim._coordinator.listeners import log_lines
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from tests.support.experiments import digits


def parsed(text):
    """JSON as other programs read it, without NaN."""
    return json.loads(text, parse_constant=lambda name: pytest.fail(f"{name} is not JSON"))


def test_every_event_of_a_run_is_a_line_that_reads_back(tmp_path):
    log, kinds = EventLog(), set()
    drive_run(digits(rounds=2, checkpoint_every=1), tmp_path, log=log)
    for event in log.events:
        text = log_lines.line("digits-1", event)
        assert text.splitlines() == [text]
        entry = log_lines.read(text)
        assert entry == parsed(text)
        assert (entry["run"], entry["event"], entry["level"]) == ("digits-1", event["kind"], "info")
        facts = {name: value for name, value in event.items() if name != "kind"}
        assert {name: entry[name] for name in facts} == facts
        kinds.add(entry["event"])
    assert kinds >= {"prepared", "metrics", "round", "checkpoint", "ended"}


def test_values_become_plain_json():
    values = {"a": math.nan, "b": [1.5, -math.inf], "c": {"d": np.float32("inf"), 2: np.int64(7)}}
    values |= {"e": torch.tensor([1.0, math.nan]), "f": np.arange(2), "g": np.bool_(True), "h": Path("x")}
    entry = parsed(log_lines.line("r", {"kind": "metrics", "round": 1, **values}))
    plain = {"a": None, "b": [1.5, None], "c": {"d": None, "2": 7}, "e": [1.0, None], "f": [0, 1], "g": True}
    assert {name: entry[name] for name in values} == plain | {"h": "x"}


def test_a_line_stays_one_line_and_marks_warnings():
    text = log_lines.line("r", {"kind": "warning", "text": "one\ntwo\u2028three ü"}, round=7)
    assert len(text.splitlines()) == 1
    entry = log_lines.read(text)
    assert (entry["level"], entry["round"], entry["text"]) == ("warning", 7, "one\ntwo\u2028three ü")
    ended = log_lines.read(log_lines.line("r", {"kind": "ended", "status": "diverged", "round": 3}))
    assert (ended["level"], ended["round"]) == ("warning", 3)


@pytest.mark.parametrize("text", ["{", "[1]", '{"event": "round"}'])
def test_other_text_is_refused(text):
    with pytest.raises(ValueError):  # noqa: PT011 (json's own errors are ValueErrors too)
        log_lines.read(text)


def test_lines_need_neither_torch_nor_ray():
    """A job that waits for its turn stays small."""
    code = """
import sys
from raysim._coordinator.listeners.log_lines import line
line("r", {"kind": "waiting"})
print(sorted({"torch", "ray", "numpy"} & set(sys.modules)))
"""
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60
    )
    assert done.stdout.strip() == "[]"
