"""The tutorial's numbers and conclusions. Its figures are the files that its code writes, copied to docs/figures."""

import re

import numpy as np
import pytest
from safetensors.torch import load_file

from tests.system.docs import DOCS, blocks

MARKS = [pytest.mark.slow]
PAGE = (DOCS / "tutorial.md").read_text(encoding="utf-8")


def check(namespace, folder):
    first, second = (block.code.splitlines() for block in blocks(PAGE, "text"))
    for name, printed in (("result", first), ("second", second)):
        numbers = np.loadtxt(printed[1:], ndmin=2)
        measured = namespace[name].metrics.loc[numbers[:, 0], printed[0].split()]
        np.testing.assert_allclose(measured, numbers[:, 1:], rtol=0, atol=0.004)
    check_conclusions(namespace["study"])
    run_whole_script(folder)
    written = sorted(file.name for file in folder.glob("tutorial_*.png"))
    assert written == sorted(file.name for file in DOCS.glob("figures/tutorial_*"))
    assert (folder / "runs" / "fedavg-1").is_dir()


def run_whole_script(folder):
    """As printed, but with fewer rounds, seeds and trials."""
    code, script = blocks(PAGE, "python")[-1].code, {}
    for printed, small in {"rounds=20": "rounds=2", "tune=True": "seeds=2, tune={'trials': 2}"}.items():
        assert printed in code
        code = code.replace(printed, small)
    exec(code, script)
    assert (folder / "sites.png").exists()
    assert script["study"].table()["accuracy"].notna().tolist() == [True] * 2
    script["Net"]().load_state_dict(load_file(folder / "sites.safetensors"))


def check_conclusions(study):
    """With room for another processor's rounding, which FedAvg's large steps amplify."""
    for label, row in study.table().iterrows():
        cells = PAGE.split(f"\n| {label} | 0", 1)[1].split(" | ")
        assert row["loss"] == pytest.approx(float(cells[0].split()[0]), abs=0.015)
        assert row["accuracy"] == pytest.approx(float(cells[1].split()[0]) / 100, abs=0.01)
        assert cells[2].startswith(f"{row['bits_up'] / 8e6:.2f} MB")
        # One rate can take the place of the other, so only their product is found alike everywhere.
        shown = np.prod([float(rate) for rate in re.findall(r"=([\d.]+)", cells[3].splitlines()[0])])
        assert row.filter(like="lr").dropna().prod() == pytest.approx(shown, rel=0.35)
    assert study.report().verdict.startswith('"SCAFFOLD" has')
    fedavg, scaffold = (np.array([run["loss"] for run in runs]) for runs in study.runs.values())
    assert scaffold[:, 30].max() < fedavg[:, 30].min()
    assert scaffold[:, 10].mean() == pytest.approx(fedavg[:, 30].mean(), abs=0.02)
    assert scaffold[:, 15].mean() == pytest.approx(0.14, abs=0.02)
    assert fedavg[:, 5].mean() > 0.8
