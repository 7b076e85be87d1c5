"""Laws for every rule: results do not depend on hosts, client ids or interruptions."""

import dataclasses

import pytest
import torch

import raysim as rs
from raysim._core.interfaces import Optimizer
from raysim._experiment import config
from tests.rules.every_rule import EXAMPLES, FAMILIES, FEW, KINDS, RULES
from tests.rules.votes import PLAIN
from tests.support import invariants
from tests.support.experiments import arrays, same
from tests.support.invariants import local_for
from tests.support.personal_models import Stepwise
from tests.system.reference.features import FEATURES

pytestmark = pytest.mark.slow

ADAM, r, c = rs.optimizers.Adam(lr=0.01), rs.rules, rs.compressors
SERVERS = [
    r.FedProx(mu=0.1, server=ADAM),
    r.GradAlign(beta=0.1, server=ADAM),
    r.FedGA(beta=0.1, server=ADAM),
    r.SequentialGradAlign(beta=0.1, server=ADAM),
    r.Robust(rs.aggregators.Bucketing(rs.aggregators.CenteredClipping(radius=0.01)), server=ADAM),
    r.MajorityVote(vote=PLAIN, lr=0.003),
    r.MajorityVote(vote=c.StochasticSign(bound=0.2), lr=0.003, ties="random"),
    r.MajorityVote(vote=c.StochasticSign(bound="max", scaled=True), lr=0.1, feedback=True),
]
"""More rules whose servers remember or draw something."""

COMBINED = [
    r.Scaffold(),
    r.Scaffnew(),
    r.GradAlign(beta=0.3, weighting="uniform"),
    r.FedGA(beta="neutral", weighting="uniform"),
    r.SequentialGradAlign(beta=0.3, weighting="uniform"),
    r.MimeLite(),
    r.FedDyn(alpha=0.1),
    r.SharedStep(step="min"),
]
"""Rules whose next model is the mean of the models that probes see."""

PLACED = {
    "Gossip",
    "GossipAGA",
    "ChocoSGD",
    "GradientTracking",
    "ExactDiffusion",
    "Hierarchical",
    "Leader",
    "NoLoCo",
    "StochasticGradientPush",
}
"""Rules for which a client's number is its place in a graph or a group."""

LAST = [pytest.param(many[-1], id=name) for name, many in EXAMPLES.items()]
"""One example of each rule."""

OTHERS = [
    pytest.param(rule, id=f"{name}-{i}")
    for name, many in EXAMPLES.items()
    for i, rule in enumerate(many[:-1] or many)
]
"""Every rule again, with its other examples if it has any. ``rs.check`` resumes the last ones, in other blocks too."""


def without(cases, *rules):
    return [case for case in cases if type(case.values[0]) not in rules]


SGD = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05), epochs=1, batch_size=8)
REMEMBERING = [o for cls in config.classes(Optimizer).values() for o in config.examples(cls)]
FREE = rs.optimizers.ScheduleFreeAdamW
COMPRESSORS = [
    rs.compressors.Feedback(compressor=rs.compressors.TopK(fraction=0.1)),
    rs.compressors.Feedback(compressor=rs.compressors.PowerSGD(rank=1)),
    rs.compressors.MomentumCorrection(compressor=rs.compressors.TopK(fraction=0.1), momentum=0.9),
    rs.compressors.PowerSGD(rank=2),
]
MEMORIES = [
    *[
        pytest.param({"local": rs.Local(optimizer=o, steps=2, batch_size=8, keep_state=True)}, id=repr(o))
        for o in REMEMBERING
        if not isinstance(o, FREE)
    ],
    pytest.param(
        {"local": rs.Local(FREE(lr=0.01), steps=2, batch_size=8, keep_state=True), "cohort": None},
        id="schedule-free",
    ),
    *[pytest.param({"local": SGD, "uplink": [c]}, id=repr(c)) for c in COMPRESSORS],
    *[
        pytest.param({"rule": r, "local": SGD, "uplink": COMPRESSORS[:1]}, id=type(r).__name__)
        for r in (rs.rules.Scaffold(), rs.rules.FedDyn(alpha=0.1))
    ],
]


@pytest.mark.parametrize("rule", OTHERS)
def test_same_bits_for_any_number_of_hosts_and_interruptions(rule, tmp_path):
    invariants.assert_same_everywhere(invariants.late(rule, local_for(rule), data=FEW), tmp_path)


@pytest.mark.parametrize("more", MEMORIES)
def test_same_bits_with_state_of_optimisers_and_compressors(more, tmp_path):
    """What optimisers and compressors remember of every client."""
    invariants.assert_same_everywhere(
        invariants.late(**({"rule": rs.rules.Averaging(), "data": FEW} | more)), tmp_path
    )


