"""Overrides and merged changes: what they reach, and which ones are refused."""

import pytest

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import list_index_of_key, merge_changes, override

TEXT = """
data: {name: Digits, copies: 2}
partition: {name: IID, clients: 4}
model: {name: MLP, hidden: [16, 8]}
local: &local {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
uplink: [{name: Clip, norm: 1.0}, {name: TopK, fraction: 0.1}]
"""


@pytest.mark.parametrize(
    ("overrides", "named"),
    [
        (["rounds=[1"], "Override rounds"),
        (["rounds=*x"], "Override rounds"),
        (["rounds={a: 1, a: 2}"], "'a'"),
        (["rounds=1\n---\n2"], "Override rounds"),
        (["rounds=010"], "Override rounds"),
        (["local.batch_size=#8"], "#"),
        (["name=run #3"], "#"),
        (["=1"], "path=value"),
        (["rounds"], "path=value"),
        ([".=1"], "dot"),
        (["a..b=1"], "dot"),
        (["rounds.=1"], "dot"),
        (["a" + ".a" * 3000 + "=1"], "50 levels"),
        (["rounds=1", " rounds =1"], "twice"),
        (["local.steps=3", "local={optimizer: SGD}"], "local.steps"),
        (["rounds.x=1"], "rounds is 3"),
        (["model.hidden.0.x=1"], "0 is 16"),
        (["model.hidden.2=1"], "list of 2"),
        (["model.hidden.00=1"], "list of 2"),
        (["model.hidden." + "9" * 5000 + "=1"], "list of 2"),
        (["model.hidden.-1=1"], "list of 2"),
        (["__class__=1"], "'__class__'"),
        (["local. steps=1"], "'steps'"),
        (["data={name: [a]}"], "['a']"),
        (["data={name: no}"], "False"),
        (["name=no"], "quotes"),
        (["name=123"], "quotes"),
        (["local={name: Mine, optimizer: SGD}"], "'name'"),
        (["local=SGD"], "Simulation.local"),
        (["data.null=3"], "'null'"),
    ],
)  # fmt: skip
def test_mistakes_in_overrides_are_named(overrides, named):
    with pytest.raises(rs.ConfigError) as error:
        rs.Simulation.from_yaml(TEXT + "rounds: 3\n", overrides)
    assert named in str(error.value)
    assert "\n" not in str(error.value)
    assert len(str(error.value)) < 600


def test_overrides_reach_lists_and_names():
    lists = ["model.hidden.1=4", "uplink.1.fraction=0.5"]
    names = ["name='a # b'", "rule=FedProx", "rule.mu=1"]
    sim = rs.Simulation.from_yaml(TEXT, [*lists, *names, "local.batch_size="])
    assert sim.model.hidden == (16, 4)
    assert sim.uplink[1] == rs.compressors.TopK(fraction=0.5)
    assert (sim.name, sim.rule, sim.local.batch_size) == ("a # b", rs.rules.FedProx(mu=1.0), None)


def test_values_are_read_as_in_a_file():
    tree = {}
    override(tree, ["name=2024-01-02", "path=a#b.npz", "x={a: [1]}"])
    assert tree == {"name": "2024-01-02", "path": "a#b.npz", "x": {"a": [1]}}


def test_an_override_of_one_alias_leaves_the_other():
    feedback = "downlink: &c {name: Feedback, compressor: {name: TopK, fraction: 0.1}}\n"
    text = f"{TEXT}{feedback}a: *c\nb: *local\n"
    tree = config.read(text, ["a.compressor.fraction=0.9", "b.steps=7"])
    assert tree["downlink"]["compressor"]["fraction"] == 0.1
    assert tree["local"]["steps"] == 2


def test_an_override_replaces_a_mapping_and_a_variant_merges_into_it():
    tree = {"rule": {"name": "FedProx", "mu": 1}}
    assert merge_changes(tree, {"rule": {"server.lr": 2}})["rule"] == {
        "name": "FedProx",
        "mu": 1,
        "server": {"lr": 2},
    }
    assert merge_changes(tree, {"rule.name": "Gossip"})["rule"] == {"name": "Gossip"}
    override(tree, ["rule.name=Gossip"])
    assert tree == {"rule": {"name": "Gossip", "mu": 1}}
    override(tree, ["rule={a.b: 2}"])
    assert tree == {"rule": {"a.b": 2}}


def test_entries_are_counted_from_zero():
    assert [list_index_of_key(key, 3) for key in ("0", "2", "3", "-1", "01", "²", "x", "")] == [
        0,
        2,
        *[None] * 6,
    ]
