"""The page's commands run, on digits and under one condition, and its rule is that of the formulas."""

import re
import shlex
import sys

import torch
from typer.testing import CliRunner

import raysim as rs
from raysim.cli import app
from tests.docs import commands, whole_text
from tuning.population.limits import stackable

PAGE = whole_text("experiments.md")
SMALL = [
    "data=Digits", "model=Linear", "rounds=2", "study.seeds=1", "study.tune={trials: 2, recheck: 0}",
    "study.conditions={h: {IID: {partition: {name: IID, clients: 10}}}, p: {20 %: {cohort: 2}}}",
]  # fmt: skip


def check(namespace, folder):
    assert len((folder / "paper.yaml").read_text("utf-8").strip().splitlines()) <= 30
    for line in commands(PAGE):
        words = shlex.split(line)[1:]
        if words[0] == "verify":  # as in a new process
            del sys.modules["my_rules"]
        ended = CliRunner().invoke(app, words + (SMALL if "paper.yaml" in words else []))
        assert ended.exit_code == 0, (ended.output, ended.exception)
    for name in re.findall(r"`([\w*-]+\.(?:tex|pdf|csv))`", PAGE):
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
