"""The page in a real browser. Any error or warning in its console fails the test."""

import csv
import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

import raysim as rs
from raysim._tools.web import standalone_html
from raysim._tools.web.page_server import Server
from tests.tools.submit.fakes import line
from tests.tools.web.browser import Watched, until
from tests.tools.web.fake_cluster import ADDRESS
from tests.tools.web.made_runs import MadeRun, falling, many, row, with_fields
from tests.tools.web.page_content import bytes_of_ten_rounds, cells, drawn, heads, saved

pytestmark = [pytest.mark.slow, pytest.mark.external]

BASE = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.IID(clients=4),
    model=rs.models.MLP(hidden=(4,)),
    local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8),
    rounds=1,
)
EXPERIMENT = """name: typed
data: Digits
partition: {name: IID, clients: 4}
model: {name: MLP, hidden: [4]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 4}
rounds: 3
"""


def test_personal_runs_are_shown_by_their_clients_models(tmp_path, served):
    BASE.replaced(keep=["3.*"], evaluation=rs.Evaluation(test=0.2)).run(tmp_path / "personal")
    page = served().page
    until(page, lambda: "best client accuracy" in heads(page))
    until(page, lambda: "client accuracy" in saved(page, "svg"))


def test_the_table_shows_status_results_and_differing_fields(tmp_path, served):
    MadeRun(tmp_path / "fast", with_fields(local__optimizer__lr=0.5), 100).add(falling(101, 0.05)).end()
    MadeRun(tmp_path / "slow", with_fields(local__optimizer__lr=0.01), 100).add(falling(51, 0.005))
    page = served().page
    for run in ("fast", "slow"):  # each run's fields and metrics reach the page by themselves
        until(page, lambda run=run: "Averaging" in cells(page, run) and "%" in cells(page, run)[5])
    assert heads(page) == [
        "",
        "run",
        "status",
        "round",
        "time left",
        "best test accuracy",
        "last",
        "uplink",
        "seconds",
        "lr",
        "rule",
    ]
    assert cells(page, "fast")[1:] == [
        "fast",
        "finished",
        "100 / 100",
        "",
        "91.5 %",
        "91.5 %",
        "12.5 MB",
        "5 s",
        "0.5",
        "Averaging",
    ]
    assert cells(page, "slow")[1:5] == ["slow", "running", "50 / 100", "3 s"]  # as long as it took so far


def test_runs_are_sorted_and_filtered_and_the_url_keeps_that(tmp_path, served):
    many(tmp_path, 15, rows=20, metrics=0)
    watched = served()
    page = watched.page
    page.get_by_role("button", name="best test accuracy").click()  # the best first
    page.get_by_label("filter runs").fill("lr>0.015 seed!=4")
    page.get_by_text("8 of 15 runs").wait_for()
    names = watched.names()
    assert names == sorted(names, key=lambda name: (name.split("=")[1], name[-1]), reverse=True)
    until(page, lambda: "filter=" in page.url and "sort=" in page.url)
    again = served(page.url.removeprefix(watched.url))
    until(again.page, lambda: again.names() == names)
    assert again.page.get_by_label("filter runs").input_value() == "lr>0.015 seed!=4"
    again.page.get_by_label("filter runs").fill("no such thing")
    again.page.get_by_text("0 of 15 runs").wait_for()


def test_a_filter_uses_the_names_of_columns(tmp_path, served):
    """A server's step size of 1 is no column, and costs are compared as they were at the end."""
    server = {"name": "SGD", "lr": 1}
    for lr in (0.1, 1):
        fields = with_fields(local__optimizer__lr=lr, rule__server=server, data__seed=1)
        rows = [row(r, 1.0, sim_seconds=20 * lr * r, consensus=lr * r) for r in range(3)]
        MadeRun(tmp_path / f"rate {lr}", fields).add(rows).end()
    watched = served()
    page = watched.page
    page.get_by_text("2 runs").wait_for()
    box = page.get_by_label("filter runs")
    one, other = ["rate 1"], ["rate 0.1"]
    for text, names in {
        "lr=1": one,
        "lr!=1": other,
        "lr<0.5": other,
        "server.lr=1": sorted(one + other),
        "seed=0": sorted(one + other),
        "seed=1": [],
        "sim_seconds>10": one,
        "sim_seconds<=4": other,
        "consensus>1": one,
        "rule=averaging": sorted(one + other),
        "accuracy>50%": sorted(one + other),
        "no_such_field=1": [],
    }.items():
        box.fill(text)
        until(page, lambda names=names: sorted(watched.names()) == names, 20)
    fields = with_fields(local__optimizer__lr=0.1, rule__server=server | {"lr": 0.5})
    MadeRun(tmp_path / "other", fields).add(falling(3)).end()
    box.fill("lr=1")
    page.get_by_text("optimizer.lr or server.lr").wait_for()
    assert len(watched.names()) == 3  # an ambiguous word is ignored


