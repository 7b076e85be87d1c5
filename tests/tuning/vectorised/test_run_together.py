"""Trials that train as one stack end where their separate runs end."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.backends import block_size
from raysim.optimizers import SGD, Adam, AdamW, Armijo, Cosine, InverseSqrt, MaSS, PolyakStep
from raysim.rules import (
    EASGD,
    Averaging,
    ChocoSGD,
    DiLoCo,
    FedDyn,
    FedGA,
    FedProx,
    Gossip,
    GradAlign,
    Leader,
    MajorityVote,
    MimeLite,
    Scaffold,
    SlowMo,
)
from tests.tuning.stacks import (
    RATES,
    agree,
    as_stack,
    every,
    experiment,
    held,
    rates,
    rules,
    together,
)

OPTIMIZERS = {
    "one step": every(rates(), steps=1),
    "full batches": every(rates(), steps=3, batch_size=None),
    "weight decay": every([SGD(lr=0.1, weight_decay=w) for w in (0.0, 0.01, 0.3)]),
    "momentum": every([SGD(lr=0.1, momentum=m) for m in (0.0, 0.5, 0.9)]),
    "kept momentum": every([SGD(lr=lr, momentum=m) for lr, m in ((0.1, 0.5), (0.05, 0.9))], keep_state=True),
    "nesterov": every([SGD(lr=0.05, momentum=m, nesterov=True) for m in (0.3, 0.9)], keep_state=True),
    "adam": every([Adam(lr=lr, beta1=b, eps=0.01) for lr, b in ((0.01, 0.9), (0.03, 0.5))]),
    "kept adam": every(
        [AdamW(lr=0.01, beta2=b, weight_decay=w) for b, w in ((0.9, 0.1), (0.99, 0.0))], keep_state=True
    ),
    "mass": every([MaSS(lr=lr, alpha=a, kappa=2.0) for lr, a in ((0.1, 0.2), (0.05, 0.1))]),
    "searches": every([Armijo(lr=lr, sigma=s) for lr, s in ((1.0, 0.1), (0.5, 0.3))]),
    "backtracking": every([Armijo(lr=1.0, backtrack=b) for b in (0.5, 0.8)]),
    "polyak": every([PolyakStep(lr=1.0, minimum=m, growth=g) for m, g in ((0.0, 1.5), (0.1, 2.0))]),
    "schedules": every([SGD(lr=0.1), SGD(lr=Cosine(lr=0.3, rounds=10)), SGD(lr=InverseSqrt(lr=0.2))]),
    "vmap": every(rates(momentum=0.5), execution=rs.Execution(form="stacked")),
}

ONE = {"steps": 1, "cohort": None}
RING = rs.topologies.Ring()
RULES = {  # that any rule can be stacked over step sizes is a test of its own
    "fedavgm": rules(*(Averaging(server=SGD(lr=lr, momentum=m)) for lr, m in ((1.0, 0.0), (0.5, 0.9)))),
    "fedadam": rules(*(Averaging(server=Adam(lr=lr, eps=0.01)) for lr in (0.01, 0.1))),
    "fedprox": rules(FedProx(mu=0.0), FedProx(mu=0.1), FedProx(mu=1.0)),
    "fedprox and steps": [experiment(SGD(lr=lr), FedProx(mu=m)) for lr, m in ((0.1, 0.3), (0.3, 0.1))],
    "fedprox and momentum": [experiment(SGD(lr=0.1, momentum=0.5), FedProx(mu=m)) for m in (0.3, 0.1)],
    "fedprox and adam": [experiment(Adam(lr=0.02, eps=0.01), FedProx(mu=m)) for m in (0.3, 0.1)],
    "scaffold I": rules(*(Scaffold(option="I", server_lr=s) for s in (1.0, 0.5))),
    "feddyn": rules(FedDyn(alpha=0.05), FedDyn(alpha=0.5)),
    "feddyn, all alike": [
        experiment(SGD(lr=lr), FedDyn(a, "uniform")) for lr, a in ((0.1, 0.05), (0.2, 0.3))
    ],
    "slowmo": rules(SlowMo(beta=0.2), SlowMo(beta=0.6)),
    "diloco": rules(DiLoCo(lr=0.7), DiLoCo(lr=0.3)),
    "mime's momentum": rules(MimeLite(momentum=0.0), MimeLite(momentum=0.5)),
    "fedga": rules(FedGA(beta=0.0), FedGA(beta=0.1)),
    "gradalign": rules(GradAlign(beta=0.0), GradAlign(beta=0.3), **ONE),
    "votes": rules(*(MajorityVote(rs.compressors.Sign(scale="none"), lr=lr) for lr in (0.01, 0.03)), **ONE),
    "elastic": rules(EASGD(beta=0.5, alpha=0.1), EASGD(beta=0.9, alpha=0.4)),
    "gossip": every(rates(momentum=0.5), rule=Gossip(topology=RING, period=3), cohort=None, keep_state=True),
    "choco": every(
        rates(), rule=ChocoSGD(RING, compressor=rs.compressors.RandomK(fraction=0.5, scaled=False)), **ONE
    ),
    "consensus": rules(
        *(ChocoSGD(RING, compressor=rs.compressors.TopK(fraction=0.5), consensus=c) for c in (0.3, 0.6)),
        **ONE,
    ),
    "leaders in the objective": rules(
        *(Leader(pull=p, groups=2, pull_at="objective") for p in (0.1, 0.5)), cohort=None
    ),
}
MEMORY = rs.compressors.Feedback(rs.compressors.RandomK(fraction=0.3, scaled=False))
BY_LAYER = rs.compressors.ByLayer("*weight", rs.compressors.RandomK(fraction=0.5, scaled=False))
CHANNELS = {
    "memory": every(rates(), uplink=(MEMORY,)),
    "noise": every(rates(), uplink=(rs.compressors.QSGD(levels=64),)),
    "clipped, flipped": every(rates(), uplink=(rs.attacks.SignFlip(hostile=0.3), rs.privacy.Clip(norm=0.5))),
    "down": every(rates(), downlink=rs.compressors.RandomK(fraction=0.5)),
    "by layer": every(rates(), uplink=(BY_LAYER,), downlink=BY_LAYER),
}
STACKS = OPTIMIZERS | RULES | CHANNELS


@pytest.mark.slow
@pytest.mark.parametrize("name", STACKS)
def test_a_stack_over_numbers_ends_where_its_separate_runs_end(name):
    together([sim.replaced(rounds=4) for sim in STACKS[name]])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pull_at", "form"),
    [("communication", "auto"), ("step", "stacked"), ("both", "inplace"), ("both", "fused")],
)
def test_leaders_pull_with_different_strengths(pull_at, form):
    strengths = [(0.1, 0.3), (0.5, 0.05), (1e-9, 1e-9)]
    leaders = [Leader(*pair, groups=2, global_every=2, pull_at=pull_at) for pair in strengths]
    together(rules(*leaders, cohort=None, rounds=5, execution=rs.Execution(form=form)))


@pytest.mark.slow
def test_any_block_gives_the_same(monkeypatch):
    stack = every(
        [SGD(lr=lr, momentum=0.5) for lr in (0.05, 0.1, 0.2, 0.3, 0.4)], rule=FedProx(mu=0.1), rounds=3
    )
    separate = [simulation.run(None) for simulation in stack]
    for rows in (1, 5, 12):
        monkeypatch.setattr(block_size, "CPU_BLOCK", rows)
        for result, alone in zip(as_stack(stack), separate, strict=True):
            agree(result, alone)


@pytest.mark.slow
def test_a_network_that_is_no_chain():
    class Squared(torch.nn.Module):
        def forward(self, x):
            return x.square()

    model = rs.models.Custom(
        lambda: torch.nn.Sequential(torch.nn.Linear(5, 8), Squared(), torch.nn.Linear(8, 3))
    )
    together(every(rates(values=(0.02, 0.1)), model=model))


@pytest.mark.slow
def test_targets_have_no_accuracy():
    rng = np.random.Generator(np.random.PCG64(1))
    x = rng.standard_normal((60, 5)).astype(np.float32)
    data = rs.data.Arrays(x_train=x, y_train=x[:, :2] ** 2, x_test=x[:20], y_test=x[:20, :2] ** 2)
    results = together(every(rates(), data=data, partition=rs.partitions.IID(clients=5)))
    assert "accuracy" not in results[0].metrics


@pytest.mark.slow
def test_who_diverges_leaves_the_others_untouched():
    wild = [SGD(lr=lr, momentum=0.5) for lr in (0.05, 1e30, 0.1, 1e12)]
    stacked = held(every(wild, rule=Scaffold(option="I"), keep_state=True))
    assert [r.status for r in stacked] == ["finished", "diverged", "finished", "diverged"]
    calm = as_stack(every(wild[::2], rule=Scaffold(option="I"), keep_state=True))
    for result, alone in zip(stacked[::2], calm, strict=True):
        torch.testing.assert_close(result.x_P, alone.x_P, rtol=1e-5, atol=1e-6)


def test_a_trial_keeps_no_memory_of_others():
    for result in as_stack(STACKS["gossip"]):
        assert result.x_P.untyped_storage().nbytes() == result.x_P.nbytes


def test_all_may_diverge():
    results = as_stack(every(rates(values=(1e30, 1e35))))
    assert [r.status for r in results] == ["diverged", "diverged"]
    assert np.isnan(results[0].metrics["loss"].iloc[-1])


@pytest.mark.slow
def test_memory_splits_a_population():
    simulations = every(rates(values=(0.05, 0.1, 0.2, 0.3, 0.4)), rule=Scaffold(), rounds=5)
    P = 5 * 8 + 8 + 8 * 3 + 3
    results = as_stack(simulations, memory=2 * 4 * P * (7 + 8))
    for result, whole in zip(results, as_stack(simulations), strict=True):
        agree(result, whole)


def test_seconds_are_shared_out():
    results = as_stack(every(rates()))
    assert len({r.seconds for r in results}) == 1
    assert 0 < results[0].seconds == results[0].metrics["seconds"].iloc[-1]


@pytest.mark.slow
def test_trials_leave_the_stack_when_they_are_over():
    rules = [rs.Stop(patience=2), rs.Stop(target={"loss": 0.9})]
    results = held(every(rates(), rounds=30, evaluate_every=2, stop=rules))
    assert len({result.totals["round"] for result in results}) > 1
    assert all(result.reason for result in results)


@pytest.mark.slow
def test_a_budget_ends_them_between_two_evaluations_too():
    results = held(every(rates(), evaluate_every=4, stop=[rs.Stop(client_updates=21)]))
    assert [result.metrics["round"].tolist() for result in results] == [[0, 4, 5]] * len(RATES)
