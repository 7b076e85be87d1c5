"""How the page lists sweeps and studies: the best first, by their own labels."""

import random
import shutil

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
        order = [trial for trial, *_ in index.folders["s"]["order"]]
        assert order == rs.tuning.Sweep.read(tmp_path / "s").table()["trial"].tolist()
        orders.add(tuple(order))
    assert len(orders) == len(rankings)


@pytest.mark.slow
def test_the_best_experiment_is_shown_once_it_is_written(tmp_path):
    write_sweep(tmp_path / "s", [[[2.3, 1.0]]])
    index = RunIndex(tmp_path)
    index.look()
    assert index.folders["s"]["best"] == ""
    (tmp_path / "s" / "best.yaml").write_text("rounds: 1")
    index.look()
    assert index.folders["s"]["best"] == "rounds: 1"


@pytest.mark.slow
def test_the_runs_of_several_looks_have_distinct_names_whatever_their_folders(tmp_path):
    runs = {"a": (0.1, 0), "b": (0.1, 1), "c": (0.3, 0), "d": (0.3, 1), "e": (0.3, 2)}
    for folder, (lr, seed) in runs.items():
        fields = with_fields(local__optimizer__lr=lr, seed=seed, placement__threads=1 + (lr > 0.2))
        write_variant(MadeRun(tmp_path / folder, fields).add(falling(3)).end().path, 0, label="ours")
    for folder in "fg":  # as with edited code
        write_variant(MadeRun(tmp_path / folder).add(falling(3)).end().path, 1, label="theirs")
    index = RunIndex(tmp_path)
    names = lambda: {path: entry.row({})["name"] for path, entry in index.entries.items()}
    index.look()
    ours = {folder: f"ours, lr={lr}, seed {seed}" for folder, (lr, seed) in runs.items()}
    assert names() == ours | {"f": "theirs, seed 0 (f)", "g": "theirs, seed 0 (g)"}
    assert sorted(group.row["runs"] for group in index.groups.values()) == [["a", "b"], ["c", "d", "e"]]
    for folder in "abg":
        shutil.rmtree(tmp_path / folder)
    index.look()
    assert names() == {"c": "ours, seed 0", "d": "ours, seed 1", "e": "ours, seed 2", "f": "theirs, seed 0"}
    assert [group.row["runs"] for group in index.groups.values()] == [["c", "d", "e"]]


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