def test_a_metric_is_filtered_by_its_last_value_and_a_group_by_its_mean(tmp_path, served):
    MadeRun(tmp_path / "worse again", with_fields(rounds=2)).add(
        [row(0, 2.0), row(1, 0.1), row(2, 1.5)]
    ).end()
    for seed, loss in enumerate((0.2, 0.6)):
        MadeRun(tmp_path / f"a-{seed}", with_fields(seed=seed)).add([row(0, 2.0), row(1, loss)]).end()
    watched = served()
    for view, names in {
        "filter=accuracy>0.8": ["a-0"],
        "filter=best.accuracy>0.8": ["a-0", "worse again"],
        "filter=accuracy>0.8&group=1": ["a"],
        "filter=accuracy>0.85&group=1": [],
        "filter=seed>0&group=1": ["a-1"],
    }.items():
        page = watched.open(f"#{view}")
        page.get_by_text("of 3 runs").wait_for()
        until(page, lambda names=names: sorted(watched.names()) == names)


def test_the_mean_curve_of_running_seeds_grows(tmp_path, served):
    runs = [MadeRun(tmp_path / f"a-{seed}", with_fields(seed=seed)) for seed in (0, 1)]
    page = served("#group=1&charts=loss").page
    points = lambda: [line.split(",")[1:] for line in saved(page, "csv").splitlines()[1:]]
    runs[0].add([row(0, 2.0), row(1, 1.0)])
    runs[1].add([row(0, 4.0)])
    until(page, lambda: points() == [["0", "3", "2", "4"]])
    runs[1].add([row(1, 2.0), row(2, 1.0)])
    until(page, lambda: points() == [["0", "3", "2", "4"], ["1", "1.5", "1", "2"]])


def test_names_are_shown_and_saved_as_text(tmp_path, served):
    script = "<img src=x onerror=alert(1)>"
    names = [script, "=1+1", "<b>bold</b>", "100% {0}", "price $_$", "שלום", "-1", "@a, b", "😀"]
    for name in names:
        place = tmp_path / name.replace("/", "∕")
        MadeRun(place).add([row(0, 1.0), row(1, 0.5)]).end("failed", error="<script>alert(2)</script>")
    watched = served()
    watched.page.on("dialog", lambda _: watched.complaints.append("a script ran"))
    watched.page.get_by_text(f"{len(names)} runs").wait_for()
    assert {name.replace("∕", "/") for name in watched.names()} == set(names)
    until(watched.page, lambda: len(saved(watched.page, "csv").splitlines()) == 1 + 2 * len(names))
    cells = {line[0] for line in csv.reader(saved(watched.page, "csv").splitlines()[1:])}
    marked = {"=1+1": "'=1+1", "@a, b": "'@a, b"}
    assert {cell.replace("∕", "/") for cell in cells} == {marked.get(name, name) for name in names}
    watched.page.get_by_role("link", name=script).click()
    assert "<script>alert(2)</script>" in watched.page.get_by_role("region", name="details").inner_text()
    assert "&#60;img" in saved(watched.page, "svg")


def test_ticked_runs_are_drawn_and_compared(tmp_path, served):
    for lr in (0.1, 0.2, 0.4):
        fields = with_fields(
            local__optimizer__lr=lr, rule={"name": "FedProx", "mu": lr} if lr == 0.4 else "Averaging"
        )
        MadeRun(tmp_path / f"lr={lr}", fields).add(falling(50, lr / 10)).end()
    page = served().page
    page.get_by_label("tick lr=0.1").check()
    page.get_by_label("tick lr=0.4").check()
    until(page, lambda: sorted(drawn(page)) == ["lr=0.1", "lr=0.4"])
    table = page.get_by_role("region", name="comparison").locator("tbody tr").all_inner_texts()
    told = {line.split("\t")[0]: sorted(line.split("\t")[1:]) for line in table}
    assert told["local.optimizer.lr"] == ["0.1", "0.4"]
    assert told["rule"] == ["Averaging", "FedProx"]
    assert "local.steps" not in told
    page.get_by_text("as variants of a study").click()
    text = page.locator(".compare pre").first.inner_text()
    assert yaml.safe_load(text)["variants"]["lr=0.4"] == {
        "local.optimizer.lr": 0.4,
        "rule": "FedProx",
        "rule.mu": 0.4,
    }


