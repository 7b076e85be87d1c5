"""Which folders the server lists as jobs, and the routes of their reports."""

import contextlib
import json
import shutil
import sys
import threading
import time

import pytest

from raysim._core.plugin import ConfigError
from raysim._tools.web import draw_figures
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.page_server import Server
from raysim._tools.web.run_routes import ClientUpdateStream
from raysim._tools.web.server_state import ServerState
from tests.tools.web.http_requests import asked
from tests.tools.web.made_jobs import write_progress, write_study
from tests.tools.web.made_runs import MadeRun, falling
from tests.tools.web.stored_jobs import write_sweep, write_tuned_study, write_variant


def list_jobs(root):
    index = RunIndex(root)
    index.look()
    return index.jobs.facts


def test_each_job_is_one_entry(tmp_path):
    write_study(tmp_path / "new")
    write_tuned_study(tmp_path / "released")
    write_sweep(tmp_path / "sweeps" / "rates", [[[2.3, 1.0]]])
    (tmp_path / "begun").mkdir()
    (tmp_path / "begun" / "study_outline.json").write_text("{}")
    MadeRun(tmp_path / "single").add(falling(3)).end()
    write_variant(MadeRun(tmp_path / "copied-0").add(falling(3)).end().path, 0, label="copied")
    for root in (tmp_path, tmp_path.as_uri()):
        jobs = list_jobs(root)
        kinds = {path: job["kind"] for path, job in jobs.items()}
        assert kinds == {"new": "study", "released": "study", "begun": "study", "sweeps/rates": "sweep"}
        assert jobs["new"]["verdict"] == "ours wins."
    assert list(list_jobs(tmp_path / "released")) == [""]


@pytest.mark.parametrize("text", ["", "[", '{"kind": "study", "verdict": "mine"}', None])
def test_files_of_other_programs_make_no_job(tmp_path, text):
    for name in ("progress.json", "report.json"):
        if text is None:
            (tmp_path / name).mkdir()
        else:
            (tmp_path / name).write_text(text)
    assert list_jobs(tmp_path) == {}


def test_a_job_is_sent_when_it_changes_and_its_version_follows_its_runs(tmp_path):
    site = ServerState(tmp_path, RunIndex(tmp_path))
    news = ClientUpdateStream(site)

    def next_change():
        site.index.look()
        return news.after(site.index.number)[0].get("jobs", {}).get("s")

    write_progress(tmp_path / "s", "running", total=4)
    version = next_change()["version"]
    assert next_change() is None
    write_progress(tmp_path / "s", "running", total=4, seconds_left=5)
    assert next_change()["version"] == version
    MadeRun(tmp_path / "s" / "a-0").add(falling(3)).end()
    assert next_change()["version"] != version
    shutil.rmtree(tmp_path / "s")
    assert next_change() == {}


def test_progress_is_followed_while_runs_are_being_read(tmp_path, monkeypatch):
    write_progress(tmp_path, "running", total=4)
    MadeRun(tmp_path / "a-0").add(falling(3)).end()
    index = RunIndex(tmp_path)
    read = index.scan.read
    followed = threading.Event()

    def read_slowly(path, *arguments):
        if path and not followed.is_set():
            write_progress(tmp_path, "running", ended=3, total=4)
            followed.wait(60)
        return read(path, *arguments)

    monkeypatch.setattr(index.scan, "read", read_slowly)
    monkeypatch.setattr(index.scan, "pause", 0.01)
    index.start()
    with contextlib.closing(index):
        while index.jobs.facts.get("", {}).get("ended") != 3:
            time.sleep(0.01)
        assert not index.looked
        followed.set()


def test_reports_outside_the_served_folder_are_not_sent(tmp_path):
    root = tmp_path / "runs"
    write_study(tmp_path / "outside")
    write_progress(root / "linked", "finished")
    (root / "linked" / "report.json").symlink_to(tmp_path / "outside" / "report.json")
    (root / "way").symlink_to(tmp_path / "outside")
    with contextlib.closing(Server(root, port=0)) as server:
        for path in ("../outside", "way", tmp_path / "outside"):
            assert asked(server, "GET", f"/api/report/stored?path={path}")[0] == 400
            assert asked(server, "GET", f"/api/report/current?path={path}")[0] == 404
        assert asked(server, "GET", "/api/report/stored?path=linked") == (200, "null")
    assert "verdict" not in list_jobs(root)["linked"]
    with pytest.raises(ConfigError, match="leaves the served folder"):
        draw_figures.job_report(str(root), "linked")


def test_a_variant_cannot_name_a_folder_outside(tmp_path):
    write_sweep(tmp_path / "outside", [[[2.3, 1.0]]])
    write_progress(tmp_path / "runs", "finished")
    (tmp_path / "runs" / "variants.json").write_text(
        json.dumps({"name": "s", "variants": {"a": "../outside"}})
    )
    with pytest.raises(ConfigError, match=r"variants\.json"):
        draw_figures.job_report(str(tmp_path / "runs"), "")


@pytest.mark.slow
def test_a_server_started_in_a_study_imports_nothing_from_it(tmp_path, monkeypatch):
    report = write_study(tmp_path)
    (tmp_path / "json.py").write_text("raise SystemExit")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", list(filter(None, sys.path)))  # as for the command `raysim`
    with contextlib.closing(Server(".", port=0)) as server:
        server.site.index.look()
        status, text = asked(server, "GET", "/api/report/current?path=")
    assert status == 200
    assert json.loads(text) == json.loads(report.to_json())
