"""The pages of studies, sweeps and regimes in a real browser."""

import contextlib
import csv
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._tools.web import standalone_html
from raysim._tools.web.index.folder_scan import DiskFolderScanner
from raysim._tools.web.page_server import Server
from tests.support.commands import call
from tests.tools.web.browser import Watched, until
from tests.tools.web.made_jobs import write_progress, write_study
from tests.tools.web.made_runs import MadeRun, falling
from tests.tools.web.page_content import heads
from tests.tools.web.stored_jobs import LABEL, write_tuned_study
from tests.tuning.parts import LR, tiny

pytestmark = [pytest.mark.slow, pytest.mark.external]

STUDY = """
data: Digits
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 16}
rounds: 3
study:
  variants: {plain: {}, ours: {rule: "own_rule:Ours", local.steps: 8}}
  conditions: {participation: {half: {cohort: 2}, all: {cohort: 4}}}
  tune: {trials: 3, recheck: 0}
  seeds: 3
"""
RULE = """
from pathlib import Path

from raysim.rules import Averaging

Path({mark!r}).touch()


class Ours(Averaging):
    pass
"""


def table_rows(within):
    return [tuple(row.locator("td").all_text_contents()) for row in within.locator("tbody tr").all()]


def save_chart(figure, kind):
    """The file that the first chart of a figure saves."""
    figure.locator(".plot").first.scroll_into_view_if_needed()
    with figure.page.expect_download() as download:
        figure.get_by_role("button", name=kind, exact=True).first.click()
    return Path(download.value.path()).read_text(encoding="utf-8")


def drawn_points(figure):
    return list(csv.reader(save_chart(figure, "csv").splitlines()))[1:]


def assert_shows(page, report):
    """Compare the verdict, the main table and the first chart with those of a report."""
    answer = page.locator(".results .written").first
    until(page, lambda: page.locator(".verdict").text_content() == report.verdict, 300)
    assert table_rows(answer) == list(report.table.rows)
    assert answer.locator(".best").count() == len(report.table.bold)
    series = report.figures[0].charts[0].series
    wanted = [(each.label, x, y) for each in series for x, y in zip(each.xs, each.ys, strict=True)]
    assert [
        (name, float(x), float(y)) for name, x, y, *_ in drawn_points(page.locator(".panels").first)
    ] == wanted


def test_a_study_while_it_runs_after_a_kill_and_at_its_end(tmp_path, served):
    mark = tmp_path / "imported"
    (tmp_path / "s.yaml").write_text(STUDY)
    (tmp_path / "own_rule.py").write_text(RULE.format(mark=str(mark)))
    command = [sys.executable, "-m", "raysim", "compare", "s.yaml", "--folder", "s"]
    watched = served()
    page = watched.page
    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True) as job:
        try:
            while not any(tmp_path.glob("s/*/study_variant.json")):
                assert job.poll() is None
                time.sleep(0.01)
            os.killpg(job.pid, signal.SIGSTOP)  # so that it cannot end before the page has shown it
            mark.unlink()
            page.locator(".jobs").get_by_role("link", name="s", exact=True).click()
            page.locator(".job .status.running").wait_for()
            assert page.locator("progress").evaluate("bar => bar.value") < 1
            assert "ours, half" in page.get_by_role("region", name="progress").inner_text()
            page.locator(".written a").first.wait_for()
        finally:
            os.killpg(job.pid, signal.SIGKILL)
    page.locator(".status.killed").wait_for()
    assert not mark.exists()

    subprocess.run(command, cwd=tmp_path, check=True)
    page.locator(".status.finished").wait_for()
    assert_shows(page, rs.read_report(tmp_path / "s"))
    assert save_chart(page.locator(".panels").first, "svg").count("fill-opacity") == 2  # the bands
    page.select_option("[name=search]", "ours, all")
    *trials, chosen = (name for name, *_ in drawn_points(page.get_by_role("region", name="ours, all")))
    assert trials == ["trials"] * 3
    assert chosen.startswith("best: learning rate = ")
    page.locator(".results .written").first.locator("tr", has_text="ours").get_by_role("link").first.click()
    until(page, lambda: sorted(watched.names()) == [f"ours, half, seed {seed}" for seed in range(3)])
    page.go_back()
    page.locator(".verdict").wait_for()


