"""The page's table is that of its study, in Python and in YAML, and its commands run."""

import shlex

import pandas as pd
import pytest
from typer.testing import CliRunner

import raysim as rs
from raysim.cli import app
from tests.docs import DOCS, blocks, commands

PAGE = (DOCS / "studies.md").read_text(encoding="utf-8")
TABLES = "\n\n".join(part for part in PAGE.split("\n\n") if not part.startswith("| variant | chosen values"))


def check(namespace, folder):
    table = namespace["study"].table().drop(columns="seconds")
    for label, row in table.iterrows():
        loss, accuracy, _ = TABLES.split(f"\n| {label} | ")[1].split(" | ", 2)
        assert row["loss"] == pytest.approx(float(loss.split()[0]), abs=0.002)
        assert row["accuracy"] == pytest.approx(float(accuracy.split()[0]) / 100, abs=0.003)
    for row in namespace["study"].differences().query("metric == 'loss'").itertuples():
        cell = TABLES.split(f"\n| {row.variant} | ")[2].split(" | ")[0]
        shown = [float(word.strip("(,)")) for word in cell.split()]
        assert [row.difference, row.low, row.high] == pytest.approx(shown, abs=0.002)
    for block in blocks(PAGE, "sh"):
        (line,) = commands(f"```sh\n{block.code}```")
        ended = CliRunner().invoke(app, shlex.split(line)[1:])
        assert ended.exit_code == 0, ended.output
    for written in ("three_rules.png", "accuracy.pdf", "runs/three_rules/FedProx-4", "runs/comparison"):
        assert (folder / written).exists(), written
    from_yaml = rs.Study.from_yaml((folder / "three_rules.yaml").read_text()).read("runs/three_rules")
    pd.testing.assert_frame_equal(from_yaml.table().drop(columns="seconds"), table)
