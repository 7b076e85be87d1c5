"""A sweep's folder: what is removed and what never is, one process at a time, damage, full disks, names."""

import json
import os
import re
import shutil

import pandas as pd
import pytest

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.tuning.parts import LR, before_training, refused, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")

OVER = {LR: [0.1, 0.2, 0.3]}


@pytest.fixture
def s(tmp_path):
    """Where a sweep may go: a name that a shell would tear apart."""
    return tmp_path / "a folder"


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A sweep that has run, for tests to copy."""
    return swept(tmp_path_factory.mktemp("original") / "s")


@pytest.fixture
def once(original, s):
    """A sweep that has run; its folder is ``s``."""
    shutil.copytree(original.folder, s)
    return original


def swept(folder, over=OVER, **options):
    return tuning.sweep(tiny(rounds=1), over, folder=folder, **options)


def log(folder):
    return folder / "trials.jsonl"


# ---- whose files ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fresh", [False, True])
def test_a_folder_that_only_looks_like_a_sweeps_is_left_alone(s, fresh):
    s.mkdir()
    (s / "sweep.yaml").write_text("mine")
    (s / "thesis.tex").write_text("mine too")
    with refused(r"sweep\.yaml, thesis\.tex.*no sweep"):
        swept(s, fresh=fresh)
    assert {p.name: p.read_text() for p in s.iterdir()} == {"sweep.yaml": "mine", "thesis.tex": "mine too"}


@pytest.mark.slow
def test_fresh_removes_what_a_sweep_writes_and_nothing_else(s, once):
    (s / "notes.txt").write_text("mine")
    (s / "tune").mkdir()
    swept(s, {LR: [0.5]}, fresh=True)
    assert (s / "notes.txt").read_text() == "mine"
    assert not (s / "tune").exists()
    assert len(log(s).read_text().splitlines()) == 1


def test_resume_and_fresh_together_and_a_folder_that_is_not_there(s, once):
    before = log(s).read_text()
    with refused("leave one of them out"):
        swept(s, resume=True, fresh=True)
    assert log(s).read_text() == before
    typo = s.with_name("a fodler")
    with refused("no sweep"):
        swept(typo, resume=True)
    assert not typo.exists()


# ---- several processes ---------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_looking_at_a_running_sweep_changes_nothing(s):
    seen = []

    def look(line):
        with open(log(s), "a") as half:  # as if a line were being written
            half.write('{"trial": 9')
        seen.append(len(Sweep.read(s).runs))
        os.truncate(log(s), log(s).stat().st_size - len('{"trial": 9'))

    found = swept(s, chunk=1, tell=look)
    assert len(found.runs) == len(Sweep.read(s).runs) == 3
    assert seen[-1] == 3
    with open(log(s), "a") as half:
        half.write('{"trial": 9')
    before = log(s).read_bytes()
    assert len(Sweep.read(s).runs) == 3
    assert log(s).read_bytes() == before
    swept(s, chunk=1, resume=True)
    assert len(log(s).read_text().splitlines()) == 3  # and the torn line is gone


def test_one_job_at_a_time(s):
    refusals = []

    def intrude(line):
        for how in ({"resume": True}, {"fresh": True}):
            try:
                swept(s, **how)
            except rs.ConfigError as error:
                refusals.append(f"pid {os.getpid()}" in str(error))

    swept(s, {LR: [0.1]}, tell=intrude)
    assert refusals
    assert all(refusals)
    assert len(swept(s, resume=True).runs) == 3


# ---- taken up again ------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_plug_in_objects_as_values_survive_the_file(s):
    over = {"rule": [rs.rules.Averaging(), rs.rules.FedProx(mu=0.5), rs.rules.Scaffold(server_lr=0.5)]}
    found = swept(s, over)
    best = (s / "best.yaml").read_text()
    again = Sweep.read(s).run(resume=True)
    assert len(again.runs) == len(log(s).read_text().splitlines()) == 3
    assert again.best() == found.best()
    assert (s / "best.yaml").read_text() == best


@pytest.mark.slow
def test_only_where_there_is_no_best_its_file_goes(s, once, monkeypatch):
    def broken(self):
        raise rs.ConfigError("something else")

    monkeypatch.setattr(Sweep, "best_yaml", broken)
    with refused("something else"):
        swept(s, resume=True)
    assert (s / "best.yaml").exists()


def test_a_refused_metric_is_noticed_first_and_blocks_nothing(s, monkeypatch):
    stacks = []
    before_training(monkeypatch, stacks.append)
    with refused(r"sweep.metric .*'acuracy'.*loss, accuracy"):
        swept(s, metric="acuracy")
    assert stacks == []
    assert len(swept(s, metric="accuracy").runs) == 3


@pytest.mark.slow
def test_a_full_disk_is_named_with_the_way_on(s, monkeypatch):
    full = []

    def fill(_):
        if len(full) == 1:
            monkeypatch.setattr("os.fsync", refuse)
        full.append(1)

    def refuse(*_):
        raise OSError(28, "No space left on device")

    before_training(monkeypatch, fill)
    monkeypatch.setattr(Sweep, "figure", refuse)
    said = f"{log(s)} cannot be written: [Errno 28] No space left"  # not the figure's error
    advice = f"Free some space, then: raysim sweep --resume '{s}'"
    with refused(f"{re.escape(said)}.*{re.escape(advice)}"):
        swept(s, chunk=1)
    monkeypatch.undo()
    assert len(swept(s, chunk=1, resume=True).runs) == 3
    monkeypatch.setattr(Sweep, "figure", refuse)
    swept(s, chunk=1, resume=True)  # its figure is current
    (s / "sweep.png").unlink()
    with refused("cannot be written"):
        swept(s, chunk=1, resume=True)


# ---- names ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["../../evil", "..", "{}/evil"])
def test_a_name_is_no_way_out_of_the_folder(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with refused("name of a folder"):
        tuning.sweep(tiny(name=name.format(tmp_path)), OVER)
    assert not list(tmp_path.iterdir())


def test_commands_to_paste_are_quoted(s, once):
    with refused(f"raysim sweep --resume 'file://{s}'"):
        swept(f"file://{s}")
    assert json.loads(log(s).read_text().splitlines()[0])["trial"] == 0


# ---- damage --------------------------------------------------------------------------------------------------------


def with_changes(**changes):
    """A line that is whole, and says something else."""
    return lambda line: json.dumps(json.loads(line) | changes).encode()


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        with_changes(trial=1),
        with_changes(status="diverged"),
        with_changes(rows=[]),
        with_changes(values={LR: 0.3}),
        with_changes(digest=None),
        lambda line: line.replace(b'"loss": ', b'"loss": 1'),
        lambda line: line.replace(b'"digest"', b'"digest_"'),
        lambda line: line[:20],
        lambda line: line[:30] + b"\xff\xfe" + line[30:],
        lambda line: line + "\ufffd\0".encode(),
        lambda line: b"[]",
        lambda line: b'{"trial": 0}',
        lambda line: b"[" * 100_000,
        lambda line: b'{"trial": ' + b"1" * 5000 + b"}",
    ],
)
def test_a_damaged_line_costs_its_own_run_only(s, once, damage):
    first, *others = log(s).read_bytes().splitlines(keepends=True)
    log(s).write_bytes(damage(first.strip()) + b"\n" + b"".join(others))
    with pytest.warns(UserWarning, match="Line 1 of .* is damaged"):
        assert [run.trial for run in Sweep.read(s).runs] == [1, 2]
    with pytest.warns(UserWarning, match="damaged"):
        again = swept(s, resume=True)
    assert log(s).read_bytes().splitlines(keepends=True)[1:3] == others
    drop = lambda table: table.drop(columns=["wall_seconds"])
    pd.testing.assert_frame_equal(drop(again.table()), drop(once.table()), rtol=1e-5)  # in another stack


def test_lines_of_a_version_without_digests_are_read(s, once):
    old = [json.loads(line) for line in log(s).read_text().splitlines()]
    plain = [{k: v for k, v in line.items() if k not in ("digest", "sweep")} for line in old]
    log(s).write_text("".join(json.dumps(line) + "\n" for line in plain))
    assert Sweep.read(s).table().equals(once.table())


@pytest.mark.parametrize(
    ("old", "new"),
    [("seed: auto", "seed: 1"), ("rounds: 1", "rounds: 2"), ("0.1", "0.15"), ("sweep:", "sweeq:")],
)
def test_a_sweep_that_was_edited_is_refused(s, once, old, new):
    text = (s / "sweep.yaml").read_text()
    assert old in text
    (s / "sweep.yaml").write_text(text.replace(old, new))
    with refused("Line 1 of .* another sweep"):
        Sweep.read(s)
    (s / "sweep.yaml").write_bytes(b"\xff")
    with refused("UTF-8"):
        Sweep.read(s)
