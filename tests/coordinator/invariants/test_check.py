"""``rs.check`` names planted mistakes and no built-in part; jobs try the cheap laws and leave no trace."""

import itertools
import random
from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch

import raysim as rs
from raysim import parts
from raysim._experiment import config
from raysim._tools.check import check_for_doctor
from tests.coordinator.invariants import mistakes
from tests.coordinator.invariants.mistakes import MISTAKES, RIGHT, experiment, normalised, sending
from tests.rules.published import METHODS
from tests.support.experiments import as_swept, needs_of
from tests.support.invariants import local_for

RATES = {"local.optimizer.lr": [0.05, 0.1, 0.2]}


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_planted_mistake_is_named(mistake):
    changes, law, part = MISTAKES[mistake]
    report = rs.check(experiment(**changes), raises=False)
    assert [(finding.law, finding.part) for finding in report.broken[:1]] == [(law, part)], report
    assert ("Draw from keys" in report.broken[0].cure) == (mistake == "noise of torch")


@pytest.mark.slow
def test_right_parts_keep_every_law():
    report = rs.check(experiment(mistakes.Descent(), rule=RIGHT, model=normalised()))
    assert [finding.law for finding in report.findings if finding.status != "holds"] == [
        "measuring",
        "mixing",
        "averaging",
    ]


@pytest.mark.slow
def test_a_mistake_shows_beside_weights_that_amplify_rounding():
    """A bias before batch normalisation has only rounding for a gradient, which Adam turns into whole steps."""
    unstable = experiment(rs.optimizers.Adam(0.01), model=normalised(bias=True))
    assert rs.check(unstable.replaced(rule=RIGHT))
    with pytest.raises(rs.ConfigError, match=r"Sending in rule breaks the invariant of blocks.*keepdim"):
        rs.check(unstable.replaced(rule=sending(mistakes.norm_of_the_block)))


def test_laws_can_be_skipped_and_wrong_arguments_are_explained():
    sim = experiment(rule=mistakes.SortedRows())
    assert rs.check(sim, skip=["renumbering"])
    with pytest.raises(rs.ConfigError, match=r"no invariant 'ids'.*renumbering"):
        rs.check(sim, skip=["ids"])
    with pytest.raises(rs.ConfigError, match="needs a Simulation"):
        rs.check(sim.rule)


def test_a_misspelt_field_to_tune_is_named():
    class Misspelt(rs.rules.FedProx):
        tuned_fields = {"muu": "log"}  # noqa: RUF012 (as the manual writes it)

    with pytest.raises(rs.ConfigError, match="names 'muu', which is no field"):
        rs.check(experiment(rule=Misspelt(0.1)))


def test_a_rule_that_needs_all_its_steps_and_clients_is_checked_with_them():
    def late_steps(cohort, x_P, last_P):
        assert cohort.total == 8
        return cohort.train(x_P, steps=range(4, 6)) - x_P

    assert rs.check(experiment(rule=sending(late_steps)).replaced({"local.steps": 6}))


def test_the_doctor_reports_the_same():
    assert check_for_doctor(experiment()) == []
    problems = [
        each
        for each in check_for_doctor(experiment(rule=mistakes.MomentumInSelf()))
        if each.level == "problem"
    ]
    assert [each.name for each in problems] == ["invariant of resuming"]
    assert "server.state" in problems[0].advice


FIELDS = {
    "Adversarial": {"radius": 0.1, "steps": 1},
    "Backdoor": {"hostile": 0.3, "target": 0, "shape": (1, 5), "trigger": ((1, 1),)},
    "Bucketing": {"aggregator": rs.aggregators.Median()},
    "CenteredClipping": {"radius": 0.1},
    "Constant": {"lr": 0.1},
    "ErdosRenyi": {"probability": 0.8},
    "ExplicitMixing": {"matrix": [[0.125] * 8] * 8},
    "Graph": {"edges": [(i, i + 1) for i in range(7)]},
    "InverseSqrt": {"lr": 0.1},
    "Krum": {"byzantine": 2},
    "RandomRegular": {"degree": 3},
    "Step": {"lr": 0.1, "every": 2},
    "TrimmedMean": {"trim": 0.2},
}
"""Of the parts that have no example for these data."""


RULES = (
    "Averaging",
    "Scaffold",
    "Robust",
    "SharedStep",
    "Gossip",
    "FedBuff",
    "Hierarchical",
    "Ditto",
    "FedRep",
)
"""One of each family. tests/rules/test_invariants.py checks every rule."""


def example(cls):
    return cls(**FIELDS[cls.__name__]) if cls.__name__ in FIELDS else config.examples(cls)[0]


