"""The examples: every file loads, every variant runs, a rule from scratch prints its accuracy."""

import math
import re
import runpy
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.reading import SEVERAL
from raysim._tools.cli.read_experiments import read

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("unchanged_product")]

EXAMPLES = Path(__file__).parents[2] / "examples"
FIGURES = EXAMPLES / "figures"
FILES = sorted(
    (
        file
        for file in EXAMPLES.rglob("*.yaml")
        if not file.relative_to(EXAMPLES).parts[0].startswith("papers")
    ),
    key=lambda file: file.name,
)
HELD = {file: SEVERAL.keys() & config.read(file.read_text(), []).keys() for file in FILES}
STUDIES, SWEEPS, REGIMES = ([f for f in FILES if block in HELD[f]] for block in ("study", "sweep", "regimes"))


def short(study):
    """Runs every variant of a study for two rounds; its table."""
    study.variants = {label: sim.replaced(rounds=2) for label, sim in study.variants.items()}
    return study.run(None).table()


def test_there_are_examples():
    """Every picture but that of the built-in study of attacks has its file, so none is overlooked."""
    pictures = {file.stem for file in FIGURES.glob("*.png")} - {"attacks"}
    assert sorted(file.stem for file in STUDIES + SWEEPS + REGIMES) == sorted(pictures)
    assert {file.stem for file in STUDIES} >= {"gossip", "leader", "alignment", "corrected"}
    assert {file.stem for file in SWEEPS + REGIMES} >= {"sweep", "regimes", "regimes_gaussian", "local_steps"}
    assert [file.stem for file in FILES if not HELD[file]] == ["quickstart"]
    rs.Simulation.from_yaml((EXAMPLES / "quickstart.yaml").read_text())


