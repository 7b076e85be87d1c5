"""How the page lists sweeps and studies: the best first, by their own labels."""

import random

import pytest

import raysim as rs
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.run_routes import ClientUpdateStream
from raysim._tools.web.server_state import ServerState
from tests.tools.web.made_runs import MadeRun, falling, with_fields
from tests.tools.web.stored_jobs import LABEL, write_sweep, write_variant


@pytest.mark.slow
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
        assert order == rs.tuning.Sweep.read(tmp_path / "s").table()["trial"].tolist()
        orders.add(tuple(order))
    assert len(orders) == len(rankings)


def test_a_run_gets_its_label_when_the_study_records_it(tmp_path):
    place = MadeRun(tmp_path / "keep-5-3", with_fields(seed=3)).add(falling(3)).end().path
    write_variant(place, 1)  # earlier releases wrote no label
    index = RunIndex(tmp_path)
    index.look()
    assert index.entries["keep-5-3"].row({})["name"] == "keep-5-3"
    write_variant(place, 1, label=LABEL)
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
