"""The examples on README.md run as printed, and CI calls its test command."""

import re
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import raysim as rs
from tests.system import docs
from tests.system.docs import ROOT

pytestmark = pytest.mark.usefixtures("unchanged_product")

README = (ROOT / "README.md").read_text(encoding="utf-8")


def blocks(language):
    return [block.code for block in docs.blocks(README, language)]


def test_ci_runs_all_test_commands():
    install, first = (block.strip() for block in blocks("sh")[:2])
    assert install.endswith("raysim run examples/quickstart.yaml")
    assert first.endswith("&& .venv/bin/pytest")
    assert all("pip install -c tests/constraints.txt" in line for line in (install, first))
    ci = (ROOT / ".ci" / "run").read_text()
    for pattern, line in zip(re.findall(r"from_readme '(.+?)'", ci), (first, install), strict=True):
        assert [each for each in README.splitlines() if pattern in each] == [line]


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


@pytest.mark.slow
def test_the_python_example(tmp_path, monkeypatch):
    """As printed, but with fewer clients and rounds."""
    monkeypatch.chdir(tmp_path)
    code = blocks("python")[0].replace("clients=1000", "clients=40").replace("cohort=100", "cohort=10")
    assert code.count("\n") <= 13
    exec(code.replace("rounds=20", "rounds=2").replace("copies=20", "copies=1"), {})
    assert (tmp_path / "loss.png").stat().st_size > 10_000
    assert (tmp_path / "runs" / "run-1" / "experiment.yaml").exists()


def run_after_the_first(code):
    """Run an example on the first one's experiment, with less data and one round. Return its variables."""
    page = {}
    exec(blocks("python")[0].partition("result =")[0], page)
    page["sim"] = page["sim"].replaced({"data.copies": 1, "partition.clients": 20, "cohort": 5, "rounds": 1})
    exec(code, page)
    return page


@pytest.mark.slow
def test_the_sweep_goes_through_ray_tune(tmp_path, monkeypatch, ray_session):
    monkeypatch.chdir(tmp_path)
    assert len(run_after_the_first(blocks("python")[1])["sweep"].table()) == 6
    assert list(tmp_path.rglob("tune/tuner.pkl"))


@pytest.mark.slow
def test_the_four_families_have_the_winner_that_is_shown(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    study = run_after_the_first(blocks("python")[2])["study"]
    bits, verdict = study.table()["bits_up"], study.report().verdict
    assert list(bits / bits["averaging"]) == pytest.approx([1, 2, 1 / 10, 2], rel=0.02)
    # Another processor rounds in another way, which may change the figures.
    assert re.sub(r"\d+", "", verdict) in re.sub(r"\d+", "", README)


def test_the_papers_and_their_components_exist():
    rows = re.findall(r"`rs\.(\w+)\.(\w+)` \| `raysim papers (\w+)", README)
    assert len(rows) == 5
    for kind, component, paper in rows:
        assert hasattr(getattr(rs, kind), component)
        assert (ROOT / "examples" / "papers" / f"{paper}.py").exists()


def test_the_quick_start_is_an_experiment():
    sim = rs.Simulation.from_yaml((ROOT / "examples" / "quickstart.yaml").read_text())
    assert (sim.partition.clients, sim.cohort, sim.rounds, sim.placement.actors) == (1000, 100, 100, 2)
