"""Parts without ``@dataclass`` run, are written to files, read back, described and resumed, like any other."""

import dataclasses

import pytest

import raysim as rs
import tuning
from raysim._core.plugin import field_types
from raysim._tools import describe
from tests.compatibility import plain_parts as parts
from tests.compatibility.plain_parts import EXPERIMENTS, LOSSES, experiment
from tests.support.experiments import same


@pytest.mark.slow
@pytest.mark.parametrize("kind", EXPERIMENTS)
def test_a_part_without_dataclass_runs_is_written_and_read_and_goes_on(kind, tmp_path):
    simulation = experiment(**EXPERIMENTS[kind])
    result = simulation.run(folder=tmp_path / "run")
    if kind in LOSSES:
        assert result.metrics["loss"].iloc[-1] == pytest.approx(LOSSES[kind], rel=1e-5)
    assert rs.Simulation.from_yaml(simulation.to_yaml()) == simulation
    longer = rs.resume(tmp_path / "run", overrides=["rounds=3"])
    assert same(longer, simulation.replaced(rounds=3).run(folder=None))


def test_values_that_no_field_holds_are_not_lost_in_files(tmp_path):
    simulation = experiment(rule=parts.Given(0.1))
    with pytest.raises(rs.ConfigError, match="rule"):
        simulation.to_yaml()
    result = simulation.run(folder=tmp_path)
    with pytest.raises(rs.ConfigError):
        rs.resume(tmp_path, overrides=["rounds=3"])
    with pytest.raises(rs.ConfigError, match="rule"):
        rs.resume(tmp_path, experiment(rule=parts.Given(0.9), rounds=3))
    longer = rs.resume(tmp_path, experiment(rule=parts.Given(0.1), rounds=3))
    assert longer.metrics["loss"].iloc[-1] < result.metrics["loss"].iloc[-1]


def test_a_file_gives_no_fields_to_a_class_that_has_none():
    text = experiment(rule=parts.Mean()).to_yaml()
    with pytest.raises(rs.ConfigError, match="dataclass"):
        rs.Simulation.from_yaml(text, ["rule={name: 'tests.compatibility.plain_parts:Given', share: 0.1}"])


def test_a_class_in_place_of_an_object_is_one_without_changes():
    assert experiment(rule=parts.Mean) == experiment(rule=parts.Mean())
    with pytest.raises(rs.ConfigError, match="rule"):
        experiment(rule=parts.Rule)


def test_dataclasses_and_plain_classes_derive_from_one_another():
    for frozen in (True, False):
        derived = dataclasses.make_dataclass(
            "Derived", [("more", float, 0.5)], bases=(parts.Mean,), frozen=frozen
        )
        assert field_types(derived) == {"more": float}
        assert derived(0.25).more == 0.25
        assert repr(type("Last", (derived,), {})(0.25)) == "Last(more=0.25)"
    assert repr(parts.Mean()) == "Mean()"


@pytest.mark.slow
def test_parts_without_fields_are_described_and_swept(tmp_path):
    card = describe.card(describe.find("tests.compatibility.plain_parts:Next"))
    assert any("β" in str(part) for part in card.renderables)
    over = {"local.optimizer.lr": [0.05, 0.1]}
    whole = experiment(rule=parts.Mean()).replaced({"evaluation.validation": 0})
    table = tuning.sweep(whole, over, metric="loss", folder=tmp_path).table()
    assert table["loss"].min() == pytest.approx(LOSSES["rule"], rel=1e-5)
