"""A run whose custom part the releases up to format 7 computed wrongly warns as it resumes; others do not."""

import pytest

import raysim as rs
from raysim._experiment.storage import manifest
from tests.coordinator.invariants.mistakes import RIGHT, Descent
from tests.system.user_code.test_natural_optimizers import MLP, PLAIN, Assigning, experiment
from tests.system.user_code.test_natural_rules import Momentum


class Anchored(Descent):
    def init(self, x_CP):
        return {"start": x_CP.clone()}


class Fading(rs.parts.Compressor):
    def error(self, shapes):
        return 1.0

    def apply(self, rows_CP, sender):
        return rows_CP / (1 + sender.round), 1.0


RUNS = {
    "assigned to its state": experiment(Assigning()),
    "among the weights": experiment(Descent()),
    "began from weights of zero": experiment(Anchored(), {"keep_state": True}, model=MLP),
    "several exchanges": experiment(PLAIN, rule=Momentum(True, 2)),
    "sender.round": experiment(PLAIN, downlink=Fading()),
    "": experiment(Anchored(), model=MLP, rule=RIGHT, uplink=[Fading()]),
}


@pytest.mark.parametrize("fault", RUNS)
def test_a_resumed_run_names_its_fault(fault, tmp_path, recwarn, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(manifest, "FORMAT", 7)
        RUNS[fault].replaced(rounds=1).run(tmp_path / "run")
    assert rs.resume(tmp_path / "run", RUNS[fault]).status == "finished"
    assert [fault in str(each.message) for each in recwarn] == ([True] if fault else [])
