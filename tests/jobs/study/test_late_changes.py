"""A late change of a study trains only what is new, and gives what a new folder would."""

import shutil
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports
from tests.jobs.study.small import EXPERIMENT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("blank_figures"),
    pytest.mark.filterwarnings("ignore:.*too few examples to hold one out"),
]

RULE = """
from raysim.parts import Rule, local_update

SHARE = 0.5

class Mine(Rule):
    def round(self, clients, server):
        return server.at(server.x_P + SHARE * clients.mean(local_update, server.x_P))
"""
VARIANTS = "{FedAvg: {}, ours: {rule: 'late_rules:Mine'}}"
ABLATIONS = "ablations: {of: ours, variants: {short: {local.steps: 1}, same: {local.steps: 1}}}"
TUNE = {"untuned": "null", "tuned": "{search: random, over: {local.optimizer.lr: [0.03, 0.3]}}"}
F1 = "evaluation.metrics=[MacroF1]"


class Project:
    """A study in the current folder, whose module is imported again for each call."""

    def __init__(self, tune):
        self.tune = tune
        self.trials = 0 if tune == "null" else 2

    def run(self, variants=VARIANTS, block=ABLATIONS, overrides=(), rule=RULE, folder="out", **options):
        """Return the study, and the trials and compared runs that it has trained."""
        Path("late_rules.py").write_text(rule)
        before, lines = self.stored(folder), []
        forget = snapshot_user_imports()
        try:
            text = f"{EXPERIMENT}study: {{seeds: 2, tune: {self.tune}, variants: {variants}, {block}}}"
            study = rs.Study.from_yaml(text, list(overrides), "s")
            study.run(folder, tell=lines.append, **options)
        finally:
            forget()
        assert not any("repeated all rounds" in line for line in lines)
        return study, tuple(len(now - was) for was, now in zip(before, self.stored(folder), strict=True))

    @staticmethod
    def stored(folder):
        """What is trained again has other seconds."""
        logs = Path(folder).glob("tuning/*/trials.jsonl")
        trials = {
            each for log in logs if log.stat().st_size for each in pd.read_json(log, lines=True)["seconds"]
        }
        return trials, {file.read_bytes() for file in Path(folder).glob("*/metrics.jsonl")}


@pytest.fixture(scope="module", params=TUNE)
def first(request, tmp_path_factory):
    home, project = tmp_path_factory.mktemp("project"), Project(TUNE[request.param])
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(home)
        patch.setattr(sys, "dont_write_bytecode", True)
        patch.syspath_prepend(home)
        study, trained = project.run()
    assert trained[1] == 8
    assert bool(trained[0]) == bool(project.trials)
    project.trials, project.losses = trained[0] // 2, study.table()["loss"].tolist()
    return home, project


