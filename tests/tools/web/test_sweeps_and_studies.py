"""How the page lists sweeps and studies: the best first, by their own labels."""

import random

import pytest

from raysim._jobs.study import colours
from raysim._tools.web import standalone_html
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.run_routes import ClientUpdateStream
from raysim._tools.web.server_state import ServerState
from tests.tools.web.browser import Watched, until
from tests.tools.web.made_runs import MadeRun, falling, with_fields
from tests.tools.web.page_content import heads
from tests.tools.web.stored_jobs import LABEL, write_sweep, write_tuned_study
from tests.tuning.parts import LR
from tuning.results.table import summary_table
from tuning.storage import sweep_metadata


def test_the_order_is_that_of_the_sweeps_table_however_it_ranks(tmp_path):
    draw = random.Random(0)
    curves = [[[2.3, *(draw.uniform(0.2, 2) for _ in range(6))] for _ in range(2)] for _ in range(12)]
    index, orders = RunIndex(tmp_path), set()
    rankings = [
        {},
        {"metric": "accuracy", "at": "best"},
        {"at": {"last": 3}},
        {"at": {"bits_up": 3.5e6}},
        {"metric": "bits_up", "at": {"loss": 0.3}},
    ]
    for options in rankings:
        write_sweep(tmp_path / "s", curves, **options)
        index.look()
        order = [trial for trial, _ in index.folders["s"]["order"]]
        assert order == summary_table(*sweep_metadata.read_sweep(tmp_path / "s"))["trial"].tolist()
        orders.add(tuple(order))
    assert len(orders) == len(rankings)


def test_a_run_gets_its_label_when_the_study_records_it(tmp_path):
    place = MadeRun(tmp_path / "keep-5-3", with_fields(seed=3)).add(falling(3)).end().path
    (place / colours.FILE).write_text('{"study": "s", "variant": 1}')  # as earlier releases wrote it
    index = RunIndex(tmp_path)
    index.look()
    assert index.entries["keep-5-3"].row({})["name"] == "keep-5-3"
    colours.record(place, "s", 1, LABEL)
    index.look()
    assert index.entries["keep-5-3"].row({})["name"] == f"{LABEL}, seed 3"


@pytest.mark.parametrize("text", ["[", '{"variants": [1]}', '{"variants": {"a": 1}}'])
def test_another_programs_file_of_variants_is_ignored(tmp_path, text):
    MadeRun(tmp_path / "mine" / "a").add(falling(3)).end()
    (tmp_path / "mine" / "variants.json").write_text(text)
    site = ServerState(tmp_path, RunIndex(tmp_path))
    site.index.look()
    message = ClientUpdateStream(site).after(0)[0]
    assert [each["path"] for each in message["rows"]] == ["mine/a"]
    assert "folders" not in message


@pytest.mark.slow
@pytest.mark.timeout(300)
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


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_fields_with_several_values_come_before_those_that_some_runs_lack(tmp_path, served):
    for i, rule in enumerate(["Averaging", "Averaging", {"name": "FedProx", "mu": 0.1}]):
        MadeRun(tmp_path / f"{i}", with_fields(rule=rule, seed=i % 2, local__steps=i + 1)).add(
            falling(3)
        ).end()
    page = served().page
    until(page, lambda: heads(page)[-4:] == ["rule", "steps", "seed", "mu"], 30)
