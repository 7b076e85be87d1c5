"""What ``raysim.run`` accepts as an experiment."""

import pytest

import raysim as rs
from tests.support.experiments import digits, same


def test_an_experiment_is_an_object_yaml_or_a_file(tmp_path):
    sim = digits(rounds=1)
    (tmp_path / "x.yaml").write_text(sim.to_yaml())
    results = [rs.run(given, None) for given in (sim, sim.to_yaml(), str(tmp_path / "x.yaml"))]
    assert same(results[0], results[1])
    assert same(results[0], results[2])
    with pytest.raises(rs.ConfigError, match=r"nowhere\.yaml"):
        rs.run("nowhere.yaml")
    with pytest.raises(rs.ConfigError, match="path"):
        rs.run(3)
