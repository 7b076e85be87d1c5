"""Which experiments can be a stack, and what is said where they cannot."""

import dataclasses
from dataclasses import dataclass

import pytest

import raysim as rs
from raysim._exchange.rule import Rule
from raysim.optimizers import SGD, Adam, Cosine
from raysim.rules import Averaging, FedNova, FedProx
from tests.support.experiments import arrays
from tests.tuning.stacks import (
    as_job,
    as_stack,
    every,
    experiment,
    rates,
    rules,
    stack_refused,
    together,
    why_not_stacked,
)
from tests.tuning.vectorised.unstackable_parts import Unknown


@dataclass(frozen=True)
class Twice(Rule):
    """Averages twice in a round, and writes into what it is given."""

    share: float = 0.5
    stacks = True

    def round(self, clients, server):
        delta_P = clients.mean(change, server.x_P)
        delta_P.mul_(self.share)
        again_P = clients.mean(change, server.x_P + delta_P)
        return server.at(server.x_P + delta_P.add_(again_P))


def change(cohort, x_P):
    return cohort.update(x_P)


@pytest.mark.slow
def test_rounds_of_several_exchanges_may_write_into_answers():
    together(rules(Twice(0.5), Twice(0.25), rounds=3))


@dataclass(frozen=True)
class Looking(Rule):
    """Its client side looks at a number of the local optimiser."""

    number: str = "momentum"
    stacks = True

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(looking, server.x_P, self.number))


def looking(cohort, x_P, number):
    return cohort.update(x_P) * (1 + getattr(cohort.local.optimizer, number))


@pytest.mark.slow
def test_a_rule_may_look_at_the_step_size_and_at_what_all_have_in_common():
    together(every(rates(), rule=Looking("lr"), rounds=3))
    together(every(rates(momentum=0.5), rule=Looking("momentum"), rounds=3))
    with stack_refused(r"local optimiser.*momentum"):
        as_stack(every([SGD(lr=0.1, momentum=m) for m in (0.5, 0.6)], rule=Looking("momentum")))


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"placement": rs.Placement(actors=2)}, "placement.actors is 2"),
        ({"execution": rs.Execution(form="compiled")}, "execution.backend is compiled"),
        ({"rule": Unknown()}, "rule.Unknown is not known to work in vectorised runs"),
        ({"rule": FedNova()}, "rule.FedNova is not known"),
        ({"probes": (rs.probes.Drift(),)}, "probe Drift looks"),
        ({"uplink": (rs.privacy.Clip(norm=1.0), rs.compressors.QSGD(levels=4))}, None),
        ({"uplink": (rs.privacy.AdaptiveClip(initial=1.0),)}, "uplink.AdaptiveClip receives facts"),
        ({"uplink": (rs.attacks.LittleIsEnough(hostile=0.2),)}, "uplink.LittleIsEnough receives facts"),
        ({"evaluation": rs.Evaluation(statistics="reestimated")}, "running statistics"),
        ({"stop": [rs.Stop(seconds=60.0)]}, "stop.seconds is the time that an experiment takes by itself"),
        ({}, None),
    ],
)
def test_what_no_stack_can_have(change, words):
    reason = why_not_stacked(every(rates(), **change))
    assert reason is None if words is None else words in reason


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"seed": 1}, "seed differs (0 and 1), and cannot differ among vectorised runs"),
        ({"rounds": 5}, "rounds differs (10 and 5)"),
        ({"cohort": 3}, "cohort differs"),
        ({"steps": 2}, "local.steps differs"),
        ({"batch_size": 2}, "local.batch_size differs (4 and 2)"),
        ({"data": arrays(n=80, seed=3)}, "data differs"),
        ({"model": rs.models.MLP(hidden=(9,))}, "model differs"),
        ({"optimizer": Adam(lr=0.1)}, "local.optimizer differs"),
        (
            {"optimizer": SGD(lr=0.1, momentum=0.9, nesterov=True)},
            "local.optimizer.nesterov differs (False and True)",
        ),
        ({"rule": FedProx(mu=0.1)}, "rule differs"),
        ({"rule": Averaging(weighting="uniform")}, "rule.weighting differs ('examples' and 'uniform')"),
        ({"rule": Averaging(server=SGD(lr=0.5))}, "rule.server differs (None and SGD"),
        ({"uplink": (rs.compressors.QSGD(levels=4),)}, "uplink differs"),
        ({"data": arrays(n=80)}, None),  # other arrays of the same numbers
        ({"name": "another"}, None),
        ({"optimizer": SGD(lr=Cosine(lr=0.1, rounds=9), momentum=0.5, weight_decay=0.1)}, None),
    ],
)
def test_what_may_differ(change, words):
    reason = why_not_stacked([experiment(), experiment(**change)])
    assert reason is None if words is None else words in reason


def test_kept_state_must_begin_alike():
    pair = [experiment(Adam(lr=0.1, initial=i), keep_state=True) for i in (0.0, 0.1)]
    assert "begins differently" in why_not_stacked(pair)
    assert why_not_stacked([experiment(Adam(lr=0.1, initial=i)) for i in (0.0, 0.1)]) is None


def test_differences_are_told_by_path():
    pair = [experiment(SGD(lr=0.1), FedProx(mu=0.1)), experiment(SGD(lr=0.2, momentum=0.5), FedProx(mu=0.3))]
    lines = []
    as_job([sim.replaced(rounds=1) for sim in pair], lines)
    assert "they differ in local.optimizer.lr, local.optimizer.momentum, rule.mu alone" in lines[0]


def test_a_stack_of_two_must_fit_into_memory():
    with stack_refused(r"more than 0\.0 GB"):
        as_stack(every(rates()), memory=1000)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["", "evaluation", "local", "execution"])
def test_trials_run_alone_if_they_set_a_field_that_stacks_do_not_know(part):
    def with_field(plugin, value):
        fields = {field.name: getattr(plugin, field.name) for field in dataclasses.fields(plugin)}
        return LATER[type(plugin)](**fields, novel=value)

    def trials(value):
        usual = every(rates(), rounds=1)
        if not part:
            return [with_field(each, value) for each in usual]
        return [dataclasses.replace(each, **{part: with_field(getattr(each, part), value)}) for each in usual]

    assert why_not_stacked(trials(0)) is None
    lines = []
    tables = as_job(trials(1), lines)
    path = f"{part}.novel".lstrip(".")
    assert set(lines) == {f"1 experiment runs by itself: {path} is not known to work in vectorised runs."}
    assert all(a["loss"].equals(b.run(None).metrics["loss"]) for a, b in zip(tables, trials(0), strict=True))


LATER = {
    kind: dataclasses.make_dataclass(
        f"Later{kind.__name__}", [("novel", int, 0)], bases=(kind,), frozen=True, kw_only=True
    )
    for kind in (rs.Simulation, rs.Evaluation, rs.Local, rs.Execution)
}
"""The same classes with one more field."""
