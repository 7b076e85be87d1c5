"""A user's copy of the source of a built-in part is refused, warned of and run like the original."""

import inspect
import itertools
import sys
import warnings
from dataclasses import dataclass, make_dataclass

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim import compressors, models, optimizers, rules, selection
from raysim._core.callable_components import component_class_for
from raysim._core.layer_settings import Layers
from raysim._core.traits import TRAITS, get_component_trait
from raysim._experiment import config
from raysim._experiment.component_compatibility import warn_of_unused_fields
from raysim.parts import Rule
from raysim.selection.selection import OwnSelection
from tests.rules.every_rule import EXAMPLES
from tests.support.experiments import arrays, needs_of, same
from tests.support.invariants import local_for
from tests.system.copied_parts import copied

RING = rs.topologies.Ring()
SCHEDULE = optimizers.Constant(0.1)
DEVICES = rs.Devices(collectives=True, overlap=0.5)


def local(optimizer=None, **changes):
    return rs.Local(optimizer or optimizers.SGD(0.1), **({"steps": 1, "batch_size": 8} | changes))


def experiment(**changes):
    settings = {
        "data": arrays(),
        "partition": rs.partitions.IID(clients=4),
        "model": models.Linear(),
        "local": local_for(changes.get("rule", rules.Averaging()), full=True),
        "rounds": 2,
        "execution": rs.Execution(form="loop"),
    }
    return rs.Simulation(**(settings | needs_of(changes.get("rule")) | changes))


def both(changes):
    return changes, {name: copied(value) for name, value in changes.items()}


def with_warnings(function, *arguments):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        result = function(*arguments)
    return result, [str(each.message) for each in caught if issubclass(each.category, UserWarning)]


def label(value):
    return type(next(iter(value.values()))).__name__ if isinstance(value, dict) else value


BY_LAYER = local(layers=[Layers("*bias", lr_factor=2.0)])
KEPT_MEAN = local(optimizers.ScheduleFreeAdamW(0.1), keep_state=True)
REFUSED = [
    ({"rule": rules.ADPSGD(RING), "devices": rs.Devices(server_up=1e6)}, "has no server"),
    ({"rule": rules.DESLOC(), "keep": ("*bias",)}, "moments of all layers"),
    ({"rule": rules.SequentialGradAlign(0.1), "local": local(clip_norm=1.0)}, "does not limit"),
    (
        {"rule": rules.Leader(), "local": local(privacy=rs.privacy.DPSGD(clip=1.0, noise_multiplier=1.0))},
        "by their losses",
    ),
    ({"rule": rules.SlowMo(), "local": BY_LAYER}, "learning rate"),
    ({"rule": rules.GradAlign(0.1), "local": BY_LAYER}, "learning rate"),
    ({"rule": rules.Averaging(optimizers.SGD(0.5)), "local": KEPT_MEAN}, "with a server optimiser"),
]
GOSSIPING = [
    rules.ExactDiffusion(RING),
    rules.Gossip(RING),
    rules.GradientTracking(RING),
    rules.NoLoCo(),
    rules.StochasticGradientPush(RING),
    config.examples(rules.ChocoSGD)[0],
]
SENDING_ALL = [
    compressors.DPSign(0.5, 0.001, 1.0),
    compressors.Natural(),
    compressors.PowerSGD(),
    compressors.RandomK(1.0),
    compressors.Sign(),
    compressors.StochasticSign("max"),
    compressors.TopK(1.0),
]
CHOOSING = [selection.Oort(), selection.Poisson(), selection.PowerOfChoice(4), selection.RoundRobin()]
WARNED = [
    ({"rule": rules.Leader(score="full", window=2)}, "Leader.window is 2"),
    ({"rule": rules.Leader(groups=2, global_every=2)}, "global_pull is 0"),
    ({"rule": rules.FedAsync(weighting="constant", a=1.0)}, "FedAsync.a is 1.0"),
    ({"rule": rules.FedAsync(b=1.0)}, "FedAsync.b is 1.0"),
    ({"rule": rules.AsyncDiLoCo(least=2)}, "dynamic=True"),
    ({"rule": rules.AsyncDiLoCo(round_is="buffer")}, "a buffer of 1"),
    ({"rule": rules.Hierarchical(2, up=1e6)}, "no time is simulated"),
    (
        {"rule": rules.MajorityVote(compressors.Sign(), 0.1), "local": local(optimizers.SGD(SCHEDULE))},
        "schedule there",
    ),
    ({"local": local(optimizers.Armijo(SCHEDULE), keep_state=True)}, "first step"),
    ({"local": local(optimizers.PolyakStep(SCHEDULE, growth=2.0), keep_state=True)}, "first step"),
    ({"rule": rules.LocalOnly(), "devices": DEVICES}, "send and receive nothing"),
    ({"rule": rules.Gossip(RING, period=2), "devices": DEVICES}, "after their last step"),
    ({"rule": rules.GossipAGA(RING), "devices": DEVICES}, "after their last step"),
    ({"selection": selection.Oort(penalty=1.0), "cohort": 2}, "take no time"),
    *(({"rule": rule, "devices": rs.Devices(server_up=1e6)}, "their neighbours") for rule in GOSSIPING),
    *(({"uplink": compressors.MomentumCorrection(inner, 0.5)}, "sends all") for inner in SENDING_ALL),
    *(({"selection": part}, "nothing to choose") for part in CHOOSING),
]
ACCEPTED = [
    *(
        {"rule": rule, "local": KEPT_MEAN}
        for rule in (rules.Averaging(), rules.FedProx(0.1), rules.LocalOnly())
    ),
    *({"rule": rule} for rule in (rules.DESLOC(), rules.SlowMo(), rules.GradAlign(0.1))),
    {"rule": rules.SequentialGradAlign(0.1), "local": local(steps=None, epochs=1)},
    {"selection": selection.Poisson(), "cohort": 1, "rounds": 12},  # some cohorts are empty
]