def test_seeds_are_merged_to_a_mean_with_a_band(tmp_path, served):
    for seed, floor in enumerate((0.2, 0.4, 0.6)):
        MadeRun(tmp_path / f"a-{seed}", with_fields(seed=seed)).add(falling(30, 0.1, floor)).end()
    MadeRun(tmp_path / "a-1-again", with_fields(seed=1)).add(falling(9)).end("failed", error="no more")
    MadeRun(tmp_path / "b-0", with_fields(seed=0, local__steps=9)).add(falling(30)).end()
    page = served("#charts=loss&metric=loss").page
    page.get_by_text("5 runs").wait_for()
    page.keyboard.press("g")
    page.get_by_text("n = 3").wait_for()
    last = 2 * 2.718281828**-2.9
    assert cells(page, "a")[4] == f"{last + 0.4:.4f} ± 0.2000"
    until(page, lambda: sorted(drawn(page)) == ["a (n = 3)", "a-1-again", "b-0"])
    assert saved(page, "svg").count("fill-opacity") == 1  # the band of the one that has several
    head, *rows = saved(page, "csv").splitlines()
    assert head == "run,communication rounds,test loss,least,largest"
    of_a = [text.split(",") for text in rows if text.startswith("a,")]
    assert len(of_a) == 30
    assert [float(value) for value in of_a[0][2:]] == pytest.approx([2.4, 2.2, 2.6])


def test_only_new_rows_of_a_running_run_are_sent(tmp_path, served):
    many(tmp_path / "others", 50, rows=200, metrics=5)
    run = MadeRun(tmp_path / "live", rounds=400).add(falling(200))
    watched = served("#charts=loss&filter=live")
    page = watched.page
    moved = bytes_of_ten_rounds(watched, run, 51, ["loss"])
    assert 10 * 2 * 8 <= moved < 2000  # ten rounds of two columns, and one line of the table
    page.get_by_text("210 / 400").wait_for()
    until(page, lambda: len(saved(page, "csv").splitlines()) == 1 + 211)
    run.end("diverged")
    page.get_by_text("diverged").first.wait_for()


@pytest.fixture
def odd(tmp_path):
    """Damaged and unusual runs, and their status on the page."""
    nan = falling(30)
    nan[-1]["loss"] = float("nan")
    MadeRun(tmp_path / "diverged").add(nan).end("diverged")
    MadeRun(tmp_path / "all nan").add([row(0, float("nan"))]).end("diverged")
    MadeRun(tmp_path / "one row").add(falling(1)).end()
    MadeRun(tmp_path / "no rows")
    MadeRun(tmp_path / "lost", pid=2**22 + 7).add(falling(10))
    MadeRun(tmp_path / "failed").add(falling(5)).end("failed", error="ClientError: client 3 failed")
    with open(MadeRun(tmp_path / "half written").add(falling(20)).path / "metrics.jsonl", "a") as file:
        file.write('{"round": 20, "lo')
    changed = MadeRun(tmp_path / "changed").add(falling(20)).end().path / "metrics.jsonl"
    changed.write_text(changed.read_text().replace('"round": 7, "loss": 2', '"round": 7, "loss": 1'))
    (MadeRun(tmp_path / "damaged").path / "run.json").write_text('{"status": "fini')
    (tmp_path / "foreign").mkdir()
    (tmp_path / "foreign" / "run.json").write_text(json.dumps({"scripts": {}}))
    (tmp_path / "empty").mkdir()
    return {
        "diverged": "diverged",
        "all nan": "diverged",
        "one row": "finished",
        "no rows": "running",
        "lost": "lost Its process has ended.",
        "failed": "failed ClientError: client 3 failed",
        "half written": "running",
        "changed": "damaged Line 8 of metrics.jsonl was changed",
        "damaged": "damaged run.json is damaged: it is not JSON",
    }