def built_in_parts():
    """Yield RULES and all parts of the other checked kinds. Those of clients and of the server share cases."""
    places = {
        parts.Rule: lambda part: {"rule": part, "local": local_for(part), **needs_of(part)},
        parts.Optimizer: lambda part: {"optimizer": part},
        parts.Schedule: lambda part: {"optimizer": rs.optimizers.SGD(part)},
        parts.Objective: lambda part: {"local": replace(experiment().local, objective=part)},
        parts.Compressor: lambda part: {"uplink": [part]},
        parts.Attack: lambda part: {"uplink": [part]},
        parts.Privacy: lambda part: {"uplink": [part]},
        parts.Aggregator: lambda part: {"rule": rs.rules.Robust(part)},
        parts.Topology: lambda part: {"rule": rs.rules.StochasticGradientPush(part)},
        parts.Selection: lambda part: {"selection": part, "cohort": 3},
        parts.Probe: lambda part: {"probes": [part]},
        parts.Waiting: lambda part: {"waiting": part, "devices": rs.Devices(step_seconds=0.1)},
    }

    def of(*kinds):
        return [(places[kind], cls) for kind in kinds for cls in config.classes(kind).values()]

    cases = itertools.chain(
        zip((place, cls) for place, cls in of(parts.Rule) if cls.__name__ in RULES),
        zip(of(parts.Privacy, parts.Probe)),
        itertools.zip_longest(of(parts.Optimizer, parts.Objective), of(parts.Compressor)),
        itertools.zip_longest(of(parts.Attack), of(parts.Aggregator)),
        itertools.zip_longest(of(parts.Schedule), of(parts.Topology, parts.Selection, parts.Waiting)),
    )
    for case in cases:
        placed = list(filter(None, case))
        yield pytest.param(placed, id="-".join(cls.__name__ for _, cls in placed))


@pytest.mark.slow
@pytest.mark.parametrize("placed", list(built_in_parts()))
def test_no_built_in_part_raises_an_alarm(placed):
    changes = {field: value for place, cls in placed for field, value in place(example(cls)).items()}
    if changes.get("rule", RIGHT).averages:
        changes["model"] = normalised(bias=True)
    report = rs.check(experiment(**changes))
    assert sum(finding.status == "holds" for finding in report.findings) >= 4, report


@pytest.mark.slow
@pytest.mark.parametrize("name", METHODS)
def test_published_methods_raise_no_alarm(name):
    assert rs.check(METHODS[name]())


def sweep(sim):
    lines = []
    trials = rs.tuning.sweep(sim, RATES, folder=None, tell=lines.append).trials()
    return trials.set_index("local.optimizer.lr")["loss"], "\n".join(lines)


@pytest.mark.slow
@pytest.mark.parametrize("is_right", [True, False])
def test_a_sweep_vectorises_only_what_agrees_with_single_runs(is_right):
    sim = experiment(rule=RIGHT if is_right else sending(mistakes.norm_of_all_trials, stacked=True))
    losses, said = sweep(sim)
    assert losses[0.1] == pytest.approx(as_swept(sim).run(None).metrics["loss"].iloc[-1], rel=1e-5)
    assert (
        "3 runs were vectorised" if is_right else "one by one: when runs of Sending are vectorised"
    ) in said


@dataclass(frozen=True)
class Displaced(parts.Rule):
    """Its norm covers all trials, which shows only if neither the field nor the class variable is 0."""

    rho: float
    factor = 1.0
    stacks = True

    def round(self, clients, server):
        last_P = self.rho * self.factor * server.state.get("last", torch.zeros_like(server.x_P))
        delta_P = clients.mean(mistakes.norm_of_all_trials, server.x_P, last_P)
        return server.at(server.x_P + delta_P, last=delta_P)


@pytest.mark.slow
def test_a_verdict_is_not_reused_for_other_values_or_in_another_job(monkeypatch):
    together, alone = "3 runs were vectorised", "one by one: when runs of Displaced are vectorised"
    for rho, factor, expected in ((0.0, 1.0, together), (2.0, 0.0, together), (2.0, 1.0, alone)):
        monkeypatch.setattr(Displaced, "factor", factor)
        assert expected in sweep(experiment(rule=Displaced(rho)))[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "law"), [(mistakes.norm_of_the_block, "blocks"), (mistakes.summed_loss, "averaging")]
)
def test_a_study_warns_of_a_broken_law(mistake, law):
    study = rs.Study("laws", {"mine": experiment(rule=sending(mistake))}, seeds=1)
    with pytest.warns(UserWarning, match=f"Sending in rule breaks the invariant of {law}"):
        study.run(None)


CALLS = 0


@pytest.mark.slow
def test_the_checks_of_a_job_leave_no_trace(capsys):
    rounds = []
    total = torch.zeros(1)

    class Noting(parts.Rule):
        stacks = True
        count = 0

        def round(self, clients, server):
            global CALLS
            CALLS += 1
            Noting.count += 1
            rounds.append(server.round)
            total.add_(1)
            print("a round")
            return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))

    sim = experiment(rule=Noting())
    before = CALLS, torch.get_rng_state(), random.getstate()
    _, said = sweep(sim)
    assert "3 runs were vectorised" in said
    assert (
        CALLS - before[0]
        == Noting.count
        == len(rounds)
        == total
        == capsys.readouterr().out.count("a round")
        == 12
    )
    assert torch.equal(before[1], torch.get_rng_state())
    assert before[2] == random.getstate()


@pytest.mark.slow
def test_code_that_writes_files_is_neither_tried_nor_believed(tmp_path):
    def logged(cohort, x_P, last_P):
        with open(tmp_path / "log", "a") as file:
            file.write("." * len(cohort))
        return cohort.update(x_P)

    _, said = sweep(experiment(rule=sending(logged, stacked=True)))
    assert len((tmp_path / "log").read_text()) == 3 * 4 * 8
    assert "one by one: Sending cannot be tried" in said


def test_an_optimiser_that_was_written_for_one_client_gets_one():
    with pytest.warns(UserWarning, match="OneNorm for one client depends on the other rows"):
        found = experiment(mistakes.OneNorm()).run(None)
    np.testing.assert_allclose(found.x_P, experiment(mistakes.Descent()).run(None).x_P, atol=1e-6)