@pytest.fixture
def project(first, tmp_path, monkeypatch):
    shutil.copytree(first[0], tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # edits come within a second
    return first[1]


def assert_folder_agrees(study):
    for name in ("report.json", "report.txt"):
        Path("out", name).unlink()
    assert rs.read_report("out") == study.report()


def test_new_names_for_a_variant_and_its_class(project):
    renamed = [each.replace("ours", "α > 1").replace("Mine", "FedX") for each in (VARIANTS, ABLATIONS)]
    for _ in range(2):
        study, trained = project.run(*renamed, rule=RULE.replace("Mine", "FedX").replace("SHARE", "STEP"))
        assert trained == (0, 0)
        assert study.table()["loss"].to_dict() == dict(zip(("FedAvg", "α > 1"), project.losses, strict=True))
    assert_folder_agrees(study)


def test_labels_that_are_swapped_keep_their_experiments(project):
    study, trained = project.run("{ours: {}, FedAvg: {rule: 'late_rules:Mine'}}", "")
    assert trained == (0, 0)
    assert study.table()["loss"].to_dict() == dict(zip(("ours", "FedAvg"), project.losses, strict=True))


def test_a_label_may_pass_to_a_new_method(project):
    study, trained = project.run("{v1: {rule: 'late_rules:Mine'}, ours: {cohort: 2}}", "")
    assert trained == (project.trials, 2)
    assert study.table()["loss"]["v1"] == project.losses[1] != study.table()["loss"]["ours"]
    assert_folder_agrees(study)


def test_another_class_under_a_new_label_gets_no_runs_of_the_old(project):
    other = RULE.replace("Mine", "Other").replace("SHARE * ", "0.1 * SHARE * ")
    study, trained = project.run("{new: {rule: 'late_rules:Other'}}", "", rule=other)
    assert trained == (project.trials, 2)
    assert study.table()["loss"]["new"] > project.losses[1]


def test_a_setting_becomes_one_of_two_conditions(project):
    block = f"{ABLATIONS}, conditions: {{size: {{two: {{cohort: 2}}, four: {{cohort: 4}}}}}}"
    study, trained = project.run(block=block)
    assert trained == (2 * project.trials, 8)
    assert study.table()["loss"][["FedAvg, four", "ours, four"]].tolist() == project.losses
    fresh, _ = project.run(block=block, folder="fresh")
    pd.testing.assert_frame_equal(
        study.curves().drop(columns="seconds"), fresh.curves().drop(columns="seconds")
    )
    assert_folder_agrees(study)


def test_seeds_and_a_baseline(project):
    variants = VARIANTS.replace("{FedAvg", "{few: {cohort: 2}, FedAvg")
    assert project.run(variants, overrides=["study.seeds=3"])[1] == (project.trials, 3 + 4)


def test_fresh_and_redo_find_the_runs_of_a_renamed_variant(project):
    renamed = VARIANTS.replace("ours", "new"), ""
    assert project.run(*renamed, redo="new")[1] == (project.trials, 2)
    project.run(VARIANTS.replace("ours", "ours*"), "")
    project.run("{FedAvg: {}}", "")
    project.run("{FedAvg: {}}", "", fresh=True)
    assert project.run(VARIANTS.replace("ours", "ours*"), "")[1] == (project.trials, 2)
    assert {file.parent.name for file in Path("out").glob("*/run.json")} == {
        f"{name}-{seed}" for name in ("FedAvg", "ours") for seed in (0, 1)
    }


def macro_f1(model, x, y):
    predicted = model(torch.as_tensor(x)).argmax(1).numpy()
    return np.mean(
        [2 * np.sum((predicted == c) & (y == c)) / (np.sum(predicted == c) + np.sum(y == c)) for c in set(y)]
    )


def test_a_new_metric_is_measured_on_the_stored_models(project):
    study, trained = project.run(block="columns: [macro_f1]", overrides=[F1])
    assert trained == (0, 0)
    assert study.table()["loss"].tolist() == project.losses
    data = rs.data.Digits(test=100).load()
    models = [rs.Result.read(f"out/FedAvg-{seed}").model() for seed in (0, 1)]
    by_torch = np.mean([macro_f1(model, data.x_test, data.y_test) for model in models])
    assert study.table()["macro_f1"]["FedAvg"] == pytest.approx(by_torch)
    assert "only their final models" in " ".join(study.report().cautions)
    assert_folder_agrees(study)
    assert project.run(block="columns: [macro_f1]", overrides=[F1, "study.seeds=3"])[1] == (0, 2)
    assert project.run(block="", overrides=["study.seeds=3"])[1] == (0, 0)


@pytest.mark.parametrize("need", ["plot: {metric: macro_f1}", "models are gone"])
def test_compared_runs_are_trained_again_if_their_models_cannot_give_a_metric(project, need):
    if need == "models are gone":
        need = ""
        for folder in Path("out").glob("*/checkpoints"):
            shutil.rmtree(folder)
    for expected in (4, 0):
        study, trained = project.run(block=need, overrides=[F1])
        assert trained == (0, expected)
        assert study.curves()["macro_f1"].notna().all()
    assert study.table()["loss"].tolist() == project.losses
    assert_folder_agrees(study)