def test_damaged_and_unusual_runs_are_shown_as_they_are(odd, served):
    watched = served("#charts=loss&charts=accuracy&logy=1&smooth=0.5&metric=loss")
    page = watched.page
    page.get_by_text(f"{len(odd)} runs").wait_for()
    until(page, lambda: "damaged" in cells(page, "changed")[2])
    assert sorted(watched.names()) == sorted(odd)
    for name, told in odd.items():
        assert cells(page, name)[2].replace("\n", " ").startswith(told)
    assert cells(page, "all nan")[5:7] == ["not finite", "not finite"]
    assert "one row" in drawn(page)
    for name in odd:
        page.get_by_role("link", name=name, exact=True).click()
        page.get_by_role("region", name=f"details of {name}").wait_for()


def test_an_empty_folder_shows_how_to_start_a_run(served):
    page = served().page
    page.get_by_text("There are no runs in").wait_for()
    assert "raysim run" in page.locator(".nothing").inner_text()


def test_the_page_is_readable_on_phones_and_large_screens(tmp_path, served):
    many(tmp_path, 10, rows=20, metrics=0)
    page = served(color_scheme="dark").page
    page.get_by_text("10 runs").wait_for()
    assert page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(20, 24, 29)"
    # The heading shows the folder, and pytest's own has hyphens at which a line can break.
    page.locator("header .folder").evaluate("folder => folder.append('/a_long_folder'.repeat(8))")
    for width in (400, 3840):
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        assert page.evaluate("parseFloat(getComputedStyle(document.body).fontSize)") >= 12.5


def test_a_language_model_is_drawn_against_tokens_without_its_start(tmp_path, served):
    more = lambda r: {"tokens_seen": 10**6 * r, "sim_seconds_at_10Mbit": 7200.0 * r}
    MadeRun(tmp_path / "text").add([row(r, 4 - r / 100 if r else 10.8, **more(r)) for r in range(51)]).end()
    page = served("#charts=loss").page
    until(page, lambda: drawn(page) == ["text"])
    assert "tokens" in heads(page)
    for axis, title in (("tokens_seen", "tokens, millions"), ("sim_seconds_at_10Mbit", "Mbit/s, days")):
        page.locator("select[name=against]").select_option(axis)
        until(page, lambda title=title: title in saved(page, "svg"))
    assert 3.8 < max(map(float, re.findall(r'text-anchor="end"[^>]*>([\d.]+)<', saved(page, "svg")))) < 4.2


def test_a_chart_is_drawn_if_it_left_the_window_and_came_back_at_once(tmp_path, served):
    """A busy browser reports both changes in one call, as after a screenshot of the whole page."""
    MadeRun(tmp_path / "a").add(falling(5)).end()
    page = served().page
    page.add_init_script("""
      window.IntersectionObserver = class extends IntersectionObserver {
        constructor(callback, options) {
          super((entries) => callback([{isIntersecting: false}, ...entries]), options);
        }
      };
    """)
    page.reload()
    page.locator(".plot canvas").first.wait_for()


def test_fields_with_several_values_come_before_those_that_some_runs_lack(tmp_path, served):
    for i, rule in enumerate(["Averaging", "Averaging", {"name": "FedProx", "mu": 0.1}]):
        MadeRun(tmp_path / f"{i}", with_fields(rule=rule, seed=i % 2, local__steps=i + 1)).add(
            falling(3)
        ).end()
    page = served().page
    until(page, lambda: heads(page)[-4:] == ["rule", "steps", "seed", "mu"], 30)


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


def copied(page, title):
    """The text under one of the page's titles."""
    page.get_by_text(title).click()
    return page.locator("details", has_text=title).locator("pre").inner_text()


