"""A search goes on from the trials in its folder, whatever the model would propose today."""

import pytest

from raysim.tuning import Sweep
from tests.tuning.search.small_study import RULES, study, trials
from tuning.search import bayesian_optimisation, gaussian_process

pytestmark = pytest.mark.usefixtures("blank_figures")


def on_another_machine(monkeypatch):
    """Far more than rounding changes there, so that hardly any proposal is the same."""
    monkeypatch.setattr(gaussian_process, "LENGTH", 0.3)
    monkeypatch.setattr(bayesian_optimisation, "TOLERANCE", 0.0)
    draws = bayesian_optimisation.even_draws
    monkeypatch.setattr(bayesian_optimisation, "even_draws", lambda *given: draws(*given) ** 2)


@pytest.mark.slow
@pytest.mark.parametrize("tune", [{"trials": 9}])
def test_a_finished_search_keeps_its_answer(tmp_path, monkeypatch, tune):
    first, _ = study(tmp_path, tune)
    on_another_machine(monkeypatch)
    again, ran = study(tmp_path, tune)
    assert (ran, again.variants) == (0, first.variants)
    assert trials(again).equals(trials(first))
    assert not Sweep.read(tmp_path / "tuning" / "FedAvgM").missing()
    assert not trials(study(None, tune)[0]).equals(trials(first))


@pytest.mark.slow
def test_an_unfinished_search_goes_on_from_its_trials(tmp_path, monkeypatch):
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 12}, stop_after=24)
    before = {label: Sweep.read(tmp_path / "tuning" / label).runs for label in RULES}
    on_another_machine(monkeypatch)
    resumed, ran = study(tmp_path, {"trials": 12})
    assert ran == len(resumed.tuning.runs) - sum(map(len, before.values()))
    for label, runs in before.items():
        points = resumed.tuning.variants[label].search.points
        assert len(points) == 12
        assert all(points[run.trial] == run.values for run in runs)


@pytest.fixture(scope="module")
def uninterrupted():
    return study(None, {"trials": 9})


@pytest.mark.slow
@pytest.mark.parametrize("left", [8, 10])
def test_an_interruption_near_the_special_cases_turn_changes_nothing(uninterrupted, tmp_path, left):
    whole, count = uninterrupted
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 9}, stop_after=count - left)
    stored = sum(len(Sweep.read(tmp_path / "tuning" / label).runs) for label in RULES)
    resumed, ran = study(tmp_path, {"trials": 9})
    assert ran == count - stored <= left  # a stack is stored whole
    assert resumed.variants == whole.variants
    assert trials(resumed).equals(trials(whole))
