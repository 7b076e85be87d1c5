"""The examples on README.md run as printed, and CI calls its test command."""

import re
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import raysim as rs
from raysim import spec
from tests import docs
from tests.docs import ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")


def blocks(language):
    return [block.code for block in docs.blocks(README, language)]


def test_ci_runs_all_test_commands():
    install, first = (block.strip() for block in blocks("sh")[:2])
    assert install.endswith("raysim run examples/quickstart.yaml")
    assert first.endswith("-m first")
    assert all("pip install -c tests/constraints.txt" in line for line in (install, first))
    ci = (ROOT / ".ci" / "run").read_text()
    for pattern, line in zip(re.findall(r"^  from_readme '(.+)'", ci, re.M), (install, first), strict=True):
        assert [each for each in README.splitlines() if pattern in each] == [line]
    later = docs.blocks((ROOT / "docs" / "development.md").read_text(encoding="utf-8"), "sh")[0].code
    _, quick, slow = later.strip().splitlines()
    assert quick in ci
    assert slow in ci


def test_the_tested_versions_fit_the_ranges_and_leave_torch_open():
    lines = (ROOT / "tests" / "constraints.txt").read_text().splitlines()[1:]
    pins = [pin for pin in map(Requirement, lines) if pin.marker is None or pin.marker.evaluate()]
    versions = {canonicalize_name(pin.name): next(iter(pin.specifier)).version for pin in pins}
    for needed in map(Requirement, metadata.requires("raysim")):
        if needed.name in ("torch", "torchvision", "raysim"):
            assert needed.name not in versions
        else:  # else run .ci/pin
            assert needed.specifier.contains(versions[canonicalize_name(needed.name)], prereleases=True), (
                needed
            )


def test_the_python_example(tmp_path, monkeypatch):
    """As printed, but with fewer clients and rounds."""
    monkeypatch.chdir(tmp_path)
    code = blocks("python")[0].replace("clients=1000", "clients=40").replace("cohort=100", "cohort=10")
    assert code.count("\n") <= 13
    exec(code.replace("rounds=50", "rounds=2").replace("copies=20", "copies=1"), {})
    assert (tmp_path / "loss.png").stat().st_size > 10_000
    assert (tmp_path / "runs" / "run-1" / "experiment.yaml").exists()


def test_the_yaml_example():
    """As printed, but with fewer clients and rounds."""
    sim = rs.Simulation.from_yaml(
        blocks("yaml")[-1], ["partition.clients=20", "data.copies=1", "cohort=10", "rounds=2"]
    )
    assert sim.run(None).metrics["sim_seconds"].iloc[-1] > 0


def test_the_block_regimes_is_that_of_its_example():
    whole = spec.read((ROOT / "examples" / "regimes_width.yaml").read_text())["regimes"]
    assert spec.read(blocks("yaml")[0])["regimes"].items() <= whole.items()


def test_the_four_families(tmp_path, monkeypatch):
    """As printed, but with less data, one round and two trials, which shows the traffic that the page states."""
    monkeypatch.chdir(tmp_path)
    first, families = blocks("python")
    code = first.partition("result =")[0] + families.replace("rounds=20", "rounds=1")
    page = {}
    exec(code.replace("seeds=4, tune=True", "tune={'trials': 2}").replace("copies=20", "copies=1"), page)
    bits = page["study"].table()["bits_up"]
    assert list(bits / bits["averaging"]) == pytest.approx([1, 2, 1 / 16, 2], rel=0.01)


def test_the_quick_start_is_an_experiment():
    sim = rs.Simulation.from_yaml((ROOT / "examples" / "quickstart.yaml").read_text())
    assert (sim.partition.clients, sim.cohort, sim.rounds, sim.placement.actors) == (1000, 100, 100, 2)
