"""Optuna's proposals, without Ray Tune around them."""

import json

import pytest

from tests.tuning.parts import LR, defined
from tests.tuning.ray_tune.optuna_proposals import optuna_search, proposals, runs_announced


@pytest.mark.slow
@pytest.mark.parametrize(
    ("over", "size"),
    [
        ({LR: [0.1, 0.3], "local.batch_size": [8, None]}, 4),
        ({"cohort": [1, 1.0, None], "local.steps": {"log_uniform": [1, 9]}}, 27),
    ],
)
def test_a_small_space_is_run_once(over, size):
    definition = defined(over, search="optuna", samples=99, seeds=2)
    points = proposals(optuna_search(definition), 99, lambda point: point.get("local.steps", 0))
    assert len(points) == len(set(map(json.dumps, points))) == size == runs_announced(definition) / 2


def test_it_learns_and_goes_on_from_a_snapshot(tmp_path):
    definition = defined({LR: {"uniform": [0.0, 1.0]}}, search="optuna")
    search, other = optuna_search(definition), optuna_search(definition)
    distance = lambda point: abs(point[LR] - 0.3)
    points = proposals(search, 40, distance)
    assert sum(map(distance, points[-10:])) < 0.7 * sum(map(distance, points[:10]))
    search.save(tmp_path / "state")
    other.restore(tmp_path / "state")
    assert proposals(other, 2) == proposals(search, 2)


def test_configurations_that_lack_seeds_come_first_and_known_ones_never():
    definition = defined({LR: [0.1, 0.2, 0.3]}, search="optuna")
    assert proposals(optuna_search(definition, [({LR: 0.1}, 1.0)], [{LR: 0.3}]), 9) == [
        {LR: 0.3},
        {LR: 0.2},
    ]
