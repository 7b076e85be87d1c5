"""A search goes on from the trials in its folder, whatever the model would propose today."""

import signal

import pytest
from torch import nn

import raysim as rs
from tests.tuning.parts import LR, refused, tiny
from tuning import Sweep, sweep
from tuning.search import adaptive, gaussian_process

pytestmark = pytest.mark.usefixtures("blank_figures")
RULES = {"FedAvgM": rs.rules.FedAvgM(), "FedAvg": rs.rules.FedAvg()}


def on_another_machine(monkeypatch):
    """Far more than rounding changes there, so that hardly any proposal is the same."""
    monkeypatch.setattr(gaussian_process, "LENGTH", 0.3)
    monkeypatch.setattr(adaptive, "TOLERANCE", 0.0)
    draws = adaptive.even_draws
    monkeypatch.setattr(adaptive, "even_draws", lambda *given: draws(*given) ** 2)


def study(folder, tune, stop_after=None, rules=RULES):
    """The study, and the number of trials that it ran."""
    lines = []

    def tell(line):
        lines.extend([line] if line[0].isdigit() else [])
        if len(lines) == stop_after:
            signal.raise_signal(signal.SIGINT)

    variants = {label: tiny(rule=rule) for label, rule in rules.items()}
    return rs.Study("s", variants, seeds=2, tune=tune).run(folder, tell=tell), len(lines)


def trials(found):
    return found.tuning.trials().drop(columns=["seconds", "wall_seconds"])


@pytest.mark.parametrize("tune", [True, {"trials": 9}, {"trials": 7, "recheck": 0}])
def test_a_finished_search_keeps_its_answer(tmp_path, monkeypatch, tune):
    first, _ = study(tmp_path, tune)
    on_another_machine(monkeypatch)
    again, ran = study(tmp_path, tune)
    assert (ran, again.variants) == (0, first.variants)
    assert trials(again).equals(trials(first))
    assert not Sweep.read(tmp_path / "tuning" / "FedAvgM").missing()
    assert not trials(study(None, tune)[0]).equals(trials(first))


def test_an_unfinished_search_goes_on_from_its_trials(tmp_path, monkeypatch):
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 12}, stop_after=14)
    before = {label: Sweep.read(tmp_path / "tuning" / label).runs for label in RULES}
    on_another_machine(monkeypatch)
    resumed, ran = study(tmp_path, {"trials": 12})
    assert ran == len(resumed.tuning.runs) - 14
    for label, runs in before.items():
        points = resumed.tuning.variants[label].definition.points
        assert len(points) == 12
        assert all(points[run.trial] == run.values for run in runs)


@pytest.mark.parametrize("left", [1, 2, 5, 8, 9, 10, 12, 16])
def test_an_interruption_near_the_special_cases_turn_changes_nothing(tmp_path, left):
    whole, count = study(None, {"trials": 9})
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 9}, stop_after=count - left)
    resumed, ran = study(tmp_path, {"trials": 9})
    assert ran == left
    assert resumed.variants == whole.variants
    assert trials(resumed)[["variant", "trial", "seed", LR]].equals(
        trials(whole)[["variant", "trial", "seed", LR]]
    )


def test_a_written_number_of_trials_can_give_way_to_auto(tmp_path):
    rules = {"FedAvg": RULES["FedAvg"]}
    few, count = study(tmp_path, {"trials": 7}, rules=rules)
    more, ran = study(tmp_path, True, rules=rules)
    assert few.table()["trials"].item() == 7 < more.table()["trials"].item()
    assert ran <= len(more.tuning.runs) - 7 < count + ran
    assert more.variants == study(None, True, rules=rules)[0].variants


def test_a_study_that_began_with_the_default_of_16_trials_keeps_it(tmp_path, monkeypatch):
    from tuning.variants import for_study

    with monkeypatch.context() as earlier:
        earlier.setattr(
            for_study, "_read_tune", lambda tune: for_study.read_block({"search": "adaptive"} | tune)
        )
        first, _ = study(tmp_path, True)
    again, ran = study(tmp_path, True)
    assert (ran, again.variants, again.table()["trials"].tolist()) == (0, first.variants, [16, 16])
    assert study(tmp_path, {"trials": "auto"})[0].table()["trials"]["FedAvgM"] > 16


def test_a_sweep_may_decide_its_trials_too(tmp_path):
    hidden = tiny(model=lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10)))
    found = sweep(hidden, search="adaptive", trials="auto", folder=tmp_path)
    assert 14 <= len(found.table()) <= 24
    assert not found.missing()
    assert not Sweep.read(tmp_path).missing()  # without its experiment
    with refused("trials is auto, which belongs to search: adaptive"):
        sweep(tiny(), {LR: {"log_uniform": [0.1, 1]}}, trials="auto", folder=None)
