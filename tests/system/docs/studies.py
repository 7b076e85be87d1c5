"""The page's tables are those of its study, in Python and in YAML, with and without tuning; and its commands run."""

import re
import shlex
import shutil
import sys

import pandas as pd
import pytest
import torch
from typer.testing import CliRunner

import raysim as rs
from raysim._tools.cli import app
from tests.system.docs import blocks, commands, whole_text
from tuning.vectorised.eligibility import stackable

PAGE = whole_text("studies.md")
# Tuned learning rates are near divergence and amplify rounding, which may lead the search to a neighbouring value.
ROUNDING = 0.04
MARKS = [pytest.mark.filterwarnings("ignore:.*too few examples to hold one out")]  # in a seed of the tuning
SMALL = [
    "data=Digits", "model=Linear", "rounds=2", "study.seeds=1", "study.tune={trials: 2, recheck: 0}",
    "study.conditions={h: {IID: {partition: {name: IID, clients: 10}}}, p: {20 %: {cohort: 2}}}",
]  # fmt: skip


def rows(heading):
    """The cells of the first table with this heading, by their row's first cell."""
    lines = re.search(rf"^\| {heading} \|.*?\n\n", PAGE, re.S | re.M)[0].splitlines()[2:-1]
    return {cells[0]: cells[1:] for cells in (line.strip("| ").split(" | ") for line in lines)}


def check(namespace, folder):
    study = namespace["study"]
    table = study.table().drop(columns="seconds")
    for label, row in table.iterrows():
        loss, accuracy, _, chosen = rows("variant")[label]
        assert study.variants[label].local.optimizer.lr == pytest.approx(
            float(chosen.split(",")[0][3:]), rel=0.35
        )
        assert row["loss"] == pytest.approx(float(loss.split()[0]), abs=ROUNDING)
        assert row["accuracy"] == pytest.approx(float(accuracy.split()[0]) / 100, abs=0.01)
    assert study.variants["FedProx"].rule.mu < 1e-2
    assert re.match(r'"SCAFFOLD" has .* % lower test loss than', study.report().verdict)
    for row in study.differences().query("metric == 'loss'").itertuples():
        *shown, mark = rows("minus FedAvg")[row.variant][0].split()
        shown = [float(word.strip("(,)")) for word in shown]
        assert [row.difference, row.gap_low, row.gap_high] == pytest.approx(shown, abs=ROUNDING)
        assert mark == row.answer

    # Saves tuning twice: a sweep reuses runs only if their experiments are the same.
    shutil.copytree(folder / "runs/comparison/tuning", folder / "runs/three_rules/tuning")
    for block in blocks(PAGE, "sh"):
        for line in commands(f"```sh\n{block.code}```"):
            if "mnist" not in line and "paper" not in line:  # a download, and minutes
                ended = CliRunner().invoke(app, shlex.split(line)[1:])
                assert ended.exit_code == 0, ended.output
    for written in ("three_rules.png", "runs/three_rules/FedProx-4", "runs/comparison"):
        assert (folder / written).exists(), written
    text = (folder / "three_rules.yaml").read_text()
    from_yaml = rs.Study.from_yaml(text).read("runs/three_rules")
    pd.testing.assert_frame_equal(from_yaml.table().drop(columns="seconds"), table)

    untuned = rs.Study.from_yaml(text, ["study.tune=null"], seeds=5).read("runs/untuned")
    shown = re.search(r"SCAFFOLD reaches a loss of ([\d.]+) and FedAvg ([\d.]+),", PAGE).groups()
    losses = untuned.table().loc[["SCAFFOLD", "FedAvg"], "loss"]
    assert list(losses) == pytest.approx([float(loss) for loss in shown], abs=0.002)
    assert untuned.differences().query("metric == 'loss' and variant == 'SCAFFOLD'")["clear"].item()
    check_paper(namespace, folder)


def check_paper(namespace, folder):
    """The commands run, on digits and under one condition, and the rule is that of the formulas."""
    assert len((folder / "paper.yaml").read_text("utf-8").strip().splitlines()) <= 30
    section = PAGE.split("## The experiments of a paper")[1].split("\n## ")[0]
    for line in commands(section):
        words = shlex.split(line)[1:]
        if words[0] == "verify":  # as in a new process
            del sys.modules["my_rules"]
        ended = CliRunner().invoke(app, words + (SMALL if "paper.yaml" in words else []))
        assert ended.exit_code == 0, (ended.output, ended.exception)
    for name in re.findall(r"`([\w*-]+\.(?:tex|pdf|csv))`", section.split("### The files of a paper")[1]):
        assert list((folder / "paper").glob(name)), name

    x, y = torch.randn(2, 8, 3, generator=torch.Generator().manual_seed(0))
    W = momentum = torch.zeros(3, 3)
    for _ in range(3):
        V = start = W + 0.5 * momentum
        for _ in range(2):
            V = V - 0.1 * ((V @ x.T - y.T) @ x / 8 + 2.0 * (V - start))
        momentum, W = V - W, V
    net = torch.nn.Linear(3, 3, bias=False)
    torch.nn.init.zeros_(net.weight)
    small = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.IID(1),
        model=rs.models.Custom(net),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=2),
        rule=namespace["FedACG"](0.5, 2.0),
        rounds=3,
    )
    torch.testing.assert_close(small.run(None).x_P.view(3, 3), W)
    assert stackable([small]) is None
