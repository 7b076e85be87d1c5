"""The page as one file, opened from the disk."""

import base64
import json
import re

import numpy as np
import pytest

from raysim._tools.web import standalone_html
from tests.support.commands import call
from tests.tools.web.browser import Watched, until
from tests.tools.web.made_runs import MadeRun, falling, many
from tests.tools.web.page_content import cells, saved

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_a_report_has_the_same_page_and_loads_nothing(tmp_path, browser):
    many(tmp_path / "runs", 10, rows=30, metrics=1)
    name = "</script><script>alert(1)</script>".replace("/", "∕")
    MadeRun(tmp_path / "runs" / name).add(falling(3)).end("failed", error="</script><b>no</b>")
    standalone_html.write(tmp_path / "runs", tmp_path / "report.html")
    watched = Watched(browser, (tmp_path / "report.html").as_uri())
    asked = []
    watched.page.on("request", lambda request: asked.append(request.url))
    page = watched.open("#group=1&filter=finished&charts=loss")
    page.get_by_text("10 of 11 runs").wait_for()
    assert len(watched.names()) == 2
    until(page, lambda: len(saved(page, "csv").splitlines()) == 1 + 2 * 30)
    page.get_by_label("filter runs").fill("")
    until(page, lambda: "failed" in cells(page, name)[2])
    assert [url for url in asked if url.split(":")[0] not in ("file", "data", "blob")] == []
    watched.close()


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
