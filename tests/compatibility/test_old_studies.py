"""Studies of the release 19c3fe13 open whole, although today's would be refused or planned otherwise."""

import shutil
from pathlib import Path

import pytest

import raysim as rs
from tests.compatibility.test_wrong_studies import assert_as_then, study
from tuning.vectorised import run_together


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/19c3fe13-studies.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


def test_erased_variants_open_and_resume_with_a_warning():
    with pytest.raises(rs.ConfigError, match="overwrites uplink"):
        study("erased").run("erased", fresh=True)
    with pytest.warns(UserWarning, match="comparison is wrong.*overwrites uplink"):
        assert_as_then(study("erased").read("erased").table(), "erased")
    shutil.rmtree("erased/sign-flipped-0")
    with pytest.warns(UserWarning, match="comparison is wrong.*overwrites uplink"):
        assert_as_then(study("erased").run("erased").table(), "erased")


@pytest.mark.parametrize(("name", "seeds"), [("one", 1), ("three", 3)])
def test_a_finished_study_keeps_its_seeds_and_starts_no_run(name, seeds, monkeypatch):
    monkeypatch.setattr("raysim._coordinator.launch.drive", None)
    monkeypatch.setattr(run_together, "run_group", None)
    for opened in (study(name).anchored(Path()).run(name), study(name).read(name)):
        assert opened.seeds == len(opened.runs["a"]) == seeds
        assert_as_then(opened.table(), name)


def test_a_study_that_was_only_tuned_keeps_one_seed_until_more_are_written():
    shutil.rmtree("one/a-0")
    resumed = study("one").run("one")
    assert resumed.seeds == study("one").run("one").seeds == 1
    resumed.seeds = 2
    assert len(resumed.run("one").runs["a"]) == 2


def test_a_fresh_start_has_the_seeds_of_a_new_study():
    opened = study("one").read("one")
    assert len(opened.run("one", fresh=True).runs["a"]) == study("one").read("one").seeds == 8


def test_a_false_winner_of_the_release_is_withdrawn_with_a_warning():
    with pytest.warns(UserWarning, match="verdict is corrected: a difference that is the same on all seeds"):
        rounds = study("counts").read("counts").differences().query("metric == 'round'")
    assert rounds[["low", "high", "answer"]].to_numpy().tolist() == [[1, 1, "undecided"]]
