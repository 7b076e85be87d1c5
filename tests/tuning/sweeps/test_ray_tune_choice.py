"""Which sweeps run through Ray Tune."""

import pytest
from raysim.tuning.sweeps.ray_tune_choice import choose_route
from raysim.tuning.sweeps.sweep_config import SweepConfig

import raysim as rs
from raysim._jobs.hardware_description import Hardware

CLUSTER = {"address": "auto"}


@pytest.mark.parametrize(
    ("fields", "placement", "alone", "as_variant"),
    [
        ({}, {}, "either", "either"),
        ({"gpus": 0}, {}, "process", "process"),
        ({"how": "population"}, {}, "process", "process"),
        ({"how": "population"}, CLUSTER, "ray", "ray"),
        ({"how": "tune"}, {}, "tune", "tune"),
        ({"scheduler": "asha"}, {}, "tune", "tune"),
        ({"search": "optuna"}, {}, "tune", "tune"),
        ({"gpus": 0.5}, {}, "tune", "either"),
        ({}, {"actors": 2}, "tune", "either"),
        ({}, CLUSTER, "tune", "ray"),
        ({"search": "adaptive"}, CLUSTER, "ray", "ray"),
        ({"search": "adaptive", "how": "tune"}, {}, "tune", "tune"),
        ({"search": "adaptive", "how": "tune"}, {"actors": 2, "cpus_per_actor": 1000}, "ray", "ray"),
    ],
)
def test_the_route_follows_from_the_fields(fields, placement, alone, as_variant):
    block = SweepConfig(**fields)
    place = rs.Placement(**placement)
    assert choose_route(block, place) == alone
    assert choose_route(block, place, is_variant=True) == as_variant


@pytest.mark.parametrize(("processes", "route"), [(4, "either"), (8, "tune")])
def test_a_grid_moves_to_tune_on_two_gpus_but_not_on_shares_of_one(processes, route):
    hardware = Hardware("cuda", share=0.25, most=processes)
    assert choose_route(SweepConfig(), rs.Placement(), hardware=hardware) == route
