"""An author edits a rule, and a co-author gets a copy. Each command reimports the user's modules."""

import json
import os
import shutil
import sys
from pathlib import Path

import pytest

import raysim as rs
from raysim._experiment.storage.result_matching import ExperimentRecord
from raysim._tools.web.index.folder_scan import open_folder_scanner
from tests.jobs.study.commands import command, edit
from tests.jobs.study.small import EXPERIMENT

STUDY = f"""{EXPERIMENT}record: clients
study:
  variants: {{ours.2: , ours: {{rule: "loop_rules:Mine"}}}}
  conditions: {{size: {{few: {{cohort: 2}}}}}}
  ablations: {{of: ours, variants: {{short: {{local.steps: 1}}}}}}
"""


def loss(folder):
    return json.loads(Path(folder, "metrics.jsonl").read_text().splitlines()[-1])["loss"]


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # edits come within a second
    folder = tmp_path / "project"
    edit(folder, 1.0)
    (folder / "s.yaml").write_text(STUDY)
    (folder / "e.yaml").write_text(f"{EXPERIMENT}rule: loop_rules:Mine")
    monkeypatch.chdir(folder)
    return folder


@pytest.mark.slow
@pytest.mark.usefixtures("blank_figures")
@pytest.mark.parametrize("tune", ["null", "{trials: 2, recheck: 0}"])
def test_one_flag_repeats_an_edited_method_alone(tune, project):
    compare = "compare", "s.yaml", f"study.tune={tune}", "--seeds", "1", "--folder", "out"
    command(*compare)
    before = loss("out/ours-few-0")
    baseline = {file: file.read_bytes() for file in Path("out").glob("**/ours.2*/*.jsonl")}
    edit(project, 0.125)
    with pytest.raises(rs.ConfigError, match="--redo ours "):
        command(*compare)
    with pytest.raises(rs.ConfigError, match="'our', which is no variant"):
        command(*compare, "--redo", "our")
    command(*compare, "--redo", "ours")
    assert loss("out/set_aside/1/ours-few-0") == before < loss("out/ours-few-0")
    assert loss("out/set_aside/1/ours-short-few-0") < loss("out/ours-short-few-0")
    assert {file: file.read_bytes() for file in Path("out").glob("**/ours.2*/*.jsonl")} == baseline
    assert sum(found.kind == "run" for found in open_folder_scanner(Path("out")).find_folders().values()) == 3
    assert command("verify", "out/set_aside/1", "ours, few")[0] == 0


@pytest.mark.slow
def test_a_studys_folder_alone_repeats_a_cell_and_opens_without_its_code(project, tmp_path, monkeypatch):
    command("compare", "s.yaml", "--folder", tmp_path / "sent")
    monkeypatch.chdir(tmp_path)
    edit(project, 0.125)
    assert '"ours, few": the same' in command("verify", "sent", "ours, few")[1]
    shutil.rmtree(project)
    with pytest.raises(rs.ConfigError, match="\n  ours: short, few"):
        command("verify", "sent", "theirs")
    [kept] = Path("sent/kept_code").iterdir()
    edit(kept, 0.5)
    with pytest.warns(UserWarning, match="The code of rule"):
        code, said = command("verify", "sent", "ours, few")
    assert (code, "NOT the same" in said) == (1, True)
    run = Path("sent/ours-few-0")
    for folder in (kept, run, run.parent):
        (folder / "loop_rules.py").write_text("open('ran', 'w').close()")
    for options in ([run], [run, "--round", 1], ["--partition", run]):
        command("plot", *options)
    with pytest.raises(rs.ConfigError, match="runs no code"):
        command("plot", "--devices", run)
    with pytest.warns(UserWarning, match="without its experiment"):
        rs.Result.read(run)
    assert not Path("ran").exists()


@pytest.mark.slow
def test_comparing_a_stored_run_imports_nothing_from_its_folder(project, tmp_path, monkeypatch):
    run = tmp_path / "sent" / "ours-few-0"
    command("compare", "s.yaml", "--folder", run.parent)
    monkeypatch.chdir(tmp_path)
    shutil.rmtree(project)
    (run.parent / "loop_rules.py").write_text("open('ran', 'w').close()")
    with pytest.raises(rs.ConfigError):
        ExperimentRecord.from_yaml((run / "experiment.yaml").read_text(), run)
    assert not Path("ran").exists()


@pytest.mark.slow
@pytest.mark.parametrize("place", ["../copy", "frozen"])
def test_a_copy_runs_and_resumes_with_its_own_code(place, project):
    command("run", "e.yaml", "--folder", "runs/first")
    command("run", "e.yaml", "rounds=4", "--folder", "longer")
    shutil.copytree(project, place)
    edit(project, 0.125)
    command("run", f"{place}/runs/first/experiment.yaml", "--folder", "again")
    assert loss("again") == loss("runs/first")
    command("resume", f"{place}/runs/first", "rounds=4")
    assert loss(f"{place}/runs/first") == loss("longer")
    with pytest.warns(UserWarning, match=r"loop_rules:Mine in .*project/loop_rules.py, differs"):
        command("run", "runs/first/experiment.yaml", "--folder", "edited")


@pytest.mark.slow
def test_a_nearer_module_of_the_same_name_does_not_keep_a_run_from_resuming(project):
    edit(project / "other", 0.125)
    command("run", "e.yaml", "--folder", "other/first")
    assert command("resume", "other/first", "rounds=4")[0] == 0


@pytest.mark.parametrize("mask", [0o002, 0o077])
def test_weights_follow_the_umask(mask, tmp_path):
    before = os.umask(mask)
    try:
        rs.Simulation.from_yaml(f"{EXPERIMENT}rule: Scaffold").run(tmp_path / "run").save(
            tmp_path / "net.safetensors"
        )
    finally:
        os.umask(before)
    assert {file.stat().st_mode & 0o777 for file in tmp_path.rglob("*") if file.is_file()} == {0o666 & ~mask}
