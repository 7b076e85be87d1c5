"""The page as one file: what it holds, and which files it replaces."""

import base64
import json
import re

import numpy as np

from raysim._tools.web import standalone_html
from tests.support.commands import call
from tests.tools.web.made_runs import MadeRun, falling


def test_reports_keep_a_part_of_long_runs(tmp_path, monkeypatch):
    rows = falling(1000)
    MadeRun(tmp_path / "runs" / "a").add(rows).end()
    monkeypatch.setattr(standalone_html, "NUMBERS", 800)
    standalone_html.write(tmp_path / "runs", tmp_path / "report.html")
    text = (tmp_path / "report.html").read_text()
    content = json.loads(re.search(r'id="report">(.*?)</script>', text, re.S)[1])
    rounds = np.frombuffer(base64.b64decode(content["columns"]["a"]["round"]), "<f8")
    assert 80 <= len(rounds) <= 115
    assert (rounds[0], rounds[-1]) == (0, 999)


def test_a_users_text_cannot_close_the_script_element():
    content = {"error": "</script><b>no</b>"}
    text = standalone_html._json_for_script_tag(content)
    assert "<" not in text
    assert json.loads(text) == content


def test_the_command_overwrites_only_reports(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    MadeRun(tmp_path / "runs" / "a").add(falling(3)).end()
    assert call("report") == call("report", "runs", "-o", "report.html") == 0
    assert capsys.readouterr().out == "report.html\n" * 2
    (tmp_path / "mine.html").write_text("<p>mine</p>")
    assert call("report", "-o", "mine.html") == 2
    assert "this command did not write it" in capsys.readouterr().err
    (tmp_path / "empty").mkdir()
    assert call("report", "empty", "-o", "other.html") == 2
    assert "There are no runs in empty" in capsys.readouterr().err
