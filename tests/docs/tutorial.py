"""The tutorial's numbers and conclusions. Its figures are the files that its code writes, copied to docs/figures."""

import numpy as np
import pytest

from tests.docs import DOCS, blocks

MARKS = [pytest.mark.slow]
PAGE = (DOCS / "tutorial.md").read_text(encoding="utf-8")


def check(namespace, folder):
    first, second = (block.code.splitlines() for block in blocks(PAGE, "text"))
    for name, printed in (("result", first), ("second", second)):
        numbers = np.loadtxt(printed[1:], ndmin=2)
        measured = namespace[name].metrics.loc[numbers[:, 0], printed[0].split()]
        np.testing.assert_allclose(measured, numbers[:, 1:], rtol=0, atol=0.004)
    check_conclusions(namespace["study"])
    written = sorted(file.name for file in folder.glob("*.png"))
    assert written == sorted(file.name for file in DOCS.glob("figures/tutorial_*"))
    assert (folder / "runs" / "fedavg-1").is_dir()


def check_conclusions(study):
    """With room for another processor's rounding, which FedAvg's large steps amplify."""
    for label, row in study.table().iterrows():
        cells = PAGE.split(f"\n| {label} | 0", 1)[1].split(" | ")
        assert row["loss"] == pytest.approx(float(cells[0].split()[0]), abs=0.015)
        assert row["accuracy"] == pytest.approx(float(cells[1].split()[0]) / 100, abs=0.01)
        assert cells[2].startswith(f"{row['bits_up'] / 8e6:.2f} MB")
        assert row["local.optimizer.lr"] == pytest.approx(float(cells[3].split()[0][3:]), rel=0.35)
    fedavg, scaffold = (np.array([run["loss"] for run in runs]) for runs in study.runs.values())
    assert scaffold[:, 30].max() < fedavg[:, 30].min()
    assert scaffold[:, 15].mean() < fedavg[:, 30].mean()
    assert scaffold[:, 15].mean() == pytest.approx(0.18, abs=0.02)
    assert fedavg[:, 5].mean() > 0.8
