"""Small runs with client actors, and their reservations."""

import raysim as rs
from raysim._coordinator.run_driver import drive_run

KEPT = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)
"""Clients keep their momentum, so that actors store rows."""


def on(actors):
    """A placement with two actors per CPU, since the tests' Ray has four CPUs."""
    return rs.Placement(actors=actors, cpus_per_actor=0.5)


def conducted(sim, place=None, resume=False, log=None, reserved=None):
    """The result of a run whose coordinator is in this process, which is quicker than an actor."""
    outcome = drive_run(sim, place, resume, log, reserved=reserved)
    return rs.Result(sim, outcome.status, outcome.rows, outcome.server.x_P)


def reservations():
    """Existing placement groups."""
    from ray.util import placement_group_table

    return [group for group in placement_group_table().values() if group["state"] != "REMOVED"]
