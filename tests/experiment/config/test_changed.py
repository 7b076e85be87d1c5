"""Fields of built experiments, changed by dotted path as sweeps do."""

import pytest

import raysim as rs
from raysim._core.callable_components import component_class_for
from raysim._experiment import config
from raysim.models.custom import OwnNetwork
from tests.support.experiments import digits

BASE = digits(uplink=(rs.compressors.TopK(fraction=0.1), rs.compressors.TopK(fraction=0.2)))
FEDPROX = rs.rules.FedProx(mu=1.0)


@pytest.mark.parametrize(
    ("changes", "path", "value"),
    [
        ({"local.optimizer.lr": 0.5}, "local.optimizer.lr", 0.5),
        ({"local": {"optimizer.lr": 0.5}}, "local.optimizer.lr", 0.5),
        ({"local.epochs": None, "local.steps": 2}, "local.steps", 2),  # neither is valid alone
        ({"cohort": 40, "partition.clients": 50}, "cohort", 40),  # 40 of 30 clients is not valid
        ({"uplink.1.fraction": 0.5}, "uplink.1.fraction", 0.5),
        ({"uplink.1.fraction": 0.5}, "uplink.0.fraction", 0.1),
        ({"rule.mu": 1, "rule": "FedProx"}, "rule", FEDPROX),
        ({"rule.mu": 1, "rule.name": "FedProx"}, "rule", FEDPROX),
        ({"rule": {"mu": 1}, "rule.name": "FedProx"}, "rule", FEDPROX),
        ({"local.optimizer.lr": 0.5, "local": {"optimizer.lr": 0.9}}, "local.optimizer.lr", 0.5),
        (
            {"local": {"optimizer.lr": 0.5}, "local.optimizer": "Adam"},
            "local.optimizer",
            rs.optimizers.Adam(0.5),
        ),
        ({"model.hidden.0": 7}, "model.hidden.0", 7),
        ({"rule.mu": 1, "rule": rs.rules.FedProx(mu=3)}, "rule", FEDPROX),
        (
            {"local.optimizer": {"name": "SGD", "momentum": 0.9}},
            "local.optimizer.lr",
            BASE.local.optimizer.lr,
        ),
        ({"local.optimizer": {"name": "Adam", "lr": 0.5}}, "local.optimizer", rs.optimizers.Adam(lr=0.5)),
        ({"local.optimizer.lr": {"name": "Cosine", "lr": 1, "rounds": 3}}, "local.optimizer.lr.rounds", 3),
    ],
)
def test_changes_reach_fields(changes, path, value):
    at = config.apply_changes(BASE, changes)
    for key in path.split("."):
        at = at[int(key)] if key.isdigit() else getattr(at, key)
    assert at == value


@pytest.mark.parametrize(
    ("path", "value", "named"),
    [
        ("ruonds", 1, "'ruonds'.*'rounds'"),
        ("local.optimizer.rate", 1, "local.optimizer: .*'rate'"),
        ("local.objective.radius", 1, "local.objective .*name"),
        ("uplink.7.fraction", 1, "uplink"),
        ("rounds.x", 1, "rounds"),
        ("local.optimizer.lr", -1, "local.optimizer: SGD.lr .*-1"),
        ("cohort", 40, "cohort .*40.*30"),
        ("rule", "Averging", "rule: .*'Averging'.*'Averaging'"),
    ],
)
def test_mistakes_are_named(path, value, named):
    with pytest.raises(rs.ConfigError, match=named):
        config.apply_changes(BASE, {path: value})


@pytest.mark.parametrize("left_out", [{"rule.server": None}, {"rule": {"server": None}}])
def test_a_part_that_is_left_out_has_no_fields(left_out):
    with pytest.raises(rs.ConfigError, match=r"rule\.server\.lr"):
        config.apply_changes(BASE, {"rule.server.lr": 0.1} | left_out)


def test_a_part_that_is_named_again_keeps_its_other_fields():
    clip = rs.privacy.AdaptiveClip(1.0, quantile=0.3)
    base = digits(rule=rs.rules.FedProx(mu=2.0, server=rs.optimizers.SGD(lr=0.5)), uplink=(clip,))
    assert config.apply_changes(base, {"rule.server.lr": 1, "rule": "FedProx"}).rule.mu == 2
    assert (
        config.apply_changes(base, {"uplink.0.initial": 2, "uplink.0": "AdaptiveClip"}).uplink[0].quantile
        == 0.3
    )


def test_a_mapping_for_a_parameter_replaces_it():
    def network(sizes):
        raise NotImplementedError

    base = digits(model=component_class_for(network, OwnNetwork)(sizes={"hidden": 8}))
    for changes in ({"model.sizes": {"a.b": 1}}, {"model": {"sizes": {"a.b": 1}}}):
        assert vars(config.apply_changes(base, changes).model)["sizes"] == {"a.b": 1}
    with pytest.raises(rs.ConfigError, match=r"model\.sizes"):
        config.apply_changes(base, {"model.sizes.hidden": 4})


def test_the_type_of_a_field():
    assert config.admits(config.hint(BASE, "rounds"), int)
    assert not config.admits(config.hint(BASE, "uplink.1.fraction"), int)
    with pytest.raises(rs.ConfigError, match=r"local\.steps"):
        config.hint(BASE, "local.step")