def test_a_study_is_listed_in_place_of_its_runs(tmp_path, served):
    write_study(tmp_path / "s")
    MadeRun(tmp_path / "single").add(falling(3)).end()
    watched = served()
    page = watched.page
    page.get_by_label("runs of studies and sweeps").check()
    until(page, lambda: len(watched.names()) == 5)
    page.get_by_label("runs of studies and sweeps").uncheck()
    until(page, lambda: watched.names() == ["single"])
    assert "ours wins." in page.locator(".jobs li").inner_text()
    for address, count in {"#folder=s": 4, "#filter=m1": 2, "#ticked=s/m0-c0-0&ticked=s/m0-c0-1": 3}.items():
        watched.open(address)
        until(page, lambda count=count: len(watched.names()) == count)
    watched.open("#job=other").get_by_text("There is no study").wait_for()


def test_the_folder_of_a_study_opens_before_its_runs_are_scanned(tmp_path, browser, monkeypatch):
    report = write_study(tmp_path)
    may_read = threading.Event()
    find_folders = DiskFolderScanner.find_folders

    def find_late(self):
        may_read.wait(200)
        return find_folders(self)

    monkeypatch.setattr(DiskFolderScanner, "find_folders", find_late)
    with (
        contextlib.closing(Server(tmp_path, port=0)) as server,
        contextlib.closing(Watched(browser, server.url)) as watched,
    ):
        page = watched.open()
        assert_shows(page, report)
        assert not server.site.index.entries
        may_read.set()
        page.get_by_role("link", name="1.0").click()
        until(page, lambda: sorted(watched.names()) == ["m1-c0-0", "m1-c0-1"])


def test_labels_stay_text_on_a_phone_and_in_a_file(tmp_path, browser, served):
    labels = ("<img src=x onerror=alert(1)>", "</script><b>a & b</b>")
    report = write_study(tmp_path / "a #1", methods=labels, conditions=labels)
    write_progress(tmp_path / "a #1", "failed", label=labels[0], error=labels[1])
    standalone_html.write(tmp_path, tmp_path / "page.html")
    with contextlib.closing(Watched(browser, (tmp_path / "page.html").as_uri())) as file:
        for page in (served(size=(400, 800)).page, file.open()):
            page.get_by_role("link", name="a #1").click()
            assert_shows(page, report)
            assert page.locator(".said").inner_text() == labels[1]
            assert page.locator(".job :is(img, b)").count() == 0
            search = page.locator(".panels").last
            assert drawn_points(search) == [["trials", labels[0], "0.5"], ["trials", labels[1], "700"]]
            assert set(labels) <= set(ElementTree.fromstring(save_chart(search, "svg")).itertext())
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_curves_differ_in_dashes_results_look_like_text_and_commands_like_code(tmp_path, served):
    write_study(tmp_path, cautions=("Repeat `raysim compare <b>.yaml` to continue.",))
    page = served().page
    assert page.locator(".caution").inner_text() == "Repeat raysim compare <b>.yaml to continue."
    assert page.locator(".caution code").inner_text() == "raysim compare <b>.yaml"
    lines = page.locator(".panels").first.locator("path[stroke-dasharray]").all()
    assert len({line.get_attribute("stroke-dasharray") for line in lines}) == 2
    colour = "element => getComputedStyle(element).color"
    link, label = (page.locator(f".results .written {what}").first for what in ("td a", "td"))
    assert link.evaluate(colour) == label.evaluate(colour)


def test_a_study_that_is_newer_than_the_last_scan_opens(tmp_path, served, monkeypatch):
    monkeypatch.setattr(DiskFolderScanner, "pause", 2.0)
    page = served().page
    requests = []
    page.route("**/api/report/stored", lambda route: requests.append(route))
    page.reload()
    until(page, lambda: requests and page.evaluate("import('./assets/runs.js').then((m) => m.server.looked)"))
    write_study(tmp_path)
    requests[-1].continue_()
    assert page.locator(".verdict").inner_text() == "ours wins."


