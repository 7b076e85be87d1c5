"""Before Ray starts: what this machine has not got, and a Ray that does not start."""

import os

import pytest
import ray

import raysim as rs
from raysim import tuning
from raysim._actors.cluster import placement_groups
from tests.tuning.parts import LR, refused, tiny

NO_ROOM = r"needs 64 CPUs \(64 actors with cpus_per_actor=1\), but this machine has 2. Use fewer actors"
STARTS_NOT = r"Ray does not start \(no answer in 30 s\). See: raysim doctor"


@pytest.mark.parametrize(
    ("actors", "error", "said"),
    [
        (64, AssertionError("Ray was started"), NO_ROOM),
        (2, TimeoutError("no answer\nin 30 s"), STARTS_NOT),
        (2, RuntimeError("no answer in 30 s"), STARTS_NOT),
    ],
)
def test_a_machine_with_two_cpus_on_which_ray_does_not_start(monkeypatch, actors, error, said):
    def connected(place):
        raise error

    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    monkeypatch.setattr(placement_groups, "connect", connected)
    with refused(said):
        tuning.sweep(tiny(placement=rs.Placement(actors=actors)), {LR: [0.1, 0.2]}, folder=None)
