"""Which sweeps run through Ray Tune."""

import pytest

from tests.tuning.hardware import route_of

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
    assert route_of(fields, placement) == alone
    assert route_of(fields, placement, is_variant=True) == as_variant


def test_a_grid_moves_to_tune_on_two_gpus_but_not_on_shares_of_one():
    assert [route_of({}, {}, gpus=gpus) for gpus in (1, 2)] == ["either", "tune"]
