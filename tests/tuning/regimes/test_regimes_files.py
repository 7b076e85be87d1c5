"""The probe of scaling as it is written: what is refused, from files and from Python; the command."""

import json
import re
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from raysim.tuning import Regimes
from tests.support.commands import call
from tests.tuning.fakes import EXPERIMENT, laws, parabola
from tests.tuning.parts import interrupt, refused

FEW = "regimes.values=[1,4,16]"


@pytest.fixture(autouse=True)
def elsewhere(monkeypatch, tmp_path):
    """The command keeps what it tried in the folder it is called in."""
    monkeypatch.chdir(tmp_path)


def commanded(*arguments):
    """The exit code of the command for the probe in a file."""
    Path("probe.yaml").write_text(EXPERIMENT)
    return call("regimes", "probe.yaml", *arguments)


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (["regimes.values=[4,2]"], r"values must increase.*got \[4, 2\]"),
        (["regimes.values=[4]"], "at least two"),
        (["regimes.along=rounds"], "set neither"),
        (["regimes.target=nothing"], "target"),
        (["regimes.steps.log_grid=[2,1,4]"], "low < high"),
        (["regimes.stps=1"], "no field 'stps'. Did you mean 'steps'"),
        (["local.steps=null", "local.epochs=1", "regimes.cost=iterations"], "write local.steps"),
        (["local.optimizer.lr={name: Step, lr: 0.1, drops: [3]}"], "drops"),
        (["regimes.examples_per_round=8", "partition.clients=2"], "with 2 clients is another method"),
        (["regimes.examples_per_round=8", "regimes.along=clients"], "belongs to along: batch_size"),
        (["regimes.metric=train_loss"], "train_loss cannot be a target"),
        (["regimes.metric=bits_up"], "bits_up cannot be a target"),
        (["regimes.metric=sim_seconds"], "sim_seconds cannot be a target"),
        (["regimes.cost=sim_seconds"], "needs clients with devices"),
        (["regimes.metric=accuracy", "regimes.target=90"], "write 0.9 for 90 %"),
        (["regimes.steps=0.1"], r"log_grid: \[0.25, 4, 7\]}.* Got 0.1"),
        (
            ["local.optimizer={name: MaSS, lr: 0.1, alpha: 0.1, kappa: 2}", "local.keep_state=false"],
            "Write local.keep_state: true",
        ),
        (["regimes.along=clients", "cohort=4"], "only 1 clients"),
        (["regimes.variants={a: 3}"], "Variant 'a' must be a mapping of changes, got 3"),
        (["regimes.variants={a: {local.optimizer.name: Nothing}}"], "Variant 'a'.*no optimizer 'Nothing'"),
    ],
)
def test_what_is_refused(overrides, words):
    with refused(words):
        Regimes.from_yaml(EXPERIMENT, overrides)


@pytest.mark.parametrize(
    "overrides",
    [["regimes.values=[1,128,256]"], ["regimes.along=clients", "local.batch_size=4"]],
    ids=["one client", "64 clients"],
)
def test_batches_larger_than_a_share_are_refused_before_anything_runs(monkeypatch, overrides):
    asked = laws(monkeypatch, lambda s: 10.0)
    with refused(r"smallest .* (200|3)\."):
        Regimes.from_yaml(EXPERIMENT, overrides).run()
    assert not asked


def test_a_cohort_may_be_larger_than_the_clients_that_the_file_has():
    found = Regimes.from_yaml(EXPERIMENT, ["regimes.along=clients", "regimes.values=[8,16,64]", "cohort=8"])
    assert found.variants["law"].partition.clients == 64


def test_from_python_mistakes_are_named_too():
    simulation = Regimes.from_yaml(EXPERIMENT).variants["law"]
    block = {"values": [1, 4], "target": 0.1}
    with refused("no field 'vals'"):
        rs.tuning.regimes(simulation, **block, vals=3)
    with refused("needs target"):
        rs.tuning.regimes(simulation, values=[1, 4])
    with refused("Variant 'm'.*no field 'steps'"):
        rs.tuning.regimes(simulation, **block, variants={"m": {"steps": 2}})
    with refused("low < high"):
        rs.tuning.regimes(simulation, **block, steps={"log_grid": [2, 1, 3]})
    for show in ("table", "text", "printed", "figure"):
        with refused("Call its run"):
            getattr(Regimes.from_yaml(EXPERIMENT), show)()


def test_an_experiment_without_the_block_is_told_how_to_get_one():
    text = EXPERIMENT.split("regimes:")[0]
    with refused(r"no block `regimes:`.*raysim run"):
        Regimes.from_yaml(text)


