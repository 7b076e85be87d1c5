"""A project is copied or moved with its data, code and results. Every kind of job then finds its runs."""

import shutil
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._exchange.channel.clients_api import Clients
from tests.jobs.study.commands import command, edit

pytestmark = pytest.mark.slow

EXPERIMENT = """
data: {name: Table, path: rows.csv, y: label}
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 4
"""
OWN = 'rule: "loop_rules:Mine"'
VARIANTS = f"variants: {{ours: {{{OWN}}}}}, seeds: 1"
TUNE = "tune: {trials: 2, recheck: 0}"
OVER = "over: {local.optimizer.lr: [0.1, 0.2]}"
JOBS = {
    "study": (["compare"], f"study: {{{VARIANTS}}}"),
    "tuned": (
        ["compare"],
        f"study: {{{VARIANTS}, {TUNE}, ablations: {{of: ours, variants: {{long: {{local.steps: 2}}}}}}}}",
    ),
    "tuned in a budget": (["compare"], f"study: {{{VARIANTS}, {TUNE}, budget: {{client_updates: 12}}}}"),
    "sweep": (["sweep", "--resume"], f"{OWN}\nsweep: {{{OVER}}}"),
    "variants": (["sweep", "--resume"], f"sweep: {{{VARIANTS}, {OVER}}}"),
    "regimes": (  # which cannot know that no run is due, and so would try an own rule for a few rounds
        ["regimes"],
        f"regimes: {{along: cohort, values: [2, 4], seeds: 1, noise: false, budget: {{rounds: 2}}, {OVER}}}",
    ),
}
"""The command that continues each job, and the job's block."""


def write_table(file, seed=0):
    x = np.random.default_rng(seed).standard_normal((120, 2))
    file.write_text("a,b,label\n" + "".join(f"{a},{b},{'yes' if a > b else 'no'}\n" for a, b in x))


@pytest.mark.parametrize(
    ("job", "transfer"), list(zip(JOBS, [shutil.copytree, shutil.move] * 3, strict=True))
)
def test_nothing_trains_again(job, transfer, tmp_path, monkeypatch, blank_figures):
    words, block = JOBS[job]
    project = tmp_path / "project"
    edit(project, 1.0)
    write_table(project / "rows.csv")
    (project / "job.yaml").write_text(EXPERIMENT + block)
    monkeypatch.chdir(project)
    assert command(words[0], "job.yaml")[0] == 0
    folders = set(Path("runs/job").glob("*/"))

    monkeypatch.chdir(transfer(project, tmp_path / "elsewhere"))
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # so the record alone must show that nothing has changed
    monkeypatch.setattr(Clients, "exchange", lambda *_, **__: pytest.fail("clients train again"))
    assert command(*words, "job.yaml")[0] == 0
    assert set(Path("runs/job").glob("*/")) == folders


def test_a_file_in_another_place_counts_by_its_content(tmp_path):
    """Tuning may choose among files, and runs on one must not stand for those on another."""
    experiments = {}
    for name, seed in {"first": 0, "copy": 0, "other": 1}.items():
        file = tmp_path / name / "rows.csv"
        file.parent.mkdir()
        write_table(file, seed)
        experiments[name] = rs.Simulation.from_yaml(EXPERIMENT, [f"data.path={file}"])
    run = lambda name: rs.Study("s", {"a": experiments[name]}).run(tmp_path / "study").table()
    assert run("first").equals(run("copy"))  # with the same seconds
    with pytest.raises(rs.ConfigError, match="--fresh"):
        run("other")