def test_a_sweep_shows_step_size_by_batch_size_also_without_a_stored_report(tmp_path, served, blank_figures):
    rs.tuning.sweep(tiny(rounds=1), {LR: [0.1, 0.2, 0.4], "local.batch_size": [4, 8]}, folder=tmp_path / "s")
    shutil.copytree(
        tmp_path / "s", tmp_path / "released", ignore=shutil.ignore_patterns("report.*", "progress.*")
    )
    watched = served()
    for name in ("s", "released"):
        page = watched.open(f"#job={name}")
        assert_shows(page, rs.read_report(tmp_path / name))
        assert "batch size = 8" in page.locator(".legend").inner_text()
        page.locator(".written", has_text="a column for each value").get_by_role("link").last.click()
        until(page, lambda: watched.names() == ["lr=0.4, batch_size=8"])


def test_a_tuned_study_on_the_page(tmp_path, browser, served):
    write_tuned_study(tmp_path / "s")
    standalone_html.write(tmp_path / "s", tmp_path / "report.html")
    report = Watched(browser, (tmp_path / "report.html").as_uri())
    report.open("#group=1")
    for watched in (served("#group=1&folder=s"), report):
        page = watched.page
        until(page, lambda watched=watched: sorted(watched.names()) == [LABEL, "plain"], 30)
        page.get_by_text("6 tuning runs").get_by_role("link").click()
        best_first = [f"{label}: lr={lr}" for lr in (2, 3, 1) for label in (LABEL, "plain")]
        until(page, lambda watched=watched, names=best_first: watched.names() == names, 30)
        assert {"rank", "best test loss"} <= set(heads(page))
        assert heads(page)[-2:] == ["lr", "rule"]
        page.get_by_role("link", name=best_first[0]).click()
        assert page.locator(".differs").inner_text() == f"differs in {LR}: 2"
    report.close()


class FailsOnOneSeed(rs.rules.Averaging):
    def round(self, clients, server):
        if Path("fail").exists() and Path("s/failing-1").exists() and not Path("s/failing-2").exists():
            raise RuntimeError("a fault of the user's")
        return super().round(clients, server)


@pytest.mark.filterwarnings("ignore::raysim.TrainingWarning")
def test_page_terminal_table_and_files_agree_on_an_unfinished_study(tmp_path, served, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    base = rs.Simulation.from_yaml(STUDY.partition("study:")[0])
    variants = {
        "plain": base,
        "failing": base.replaced({"rule": FailsOnOneSeed(), "local.steps": 8}),
        "wild": base.replaced({"local.optimizer.lr": 1e38}),
    }
    study = rs.Study("s", variants, seeds=4, concurrent=1)

    def stop(line):
        if "wild, seed 2" in line:
            raise KeyboardInterrupt

    Path("fail").touch()
    with pytest.raises(KeyboardInterrupt):
        study.run("s", tell=stop)
    report = study.read("s").report()
    assert report.verdict.startswith('"failing" has')
    assert {"Incomplete", "Left out"} <= {text.partition(":")[0] for text in report.cautions}
    assert report.table.rows[2][:2] == ("wild", "diverged")

    losses = [
        pd.read_json(f"s/failing-{seed}/metrics.jsonl", lines=True)["loss"].iloc[-1] for seed in (0, 2, 3)
    ]
    assert study.table()["loss"]["failing"] == pytest.approx(np.mean(losses))
    assert float(report.table.rows[1][1].split()[0]) == pytest.approx(np.mean(losses), rel=1e-3)

    page = served().page
    page.locator(".jobs").get_by_role("link", name="s", exact=True).click()
    assert_shows(page, report)

    monkeypatch.setenv("COLUMNS", "300")
    assert call("compare", "s", "--out", "from_folder/") == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert all(text in printed for text in (report.verdict, *report.cautions, *report.table.rows[1]))
    for file in study.write("from_program"):
        assert Path("from_folder", file.name).read_bytes() == file.read_bytes()
    assert f"{np.mean(losses):.2f}" in Path("from_folder/table.tex").read_text()