@pytest.mark.slow
def test_the_command(monkeypatch, capsys):
    """Two variants: a table, words, a figure with a column each, and a file of the table."""
    laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.1, 20 * (1 + 8 / s.local.batch_size)))
    variants = "regimes.variants={slow: {}, fast: {local.optimizer.momentum: 0.5, local.keep_state: true}}"
    assert commanded(variants, "regimes.seeds=1", "--out", "a.png", "--table", "a.csv", "--quiet") == 0
    said = capsys.readouterr()
    assert "slow: Regimes" in said.out
    assert "\nfast: Use batch 16 with learning rate 0.1." in said.out
    assert Path("a.png").stat().st_size > 10_000
    assert set(pd.read_csv("a.csv")["variant"]) == {"slow", "fast"}


@pytest.mark.parametrize(
    ("option", "name", "words"),
    [
        ("--out", "nodir/a.png", "no folder .*nodir"),
        ("--out", "a.foo", "no image format"),
        ("--table", "nodir/a.csv", "no folder .*nodir"),
    ],
)
def test_the_command_refuses_files_it_cannot_write_first(monkeypatch, capsys, option, name, words):
    asked = laws(monkeypatch, lambda s: 10.0)
    assert commanded(option, name) == 2
    assert re.search(words, " ".join(capsys.readouterr().err.split()))
    assert not asked


@pytest.mark.slow
def test_an_interrupted_command_prints_what_was_found(monkeypatch, capsys, blank_figures):
    def needed(simulation):
        if simulation.local.batch_size == 4:
            raise KeyboardInterrupt
        return 123.0

    laws(monkeypatch, needed)
    assert commanded(FEW, "--quiet", "--out", "a.png") == 130
    said = capsys.readouterr()
    assert "123" in said.out
    assert "Repeat the command" in said.err
    assert not Path("a.png").exists()
    laws(monkeypatch, lambda s: 123.0)
    assert commanded(FEW, "--out", "a.png") == 0
    said = capsys.readouterr()
    assert "taken from runs/law" in said.err
    assert Path("a.png").exists()


# ---- what it leaves ---


FILES = ("regimes.csv", "regimes.json", "regimes.png", "regimes.txt")


def probe(folder, *overrides, fresh=False):
    return Regimes.from_yaml(EXPERIMENT, [FEW, *overrides]).run(None, folder, fresh)


def left(folder):
    return {name: (folder / name).read_bytes() for name in FILES if (folder / name).exists()}


@pytest.fixture
def ran(monkeypatch, tmp_path, blank_figures):
    """A probe that has left what it found, and its folder."""
    laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.1, 20 * (1 + 8 / s.local.batch_size)))
    return probe(tmp_path / "runs"), tmp_path / "runs"


@pytest.mark.slow
def test_what_was_found_lies_beside_what_was_tried(ran):
    found, folder = ran
    assert sorted(path.name for path in folder.iterdir()) == [
        "progress.json",
        *FILES,
        "report.json",
        "report.txt",
        "tried",
    ]
    pd.testing.assert_frame_equal(pd.read_csv(folder / "regimes.csv"), found.table())
    text = (folder / "regimes.txt").read_text()
    assert found.printed().text() in text
    assert found.text() in text
    facts = json.loads((folder / "regimes.json").read_text())
    assert facts["regimes"]["values"] == [1, 4, 16]
    assert facts["experiments"]["law"]["data"]["eigenvalues"] == [1.0, 0.5]
    assert facts["table"][0] == list(found.printed().columns)


@pytest.mark.slow
def test_another_probe_in_that_folder_takes_its_place_and_a_cut_off_one_does_not(ran, monkeypatch):
    _, folder = ran
    before = left(folder)
    probe(folder, fresh=True)
    assert left(folder).keys() == before.keys()
    with monkeypatch.context() as patch:
        interrupt(patch, call=1)
        with pytest.raises(KeyboardInterrupt):
            probe(folder, "regimes.seeds=3")
    assert json.loads((folder / "regimes.json").read_text())["regimes"]["seeds"] == 2
    probe(folder, "regimes.seeds=3")
    assert json.loads((folder / "regimes.json").read_text())["regimes"]["seeds"] == 3
    assert left(folder)["regimes.txt"] != before["regimes.txt"]


@pytest.mark.parametrize(("name", "tried"), list(zip(FILES, (False, True, False, True), strict=True)))
def test_somebodys_files_of_these_names_are_left_alone(monkeypatch, tmp_path, name, tried):
    asked = laws(monkeypatch, lambda s: 10.0)
    (tmp_path / name).write_text('{"mine": 1}')
    if tried:
        (tmp_path / "tried").mkdir()
    for fresh in (False, True):
        with refused(f"holds {name}"):
            probe(tmp_path, fresh=fresh)
    assert (tmp_path / name).read_text() == '{"mine": 1}'
    assert not asked