@pytest.mark.parametrize("file", STUDIES, ids=lambda file: file.stem)
def test_a_study_runs_and_has_its_columns_and_figure(file, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("tinyshakespeare.txt").write_text("To be, or not to be, that is the question. " * 200)
    smaller = ["model.width=16", "model.depth=1", "data.length=8"] if file.stem == "low_communication" else []
    if "\n  tune:" in file.read_text():  # on digits, with few trials
        smaller = [
            "data=Digits",
            "partition.clients=20",
            "cohort=5",
            "study.tune.trials=2",
            "study.tune.recheck=0",
        ]
    study = rs.Study.from_yaml(file.read_text(), smaller, file.stem, seeds=1)
    assert all(sim.placement.actors == 0 for sim in study.variants.values())
    table = short(study)
    assert list(table.index) == list(study.variants)
    assert table["loss"].map(math.isfinite).all()
    assert set(study.columns) <= set(table.columns)
    assert study.figure().axes


def test_the_large_study_of_language_models_has_the_small_ones_methods_and_equal_tokens(tmp_path):
    small, large = (
        file.read_text()
        for file in (
            EXAMPLES / "compression/low_communication.yaml",
            EXAMPLES / "papers_at_scale/low_communication_150m.yaml",
        )
    )
    studies = [rs.Study.from_yaml(text, name="lm").variants for text in (small, large)]
    assert list(studies[0]) == list(studies[1])
    for variants, steps in zip(studies, (510, 5760), strict=True):
        assert {sim.rounds * sim.local.steps for sim in variants.values()} == {steps}
        assert {sim.local.shuffle for sim in variants.values()} == {"across rounds"}
    (np.arange(40_000) % 61).astype(np.uint16).tofile(tmp_path / "train.bin")
    data = [f"data.path={tmp_path}", "data.vocabulary=64", "data.length=8", "data.test_tokens=64"]
    shrunk = [
        "model.width=16",
        "model.depth=1",
        "local.batch_size=1",
        "local.accumulate=2",
        "partition.clients=2",
    ]
    study = rs.Study.from_yaml(large, [*data, *shrunk], "lm")
    here = {"placement": rs.Placement(), "execution": rs.Execution(), "rounds": 1}
    study.variants = {label: sim.replaced(**here) for label, sim in study.variants.items()}
    assert study.run(None).table()["loss"].map(math.isfinite).all()
    assert len(study.figure().axes) == 2


def test_sweeps_and_probes_can_be_built():
    for file in SWEEPS:
        assert rs.tuning.sweep_from_yaml(file.read_text(), [], None, file).total > 1, file
    for file in REGIMES:
        assert isinstance(rs.tuning.Regimes.from_yaml(file.read_text(), name=file.stem), rs.tuning.Regimes)


@pytest.mark.parametrize("file", STUDIES + SWEEPS + REGIMES, ids=lambda file: file.stem)
def test_one_who_runs_several_experiments_as_one_is_told_the_command(file):
    (block,) = HELD[file]
    with pytest.raises(rs.ConfigError, match=f"raysim {SEVERAL[block][2]} .*{file.name}"):
        read(file)


def test_the_examples_fit_120_columns_and_name_files_that_exist():
    for file in [*EXAMPLES.rglob("*.yaml"), *EXAMPLES.rglob("*.py")]:
        text = file.read_text(encoding="utf-8")
        assert max(map(len, text.splitlines())) <= 120, file
        for named in re.findall(r"\b(?:examples|docs)/[\w/]+\.\w+", text):
            assert (EXAMPLES.parent / named).exists(), (file, named)


def test_the_study_of_rules_has_them_all():
    study = rs.Study.of_rules(["study.tune=null"])
    assert rs.Study.of_rules().tune
    used = {type(sim.rule).__name__ for sim in study.variants.values()}
    assert used == set(config.classes(rs.rules.Rule))
    assert short(study)["diverged"].sum() == 0


def test_a_rule_from_scratch(capsys):
    runpy.run_path(str(EXAMPLES / "custom_rules/rule_from_scratch.py"), run_name="__main__")
    lines = capsys.readouterr().out.splitlines()
    assert [line.split(":")[0] for line in lines] == ["Averaging", "EqualSay"]
    assert all(float(line.split()[-1].rstrip("%")) > 80 for line in lines)


def test_the_personal_methods(capsys):
    runpy.run_path(str(EXAMPLES / "custom_rules/personal_methods.py"), run_name="__main__")
    lines = capsys.readouterr().out.splitlines()
    assert [line.split(":")[0] for line in lines] == ["FD", "FedNTD", "FedGH"]
    assert all(float(line.split()[-1].rstrip("%")) > 80 for line in lines)


def test_the_study_of_personalised_methods(tmp_path, monkeypatch, capsys):
    """All methods can be built, and three go the whole way on small digits."""
    script = runpy.run_path(str(EXAMPLES / "non_iid/personal_study.py"))["main"].__globals__
    digits = rs.data.Digits().load()
    x_N = digits.x_train.reshape(-1, 1, 8, 8)
    np.savez(
        tmp_path / "mnist.npz", x_train=x_N, y_train=digits.y_train, x_test=x_N[:9], y_test=digits.y_train[:9]
    )
    methods = script["methods"]
    assert set(script["DRAWN"]) < set(methods(rs.data.Digits(), "labels"))
    script |= {"EXAMPLES": 1300, "ROUNDS": 3, "LEARNING_RATES": [1e-5, 0.1], "DRAWN": ["FedAvg", "FedDF"]}
    script["methods"] = lambda *given: {
        label: methods(*given)[label] for label in ("FedAvg", "FedDF", "FjORD")
    }
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["study", ".", "--all", "--settings", "mnist-rotated", "--seeds", "2"])
    script["main"]()
    printed = capsys.readouterr().out
    assert re.search(r"\| FedDF \| [+-][\d.]+ ± [\d.]+ \|", printed)
    assert "| FjORD | 0.1 |" in printed
    assert len(list(tmp_path.glob("runs/personal_study/*.png"))) == 2