@pytest.mark.parametrize("rule", [*(EXAMPLES[name][0] for name in KINDS), *SERVERS], ids=repr)
def test_a_resumed_run_ends_in_the_same_bits(rule, tmp_path):
    sim = invariants.ragged(rule, local_for(rule), data=FEW)
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(sim.run(None), rs.resume(tmp_path / "run", sim))


@pytest.mark.parametrize("rule", COMBINED, ids=repr)
def test_probes_see_the_models_that_the_round_combines_and_change_nothing(rule):
    equal_steps = getattr(rule, "beta", 0) == "neutral"  # or its displacements would not cancel in the mean
    sim = invariants.ragged(rule, local_for(rule, full=equal_steps), data=FEW, rounds=3)
    run, by_size = Stepwise(sim), isinstance(rule, r.MimeLite)
    for _ in range(3):
        clients = run.clients()
        informed = rule.informed(clients, run.server)
        seen_P = clients.mean(rule.models, informed, uniform=not by_size, measure=True)
        assert clients.bits_up == clients.bits_down == 0
        run.step()
        torch.testing.assert_close(seen_P, run.server.x_P, rtol=1e-5, atol=1e-6)
    assert torch.equal(run.server.x_P, sim.run(None).x_P)


@pytest.mark.parametrize("rule", without(LAST, r.FedGen, r.FedLC, r.FedProto, r.FedRep, r.FedRoD))
def test_zero_gradients_do_not_change_the_model(rule):
    """FedGen also trains on generated features. The other four need classes or a hidden layer."""
    sim = invariants.at_rest(rule, local_for(rule, full=True))
    initial = torch.cat([p.detach().reshape(-1) for p in sim.initial_model().parameters()])
    torch.testing.assert_close(sim.run(None).x_P, initial, rtol=1e-6, atol=1e-7)


AT_REST = ("Averaging", "FedProx", "FedNova", "Scaffold", "SlowMo", "Downpour")
AT_ZERO = {
    *FAMILIES,
    *AT_REST,
    "Scaffnew",
    "FedDyn",
    "FedExP",
    "QFedAvg",
    "MimeLite",
    "GradAlign",
    "SequentialGradAlign",
    "ExactDiffusion",
    "EASGD",
    "PFedMe",
    "PerFedAvg",
    "DeMo",
    "AsyncSGD",
} - {"SharedStep"}
"""One rule of each family, and those whose formulas have the step size or the length of an update."""


@pytest.mark.parametrize("rule", [pytest.param(EXAMPLES[name][0], id=name) for name in sorted(AT_ZERO)])
def test_step_sizes_of_zero(rule):
    """Rounds 3 and 4 have step size 0: training changes nothing, and nothing becomes 0/0.

    SharedStep remembers the steps of its search, and does not ask for lr again.
    """
    cosine = rs.schedules.Cosine(lr=0.05, rounds=3)
    local = local_for(rule)
    optimizer = dataclasses.replace(local.optimizer, lr=cosine)
    sim = invariants.late(rule, dataclasses.replace(local, optimizer=optimizer), data=FEW, rounds=5)
    result = sim.run(None)
    assert result.status == "finished"
    assert result.x_P.isfinite().all()
    if type(rule).__name__ in AT_REST and getattr(rule, "server", None) is None:
        assert torch.equal(result.x_P, sim.replaced(rounds=3).run(None).x_P)


@pytest.mark.parametrize("rule", LAST)
def test_the_laws_that_users_check_hold(rule):
    """FedGen's clients draw noise by their ids, and of equally fast clients the lowest number is done first."""
    report = rs.check(invariants.ragged(rule, local_for(rule, full=True), data=FEW))
    held = {finding.law for finding in report.findings if finding.status == "holds"}
    assert held >= {"repeating", "resuming", "blocks"}
    assert "renumbering" in held or type(rule).__name__ in {*PLACED, "FedGen"} or not rule.waits, report


@pytest.mark.parametrize(
    "rule", without(RULES, *(type(make("uniform")) for make in FEATURES["rule"].values()))
)
def test_forms_agree(rule):
    """The other rules meet the plain simulator in every form."""
    # Blank pixels have equal gradients, and rounding decides which of them are among the largest.
    data = arrays(300) if hasattr(rule, "compressor") and rule.compresses else FEW
    sims = [
        invariants.ragged(
            rule, local_for(rule), data=data, rounds=3, execution=rs.Execution(form=form, block=3)
        )
        for form in ("loop", "stacked", "inplace")
    ]
    expected, *others = [sim.run(None).x_P for sim in sims]
    for other in others:
        torch.testing.assert_close(other, expected, rtol=1e-3, atol=1e-4)


@pytest.mark.parametrize("rule", [*RULES, *SERVERS], ids=repr)
def test_yaml_keeps_the_rule(rule):
    sim = invariants.ragged(rule, local_for(rule))
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
