"""Mistakes in conditions get advice that works, in YAML and in Python."""

import pytest
import yaml

import raysim as rs
from tests.jobs.study.small import EXPERIMENT

VARIANTS = "{FedAvg: {rule: FedAvg}, D-PSGD: {cohort: null, rule: {name: Gossip, topology: Ring}}}"


def in_yaml(conditions, tune="false"):
    block = f"study: {{variants: {VARIANTS}, conditions: {conditions}, tune: {tune}}}"
    return rs.Study.from_yaml(EXPERIMENT + block, name="s")


def with_tuning(conditions):
    return in_yaml(conditions, tune="{trials: 2}")


def in_python(conditions):
    return rs.Study("s", in_yaml("{}").variants, conditions=yaml.safe_load(conditions))


pytestmark = pytest.mark.parametrize("make", [in_yaml, with_tuning, in_python])


@pytest.mark.slow
@pytest.mark.parametrize(
    "conditions",
    [
        "{partition.alpha: [0.1, 0.5]}",
        "{skew: {partition.alpha: [0.1, 0.5]}}",
        "{skew: {partition: {alpha: [0.1, 0.5]}}}",
        "{all: {partition.alpha: [0.1, 0.5], local.steps: [1, 2]}}",
    ],
)
def test_a_list_of_values_is_shown_as_an_axis(make, conditions):
    with pytest.raises(rs.ConfigError, match="write an axis") as caught:
        make(conditions)
    study = make(str(caught.value).rpartition("conditions: ")[2])
    assert [each.partition.alpha for each in study.variants.values()] == [0.1, 0.1, 0.5, 0.5]


@pytest.mark.parametrize(
    "conditions",
    [
        "{graph: {ring: {rule.topology: Ring}, star: {rule.topology: Star}}}",
        "{star: {rule: {topology: {name: Star}}}}",
        "{split: {shards: {partition: {name: IID, clients: 4}}}, graph: {star: {rule.topology: Star}}}",
    ],
)
def test_a_baseline_without_the_field_is_not_told_to_change_its_rule(make, conditions):
    with pytest.raises(
        rs.ConfigError, match=r"'FedAvg' has no field rule\.topology,.*copy of 'D-PSGD'"
    ) as caught:
        make(conditions)
    assert "Gossip" not in str(caught.value)


def test_a_misspelt_field_keeps_its_message(make):
    with pytest.raises(rs.ConfigError, match="Did you mean 'alpha'"):
        make("{skew: {partition.alfa: [0.1, 0.5]}}")


def test_a_list_of_topologies_is_not_blamed_on_the_baseline(make):
    with pytest.raises(rs.ConfigError, match=r"^A condition has a list.*{rule\.topology: Star}"):
        make("{graph: {rule.topology: [Ring, Star]}}")
