"""Three client actors with a GPU each, in which only Ray believes: they compute on the CPU.

Run as a script by ``test_several_gpus.py``. It prints how many clients each GPU trains in rounds of each size.
"""

import json
import os

import numpy as np
import ray
import torch

import raysim as rs
from raysim.engine.exchange import Exchange
from raysim.rules.averaging import local_update
from raysim.runtime.actors import actor_pool
from raysim.runtime.actors.client_actor import ClientActor
from raysim.runtime.actors.ray_fleet import RayFleet
from raysim.runtime.prepare import prepare

GPUS, COHORTS = 3, (3, 100, 1000, 10_000)


class Pretending(ClientActor):
    """Computes on the CPU in place of its GPU."""

    def set_up(self, setup, threads, fraction, *arrays):
        assert fraction == 1
        super().set_up(setup, threads, 0.0, *arrays)


def trained(cohort, x_P):
    """Train, and report where."""
    gpu = float(os.environ["CUDA_VISIBLE_DEVICES"])
    cohort.report("gpu", torch.full((len(cohort),), gpu))
    return local_update(cohort, x_P)


def main():
    """Train one round of each size on the same actors."""
    actor_pool.ClientActor = Pretending
    sim = rs.Simulation(
        data=rs.data.Digits(copies=7),
        partition=rs.partitions.IID(clients=max(COHORTS)),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=1),
        placement=rs.Placement(actors=GPUS, gpus_per_actor=1),
    )
    ray.init(num_cpus=GPUS, num_gpus=GPUS, include_dashboard=False, log_to_driver=False)
    ready = prepare(sim)
    fleet, found = RayFleet.start(ready.setup, sim.placement), {}
    for size in COHORTS:
        plan = prepare(sim.replaced(cohort=size)).plan(0)
        partials = fleet.exchange(Exchange(trained, (ready.initial(),), plan))
        gpu_C = np.concatenate([partial.reports["gpu"] for partial in partials])
        found[size] = np.bincount(gpu_C.astype(int), minlength=GPUS).tolist()
    fleet.close()
    ray.shutdown()
    print("said: " + json.dumps(found))


if __name__ == "__main__":
    main()
