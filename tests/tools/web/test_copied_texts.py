"""What the page prints to be copied: commands that raysim takes, and variants that a study takes."""

import shlex
from pathlib import Path

import pytest
import yaml

import raysim as rs
import tuning
from raysim._jobs.study.variants import variant
from tests.tools.web.browser import until
from tests.tools.web.made_runs import MadeRun, falling, with_fields

pytestmark = pytest.mark.timeout(300)

BASE = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.IID(clients=4),
    model=rs.models.MLP(hidden=(4,)),
    local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8),
    rounds=1,
)


def copied(page, title):
    """The text under one of the page's titles."""
    page.get_by_text(title).click()
    return page.locator("details", has_text=title).locator("pre").inner_text()


def test_the_commands_that_repeat_trials(tmp_path, served, blank_figures):
    server = rs.optimizers.SGD(lr=0.5, momentum=0.9)
    spaces = {
        "rule": [rs.rules.Averaging(server=server), rs.rules.FedProx(mu=0.1)],
        "uplink": [[rs.compressors.TopK(fraction=0.1), "Sign"], []],
        "model": [rs.models.MLP(hidden=(4, 3), activation="tanh"), "Linear"],
        "local.batch_size": [8, None],
    }
    tuning.sweep(BASE, spaces, folder=tmp_path / "s")
    page = served("#folder=s").page
    page.get_by_text("16 runs", exact=True).wait_for()
    page.get_by_label("tick all of this page").check()
    lines = copied(page, "run them again").splitlines()
    found = set()
    for line in lines:
        program, command, file, *overrides = shlex.split(line)
        assert (program, command, Path(file).name) == ("raysim", "run", "best.yaml")
        again = rs.Simulation.from_yaml((tmp_path / "s" / "best.yaml").read_text(), overrides)
        found.add(repr((again.rule, again.uplink, again.model, again.local.batch_size, again.seed)))
    wanted = {
        repr((rule, uplink, model, size, 0))
        for rule in spaces["rule"]
        for uplink in ((rs.compressors.TopK(fraction=0.1), rs.compressors.Sign()), ())
        for model in (spaces["model"][0], rs.models.Linear())
        for size in (8, None)
    }
    assert found == wanted


def test_differing_runs_become_variants_of_a_study(tmp_path, served):
    topk = {"name": "Feedback", "compressor": {"name": "TopK", "fraction": 0.1}}
    stop = [{"target": {"accuracy": 0.9}, "patience": None}]
    trees = {
        "plain": with_fields(),
        "it's: =odd": with_fields(uplink=[topk, "Sign"], model__hidden=[8, 4], stop=stop),
        "yes": with_fields(rule={"name": "FedProx", "mu": 0.1}, uplink=["Sign"]),
    }
    for name, tree in trees.items():
        MadeRun(tmp_path / name, tree).add(falling(3)).end()
    page = served().page
    page.get_by_text("3 runs").wait_for()
    page.get_by_label("tick all of this page").check()
    until(page, lambda: page.locator("details", has_text="as variants of a study").count() == 1)
    found = yaml.safe_load(copied(page, "as variants of a study"))["variants"]
    assert found.keys() == trees.keys()
    for name, changes in found.items():
        made = variant(trees["plain"], name, changes)
        wanted = variant(trees[name], name)
        assert made == wanted