def test_trials_are_filtered_by_their_parts_and_repeated_by_commands(tmp_path, served, blank_figures):
    server = rs.optimizers.SGD(lr=0.5, momentum=0.9)
    spaces = {
        "rule": [rs.rules.Averaging(server=server), rs.rules.FedProx(mu=0.1)],
        "uplink": [[rs.compressors.TopK(fraction=0.1), "Sign"], []],
        "model": [rs.models.MLP(hidden=(4, 3), activation="tanh"), "Linear"],
        "local.batch_size": [8, None],
    }
    rs.tuning.sweep(BASE, spaces, folder=tmp_path / "s")
    page = served("#folder=s").page
    page.get_by_text("16 runs", exact=True).wait_for()
    for text, count in {
        "rule=FedProx": 8,
        "rule=FedProx mu=0.1 model=MLP": 4,
        "server.momentum>0": 8,
    }.items():
        page.get_by_label("filter runs").fill(text)
        page.get_by_text(f"{count} of 16 runs").wait_for()
    page.get_by_label("filter runs").clear()
    page.get_by_text("16 runs", exact=True).wait_for()
    page.get_by_label("tick all of this page").check()
    lines = copied(page, "run them again").splitlines()
    found = set()
    for text in lines:
        program, command, file, *overrides = shlex.split(text)
        assert (program, command, Path(file).name) == ("raysim", "run", "best.yaml")
        again = rs.Simulation.from_yaml((tmp_path / "s" / "best.yaml").read_text(), overrides)
        found.add(repr((again.rule, again.uplink, again.model, again.local.batch_size, again.seed)))
    wanted = {
        repr((rule, uplink, model, size, 0))
        for rule in spaces["rule"]
        for uplink in ((rs.compressors.TopK(fraction=0.1), rs.compressors.Sign()), ())
        for model in (spaces["model"][0], rs.models.Linear())
        for size in (8, None)
    }
    assert found == wanted


def test_differing_runs_become_variants_of_a_study(tmp_path, served):
    topk = {"name": "Feedback", "compressor": {"name": "TopK", "fraction": 0.1}}
    stop = [{"target": {"accuracy": 0.9}, "patience": None}]
    trees = {
        "plain": with_fields(),
        "it's: =odd": with_fields(uplink=[topk, "Sign"], model__hidden=[8, 4], stop=stop),
        "yes": with_fields(rule={"name": "FedProx", "mu": 0.1}, uplink=["Sign"]),
    }
    for name, tree in trees.items():
        MadeRun(tmp_path / name, tree).add(falling(3)).end()
    page = served().page
    page.get_by_text("3 runs").wait_for()
    page.get_by_label("tick all of this page").check()
    until(page, lambda: page.locator("details", has_text="as variants of a study").count() == 1)
    found = yaml.safe_load(copied(page, "as variants of a study"))["variants"]
    assert found.keys() == trees.keys()
    study = rs.Study.from_yaml(
        yaml.safe_dump(trees["plain"] | {"study": {"variants": found}}, sort_keys=False)
    )
    for name, tree in trees.items():
        made = study.variants[name]
        assert made == rs.Simulation.from_yaml(yaml.safe_dump(tree), name=made.name)


def test_jobs_and_nodes_are_shown_and_a_run_is_stopped(fake, tmp_path, browser):
    fake.put("digits-1", log=line("round", round=4, rounds=9, loss=0.5, accuracy=0.75))
    fake.put("digits-2", "FAILED", log=line("failed", text="the data are gone"), code=1)
    server = Server(tmp_path, port=0, address=ADDRESS)
    watched = Watched(browser, server.url)
    try:
        page = watched.open()
        page.get_by_role("link", name="cluster").click()
        page.get_by_text("NVIDIA H200").wait_for()
        row = page.locator("tr", has_text="digits-1")
        until(page, lambda: "75.0 %" in row.inner_text())
        assert "running" in row.inner_text()
        assert "4 / 9" in row.inner_text()
        assert "failed" in page.locator("tr", has_text="digits-2").inner_text()
        row.get_by_role("button", name="stop").click()
        page.get_by_text("after the current round").wait_for()
        assert fake.stopped == ["digits-1"]
    finally:
        watched.close()
        server.close()


def test_a_run_is_typed_corrected_started_and_stopped(served):
    page = served().page
    page.get_by_role("link", name="new run").click()
    editor, start = page.get_by_label("experiment as YAML"), page.get_by_role("button", name="start")
    editor.fill(EXPERIMENT.replace("lr: 0.1", "rate: 0.1"))
    page.get_by_text("local.optimizer: SGD has no field 'rate'").wait_for()
    assert page.locator(".numbers .wrong").inner_text() == "5"
    assert start.is_disabled()

    editor.fill(EXPERIMENT)
    page.get_by_text("4 clients, 3 rounds, Averaging").wait_for()
    editor.fill(EXPERIMENT.replace("rounds: 3", "rounds: 1000000"))
    page.get_by_text("4 clients, 1000000 rounds, Averaging").or_(
        page.get_by_text("1,000,000 rounds")
    ).wait_for()
    start.click()
    until(page, lambda: cells(page, "typed-1")[2:3] == ["running"])
    page.get_by_role("button", name="stop").click()
    until(page, lambda: "stopped" in cells(page, "typed-1")[2])
