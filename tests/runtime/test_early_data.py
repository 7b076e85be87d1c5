"""Data files that are read while Ray starts give the run, the warnings and the errors of those that are read later."""

import copy
import pickle
import warnings

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.data import loading
from raysim.engine.file_array import FileArray
from raysim.runtime.cluster import placement_groups
from raysim.runtime.conduct import conduct
from raysim.runtime.early_data import read_meanwhile
from raysim.runtime.launch import drive
from tests.experiments import arrays, digits, same


def early(sim):
    """The data that are read early, and the events meanwhile."""
    events = []
    with read_meanwhile(sim, events.append) as read:
        pass
    return read, events


@pytest.fixture
def table(tmp_path):
    rows = "".join(f"{i % 7},{i * i % 11},{i % 3}\n" for i in range(90))
    (tmp_path / "t.csv").write_text(f"a,b,y\n{rows}")
    return digits(data=rs.data.Table(tmp_path / "t.csv", y="y"), partition=rs.partitions.IID(8))


def test_warnings_become_events(table, monkeypatch):
    read = loading.read
    monkeypatch.setattr(loading, "read", lambda data: warnings.warn("untidy", stacklevel=1) or read(data))
    (_,), events = early(table)
    assert "untidy" in [event.text for event in events]


def test_other_data_and_errors_are_left_to_the_coordinator(tmp_path):
    class Own(rs.data.Npz):
        def load(self):
            pytest.fail("a user's code ran in a thread")

    for data in (rs.data.Digits(), arrays(), rs.data.Npz(tmp_path / "none.npz"), Own(tmp_path / "own.npz")):
        assert early(digits(data=data)) == ([], [])


@pytest.mark.ray
@pytest.mark.filterwarnings("ignore")
def test_the_coordinator_trains_on_them(table, tmp_path, ray_session, monkeypatch):
    expected, read = table.run(None), loading.read

    def and_remove(data):
        dataset = read(data)
        (tmp_path / "t.csv").unlink()
        return dataset

    monkeypatch.setattr(placement_groups, "would_start", lambda placement: True)
    monkeypatch.setattr(loading, "read", and_remove)
    assert same(expected, drive(table, None, on_ray=True))


def test_data_on_disk_stay_there(tmp_path):
    made = arrays().load()
    x, y = tmp_path / "x.npy", tmp_path / "y.npy"
    np.save(x, made.x_train)
    np.save(y, made.y_train)
    sim = digits(
        data=rs.data.OnDisk(x_train=x, y_train=y, x_test=x, y_test=y), partition=rs.partitions.IID(8)
    )
    read = copy.deepcopy(pickle.loads(pickle.dumps(early(sim)[0])))  # as the coordinator gets them
    assert isinstance(read[0].x_train, FileArray)
    assert torch.equal(conduct(sim, read=read).server.x_P, sim.run(None).x_P)
