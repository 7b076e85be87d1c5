"""Losses are fitted only to labels that are trained on."""

import numpy as np
import pytest

import raysim as rs
from tests.support.experiments import digits

LABELS = np.repeat([0, 1], [36, 84])
X = np.random.default_rng(0).normal(size=(120, 4)).astype(np.float32)
OWNERS = [list(range(a, a + 12)) for a in range(0, 120, 12)]  # three of zeros alone, seven of ones alone


def balanced(**changes):
    fields = {
        "data": rs.data.Arrays(X, LABELS, X, LABELS),
        "partition": rs.partitions.Explicit(indices=OWNERS),
        "loss": rs.losses.ClassWeights(),
        "cohort": None,
    }
    return digits(**(fields | changes))


@pytest.mark.parametrize(
    "changes",
    [
        {"evaluation": rs.Evaluation(unseen=0.4)},
        {"evaluation": rs.Evaluation(test=0.2, validation=0.1, unseen=0.3), "seed": 3},
        {"partition": rs.partitions.Explicit(indices=OWNERS[:7])},  # the others belong to no client
        {"loss": rs.losses.ClassWeights(loss=rs.losses.Focal()), "evaluation": rs.Evaluation(unseen=0.4)},
    ],
    ids=["unseen", "held out", "left out", "around another loss"],
)
def test_balanced_weights_ignore_held_out_labels(changes):
    data, shards = balanced(**changes).load()
    trained = data.y_train[: shards.start_N[-1]]
    count = np.bincount(trained, minlength=2)
    assert count[0] != count[1]
    np.testing.assert_allclose(data.loss.weights, len(trained) / (2 * count))
    assert np.mean(np.array(data.loss.weights)[trained]) == pytest.approx(1)


def test_given_weights_stay():
    sim = balanced(loss=rs.losses.ClassWeights(weights=(1.0, 3.0)), evaluation=rs.Evaluation(unseen=0.4))
    assert sim.load()[0].loss.weights == (1.0, 3.0)
