"""A user's subclass of a part that has no kind, such as ``Stop``, is stored and read like the user's other parts."""

from dataclasses import dataclass

import pytest

import raysim as rs
from tests.support.experiments import digits


@dataclass(frozen=True, kw_only=True)
class Labelled(rs.Stop):
    note: str = ""


@dataclass(frozen=True)
class Mine(rs.Local):
    note: str = ""


@pytest.mark.slow
def test_a_folder_with_subclasses_opens_and_resumes(tmp_path):
    local = Mine(rs.optimizers.SGD(0.1), steps=1, note="short")
    sim = digits(stop=[Labelled(patience=50, note="patient")], local=local, rounds=1)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    sim.run(tmp_path)
    assert rs.Result.read(tmp_path).simulation.stop == sim.stop
    assert rs.resume(tmp_path, overrides=["rounds=2"]).simulation.stop == sim.stop


def test_so_does_one_whose_subclass_cannot_be_imported(tmp_path):
    @dataclass(frozen=True, kw_only=True)
    class Inner(rs.Stop):
        note: str = ""

    sim = digits(stop=[Inner(patience=50, note="patient")], rounds=1)
    sim.run(tmp_path)
    assert len(rs.Result.read(tmp_path, sim).metrics) == 2
    assert rs.resume(tmp_path, sim.replaced(rounds=2)).totals["round"] == 2
