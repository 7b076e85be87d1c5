"""Search, laws, test and prediction together, at eight times the largest size, judged by exact recursions."""

import pytest

from tests.tuning.regimes.judge_predictions import judge
from tuning.regimes.hyperparameter_scaling_laws import HyperparameterLaw

pytestmark = pytest.mark.slow


def test_with_momentum_the_prediction_beats_keeping_the_settings():
    row = judge("heavy ball", 0)
    assert row["predicted"] < row["kept"]


def test_a_wrong_law_does_not_become_the_prediction(monkeypatch):
    monkeypatch.setattr(HyperparameterLaw, "factor", lambda *_: 2.0)
    row = judge("SGD", 0)
    assert row["keeps"]
    assert row["predicted"] == row["kept"] < 1.1


def test_three_settings_of_the_server_are_predicted_along_the_cohort():
    row = judge("MaSS", 1)
    assert row["predicted"] < 1.3
    assert row["covers cost"]
