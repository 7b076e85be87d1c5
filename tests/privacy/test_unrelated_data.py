"""With a negligible clipping norm and one seed, two unrelated data sets release the same, or the run has no ε.

The noise keeps an ordinary size, so models move, and signs and ranks of what is sent do not depend on rounding.
"""

import warnings

import numpy as np
import pytest
import torch

import raysim as rs
from raysim import parts
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._coordinator.privacy.epsilon_validity import PrivacyGuarantee
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._experiment import config
from tests.privacy.unrelated_data import (
    ALL,
    CLIENTS,
    FIRST,
    LEVELS,
    OPTIONS,
    REFUSED_RULES,
    R,
    experiment,
    normalised,
)

pytestmark = pytest.mark.slow


def released(sim, level):
    """Return all tensors that a run releases, in their order, and its last ε."""
    coordinator, seen = start_standalone_coordinator(sim), []
    exchange = coordinator.worker_group.exchange

    def overheard(request):
        answers = exchange(request)
        if not request.measure:
            seen.append(torch.tensor(request.plan.ids_C))
            seen.extend(value.clone() for value in request.values if torch.is_tensor(value))
            if level != "server":  # which is trusted with the sums
                seen.extend(part.clone() for answer in answers for part in answer.parts)
        return answers

    coordinator.worker_group.exchange = overheard
    coordinator.begin()
    outcome = coordinator.run()
    server = outcome.server
    seen += [server_model_with_personal_mean(server), *server.state.rule.values(), torch.tensor(server.round)]
    return seen, outcome.rows[-1].get(LEVELS[level], np.nan)


def verdict(level, **fields):
    """Return "refused", "withdrawn", "private" or "leaks"."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            one, epsilon = released(experiment(level, 0, **fields), level)
        except rs.ConfigError:
            return "refused"
        if np.isnan(epsilon):
            return "withdrawn"
        other, _ = released(experiment(level, 1, **fields), level)
    if [a.shape for a in one] != [b.shape for b in other]:
        return "leaks"
    same = all(torch.allclose(a, b, rtol=1e-4, atol=1e-5) for a, b in zip(one, other, strict=True))
    return "private" if same else "leaks"


def every(*kinds):
    """The first example of each part."""
    return [
        pytest.param(config.examples(part)[0], id=name)
        for kind in kinds
        for name, part in config.classes(kind).items()
    ]


def check(withdrawn, refused, levels=ALL, **fields):
    """Require that the run is refused and ε is withdrawn at exactly these levels, and that it is true at all others."""
    expected = (
        dict.fromkeys(ALL, "private")
        | dict.fromkeys(withdrawn, "withdrawn")
        | dict.fromkeys(refused, "refused")
    )
    assert {level: verdict(level, **fields) for level in levels} == {
        level: expected[level] for level in levels
    }


def listed(refusals, request):
    """Return the levels at which a test's part is refused."""
    return next(
        (levels for levels, names in refusals.items() if request.node.callspec.id in names.split()), ()
    )


REFUSED_WITH_STATISTICS_AND_SAMPLES = {
    ALL: "ADPSGD APFL AgnosticFL AsyncDiLoCo AsyncDownpour AsyncEASGD AsyncSGD CFL ChocoSGD "
    "DESLOC DeMo EAMSGD EASGD ExactDiffusion FedAMP FedAsync FedBuff FedGen FedMD FedNova "
    "FedProto Gossip GossipAGA GradAlign GradientTracking IFCA Leader LocalOnly "
    "MajorityVote NoLoCo PFedMe PerFedAvg QFedAvg SharedStep SparseLoCo "
    "StochasticGradientPush StreamingDiLoCo",
    ("examples",): "Averaging Ditto FedGA FedRep HeteroFL MOON MimeLite Scaffold SlowMo",
    ("server", "examples"): "FedDF Hierarchical Robust",
}


@pytest.mark.parametrize(
    "rule",
    [
        *every(parts.Rule),
        *(pytest.param(R.Scaffold(option), id=f"Scaffold-{option}") for option in ("I", "fresh")),
    ],
)
def test_rules(rule, request):
    check(LEVELS if isinstance(rule, R.GossipAGA) else (), listed(REFUSED_RULES, request), rule=rule)


def but(cases, names):
    return [case for case in cases if case.id not in names.split()]


LIKE_OTHERS = "DiLoCo Downpour FedProx FedLC FedRoD FjORD Scaffnew SequentialGradAlign FedDyn FedExP"
"""Their families have another member in the next test. Rules that are refused cost no training, and all stay."""


@pytest.mark.parametrize("rule", but(every(parts.Rule), LIKE_OTHERS))
def test_rules_with_running_statistics_and_samples(rule, request):
    refused = listed(REFUSED_WITH_STATISTICS_AND_SAMPLES, request)
    check((), refused, rule=rule, model=normalised, cohort=5, selection=rs.selection.Poisson())


@pytest.mark.parametrize("part", every(parts.Attack, parts.Compressor))
def test_transforms(part, request):
    """Under DP-SGD a transform gets rows that are private already, so only those that watch others are tried."""
    compresses = isinstance(part, parts.Compressor)
    needs_images = listed({ALL: "Backdoor"}, request)
    withdrawn = CLIENTS if part.watches else ()
    check(
        withdrawn,
        needs_images or (["client"] if compresses else ()),
        ALL if part.watches else CLIENTS,
        before=[part],
    )
    check(withdrawn, needs_images or ["server"], CLIENTS, after=[part])
    if compresses:
        check((), listed({ALL: "Feedback MomentumCorrection"}, request), ["server"], downlink=part)


OPTIMIZERS = ("SGD", "Adam", "ScheduleFreeAdamW", "Armijo", "PolyakStep")
"""One of each family, and both that read losses."""


@pytest.mark.parametrize("optimizer", [case for case in every(parts.Optimizer) if case.id in OPTIMIZERS])
def test_optimizers_against_the_clock(optimizer, request):
    refused = listed({("examples",): "Armijo PolyakStep"}, request)
    check((), refused, local=rs.Local(optimizer, steps=2), **FIRST)


@pytest.mark.parametrize("probe", every(parts.Probe))
def test_probes(probe):
    check((), (), probes=[probe])


@pytest.mark.parametrize("selection", every(parts.Selection))
def test_selections(selection):
    reads_losses = isinstance(selection, (rs.selection.PowerOfChoice, rs.selection.Oort))
    withdrawn, refused = (CLIENTS, ["examples"]) if reads_losses else ((), ())
    check(withdrawn, refused, selection=selection, cohort=3, rule=R.Averaging(weighting="examples"), rounds=6)


REFUSED_OPTIONS = {
    "kept statistics": ["examples"],
    "reestimated": ["examples"],
    "balanced classes": ["examples"],
    "own selection": ["examples"],
    "adaptive inside": ["client"],
    "lengths decide who is late": ["client"],
    "lengths decide the end": ["client"],
    "adaptive after": ["server"],
    "own report after": ["server"],
    "own transform reads losses": ["server"],
    "adaptive period": CLIENTS,
}


@pytest.mark.parametrize("option", OPTIONS)
def test_options(option):
    withdrawn, fields = OPTIONS[option]
    check(withdrawn, REFUSED_OPTIONS.get(option, ()), **fields)


@pytest.mark.parametrize("option", ["adaptive before", "lengths decide who is late", "own selection"])
def test_without_the_withdrawal_a_leak_is_seen(option, monkeypatch):
    monkeypatch.setattr(PrivacyGuarantee, "withdrawn", lambda *_: {})
    assert verdict("server", **OPTIONS[option][1]) == "leaks"