@pytest.mark.parametrize(("changes", "text"), REFUSED, ids=label)
def test_a_copy_is_refused_in_the_same_words(changes, text):
    messages = set()
    for each in both(changes):
        with pytest.raises(rs.ConfigError, match=text) as error:
            experiment(**each)
        messages.add(str(error.value))
    assert len(messages) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("changes", "text"), WARNED + [(each, "") for each in ACCEPTED], ids=label)
def test_a_copy_runs_with_the_same_warnings_and_bits(changes, text):
    (original, expected), (copy, messages) = (
        with_warnings(experiment(**each).run, None) for each in both(changes)
    )
    assert messages == expected
    assert text in " ".join(messages) if text else not messages
    assert same(original, copy)


@pytest.mark.parametrize("cls", [models.ResNet, models.DenseNet, models.DenseNet121])
def test_a_copy_of_a_model_warns_of_its_groups(cls):
    for each in both({"model": cls(norm="batch", groups=2)}):
        with pytest.warns(UserWarning, match=f"{cls.__name__}.groups is 2, which has no effect"):
            warn_of_unused_fields(experiment(**each))


def test_a_copy_of_table_predicts_new_rows(tmp_path):
    rows = pd.DataFrame(
        {"size": np.arange(40) % 7, "colour": ["red", "blue"] * 20, "sold": ["no", "yes"] * 20}
    )
    rows.to_csv(tmp_path / "rows.csv", index=False)
    table = rs.data.Table(str(tmp_path / "rows.csv"), y="sold")
    original, copy = (experiment(**each).run(None).predict(rows) for each in both({"data": table}))
    assert original.equals(copy)


def test_a_subclass_must_claim_the_plain_mean_again():
    class Changed(rules.Averaging):
        pass

    with pytest.raises(rs.ConfigError, match="would go wrong with the rule Changed"):
        experiment(rule=Changed(), local=KEPT_MEAN)


def test_a_rule_inside_another_is_not_asked_for_conflicts():
    @dataclass(frozen=True)
    class Outer(Rule):
        inner: Rule

    assert experiment(rule=Outer(rules.DESLOC()), keep=("*bias",)).keep


# ---- parts that used these names before raysim did -------------------------------------------------------------------


@pytest.mark.parametrize("name", sorted(TRAITS))
def test_a_field_with_the_name_of_a_trait_stays_a_field(name):
    kind = next(kind for kind in config.part_types() if hasattr(kind, name))
    # A class statement: on Python 3.14, make_dataclass shows no annotations until the class exists.
    names = {"kind": kind, "__name__": __name__}
    exec(f"class Mine(kind):\n    {name}: bool\n    other: int", names)
    required = dataclass(frozen=True)(names["Mine"])
    optional = make_dataclass("Mine", [(name, bool, True)], bases=(kind,), frozen=True)
    with pytest.raises(TypeError, match=name):
        required(other=1)
    for part in (required(True, 1), optional()):
        assert getattr(part, name) is True
        stated = get_component_trait(part, name)
        assert getattr(stated, "__func__", stated) == getattr(kind, name)


def test_a_parameter_with_such_a_name_is_still_a_field():
    def first(pool, unused_fields=1):
        return range(unused_fields)

    result = experiment(selection=component_class_for(first, OwnSelection)(unused_fields=3)).run(None)
    assert result.metrics.client_updates.iloc[-1] == 6


def test_other_members_with_such_names_neither_fail_nor_hide_the_checks_of_a_base():
    class Mine(rules.Leader):
        unused_fields = ("a", "b")

        def conflicts_in(self, rows):
            return rows @ rows.T < 0

        def only_gossips(self):
            raise AssertionError

    with pytest.warns(UserWarning, match=r"does not call Mine\.conflicts_in"):
        simulation = experiment(rule=Mine(groups=2, global_every=2), devices=rs.Devices(server_up=1e6))
    result, messages = with_warnings(simulation.run, None)
    assert [text.split()[0] for text in messages if "no effect" in text] == ["Mine.global_every"]
    assert torch.equal(result.x_P, experiment(rule=rules.Leader(groups=2)).run(None).x_P)


SIX = [rules.Averaging, rules.Gossip, rules.Leader, rules.FedGA, rules.FedProx, rules.Scaffold]


@pytest.mark.parametrize("cls", SIX)
def test_the_rules_that_users_copy_import_nothing_private(cls):
    source = inspect.getsource(sys.modules[cls.__module__])
    assert "from raysim.parts import" in source
    assert "raysim._" not in source
    assert "cohort.worker" not in source


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "backend"),
    list(
        zip(
            (rule for cls in SIX for rule in EXAMPLES[cls.__name__]),
            itertools.cycle(["fused", "stacked", "loop"]),
        )
    ),
    ids=repr,
)
def test_and_their_copies_have_the_same_bits(rule, backend):
    changes = {
        "model": models.MLP(hidden=(8,)),
        "rounds": 4,
        "execution": rs.Execution(backend),
        "local": local(steps=3),
    }
    assert same(*(experiment(rule=each, **changes).run(None) for each in (rule, copied(rule))))
