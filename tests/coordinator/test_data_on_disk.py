"""Runs that read their data from files: the bits of data in memory, also with actors and after resuming."""

import numpy as np
import pytest

import raysim as rs
from tests.coordinator.client_actors import KEPT, conducted, on
from tests.support.experiments import same

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).standard_normal((900, 12), np.float32)
Y = (X @ np.random.default_rng(1).standard_normal((12, 3))).argmax(1)


def experiment(data, **changes):
    fields = {
        "data": data,
        "partition": rs.partitions.Dirichlet(clients=12, alpha=0.5),
        "model": rs.models.MLP(hidden=(8,)),
        "local": KEPT,
        "cohort": 8,
        "rounds": 4,
        "execution": rs.Execution(block=2),
    }
    return rs.Simulation(**(fields | changes))


@pytest.fixture
def files(tmp_path):
    """The data as files, and as an experiment names them."""
    np.save(tmp_path / "x.npy", X)
    np.save(tmp_path / "y.npy", Y)
    x, y = tmp_path / "x.npy", tmp_path / "y.npy"
    return rs.data.OnDisk(x_train=x, y_train=y, x_test=x, y_test=y)


def test_a_resumed_run_ends_in_the_bits_of_data_in_memory(tmp_path, files):
    experiment(files, rounds=2).run(tmp_path / "run")
    in_memory = experiment(rs.data.Arrays(X, Y, X, Y))
    assert same(in_memory.run(None), rs.resume(tmp_path / "run", overrides=["rounds=4"]))


def test_a_run_does_not_go_on_with_other_numbers_in_the_file(tmp_path, files):
    experiment(files).run(tmp_path / "run")
    other = X.copy()
    other[77, 3] += 1
    np.save(tmp_path / "x.npy", other)
    with pytest.raises(rs.ConfigError, match=r"other data \(x_train\)"):
        rs.resume(tmp_path / "run", experiment(files, rounds=5))


def test_actors_open_the_files_themselves(ray_session, tmp_path, files):
    sim = experiment(files, placement=on(1))
    assert same(experiment(rs.data.Arrays(X, Y, X, Y)).run(None), conducted(sim))
