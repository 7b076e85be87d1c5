"""With ``at: best``, the validation examples choose each run's round, and the test set only measures it."""

import numpy as np
import pytest

import raysim as rs


@pytest.mark.slow
def test_the_test_set_does_not_choose_the_best_round():
    """The test labels are reversed, so the test set would choose the first round, and validation the last."""
    x = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
    y = (x[:, 0] > 0).astype(np.int64)
    experiment = rs.Simulation(
        data=rs.data.Arrays(x[:200], y[:200], x[200:], 1 - y[200:]),
        partition=rs.partitions.IID(4),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(lr=0.3), steps=2, batch_size=16),
        rule=rs.rules.Averaging(),
        evaluation=rs.Evaluation(validation=0.2),
        rounds=4,
        evaluate_every=1,
    )
    found = rs.Study("reversed", {"a": experiment}, seeds=1, at="best").run(None)
    [rows] = found.runs["a"]
    assert rows["loss"].idxmin() < rows["val_loss"].idxmin() == 4
    assert found.table().loc["a", "loss"] == rows["loss"][4]
