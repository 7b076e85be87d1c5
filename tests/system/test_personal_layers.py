"""Layers that stay with each client, against clients one by one by torch; and whatever a rule does to the others."""

import fnmatch

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.rules.every_rule import FEW
from tests.rules.flat import ByHand, sampled
from tests.support import invariants
from tests.support.experiments import digits, ran, same, stop_after

HEAD, BODY, BIAS = ("3.*",), ("1.*",), ("*.bias",)
SGD, c = rs.optimizers.SGD(lr=0.1), rs.compressors


def naive(sim, optimizer, mu=0.0):
    """FedPer (Arivazhagan 2019): y_i = (w, h_i) trained together, w <- mean of the w_i; FedRep trains h_i first.

    Returns:
        The shared parameters with zeros in the place of the others, and every client's whole model.
    """
    hand = ByHand(sim)
    own = torch.cat(
        [
            torch.full((p.numel(),), any(fnmatch.fnmatch(name, k) for k in sim.keep))
            for name, p in hand.model.named_parameters()
        ]
    )
    w, heads = hand.start.clone(), hand.start.repeat(len(hand.shares), 1)
    for round in range(sim.rounds):
        ids, trained = hand.cohort(round), []
        for i in ids:
            start = torch.where(own, heads[i], w)
            y = nn.Parameter(start.clone())
            steps = {head: optimizer([y]) for head in (True, False)}  # each part has one to itself
            for k, part in enumerate(hand.batches(i)):
                before = y.detach().clone()
                y.grad = hand.gradient(i, y.detach(), part) + mu * torch.where(own, 0, y.detach() - w)
                steps[k < sim.local.head_steps].step()
                if sim.local.head_steps:
                    y.data = torch.where(own == (k < sim.local.head_steps), y.data, before)
            heads[i] = y.detach()
            trained.append(y.detach())
        w = torch.where(own, w, hand.average(ids, trained))
    return torch.where(own, 0, w), torch.where(own, heads, w)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keep", "changes", "mu"),
    [
        (HEAD, {}, 0),
        (BODY, {}, 0),
        (BIAS, {"execution": rs.Execution(form="stacked")}, 0),
        (HEAD, {"execution": rs.Execution(form="loop")}, 0),
        (HEAD, {"execution": rs.Execution(form="fused")}, 0),
        (HEAD, {"rule": rs.rules.FedProx(mu=0.5)}, 0.5),
        (HEAD, {"local": rs.Local(optimizer=SGD, steps=3, head_steps=2)}, 0),
        (
            HEAD,
            {"local": rs.Local(optimizer=rs.optimizers.Adam(lr=0.01, eps=1e-4), steps=5, head_steps=2)},
            0,
        ),
    ],
    ids=["FedPer", "LG-FedAvg", "biases", "loop", "fused", "FedProx", "FedRep", "FedRep, Adam"],
)
def test_clients_by_torch(keep, changes, mu):
    sim = sampled(rs.rules.Averaging()).replaced(keep=keep, **changes)
    adam = isinstance(sim.local.optimizer, rs.optimizers.Adam)
    make = lambda p: torch.optim.Adam(p, lr=0.01, eps=1e-4) if adam else torch.optim.SGD(p, lr=0.1)
    w, models = naive(sim, make, mu)
    run, outcome = ran(sim)
    layers = run.prepared.layout
    near = {"rtol": 1e-2, "atol": 1e-3} if adam else {"rtol": 1e-4, "atol": 1e-5}  # roots of small squares
    torch.testing.assert_close(outcome.server.x_P, w[layers.shared_S], **near)
    own = run.worker_group.fetch("personal layers", np.arange(12))
    torch.testing.assert_close(own, models[:, layers.own_K], **near)


@pytest.mark.slow
def test_own_models_and_their_mean_are_what_is_evaluated():
    """Each client is measured with its own layers, the server's model with the mean of them."""
    sim = digits(keep=HEAD, evaluation=rs.Evaluation(test=0.2, models=["server", "own"]), cohort=None)
    run, outcome = ran(sim)
    layers, N = run.prepared.layout, run.prepared.shards.number
    own = run.worker_group.fetch("personal layers", np.arange(N))
    whole = layers.join_shared_and_personal(outcome.server.x_P, own.mean(0))
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, whole, rtol=1e-5, atol=1e-6)
    data, shards = sim.load()
    held, right = shards.held["clients' test"].start_N, []
    for i in range(N):
        torch.nn.utils.vector_to_parameters(
            layers.join_shared_and_personal(outcome.server.x_P, own[i]),
            (net := result.model(client="server")).parameters(),
        )
        part = slice(held[i], held[i + 1])
        out = net(torch.from_numpy(data.x_train[part])).argmax(1)
        right.append((out == torch.from_numpy(data.y_train[part])).sum().item())
    assert result.metrics["own_accuracy"].iloc[-1] == pytest.approx(sum(right) / (held[-1] - held[0]))


@pytest.mark.slow
def test_only_shared_parameters_are_sent():
    """66 outputs' numbers stay; the rest costs 32 bits each, or what a compressor makes of them alone."""
    plain, few = digits(rounds=1).run(None), digits(rounds=1, keep=HEAD).run(None)
    P, head = len(plain.x_P), 16 * 10 + 10
    assert few.totals["bits_up"] == plain.totals["bits_up"] * (P - head) / P
    assert few.totals["bits_down"] == plain.totals["bits_down"] * (P - head) / P
    half = digits(rounds=1, keep=HEAD, uplink=[c.TopK(fraction=0.5)]).run(None)
    alone = digits(rounds=1, model=rs.models.MLP(hidden=(16,)), uplink=[c.TopK(fraction=0.5)]).run(None)
    assert half.totals["bits_up"] < alone.totals["bits_up"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {
            "local": rs.Local(
                optimizer=rs.optimizers.Adam(lr=0.01), steps=4, batch_size=8, keep_state=True, head_steps=1
            )
        },
        {
            "uplink": [
                rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(norm=0.5), noise_multiplier=0.1, delta=0.01)
            ]
        },
        {"uplink": [c.Feedback(compressor=c.TopK(fraction=0.1))]},
        {"rule": rs.rules.Scaffold()},
        {"rule": rs.rules.Gossip(topology=rs.topologies.Ring()), "cohort": None},
        {"rule": rs.rules.FedAsync(), "devices": rs.Devices(speed=rs.devices.LogNormal())},
    ],
    ids=["plain", "Adam, kept, head first", "privacy", "feedback", "Scaffold", "Gossip", "FedAsync"],
)
def test_same_bits_for_any_number_of_hosts_and_interruptions(changes, tmp_path):
    rule = changes.get("rule", rs.rules.Averaging())
    fields = {"rule": rule, "local": invariants.local_for(rule), "keep": HEAD, "data": FEW}
    invariants.assert_same_everywhere(invariants.late(**(fields | changes)), tmp_path)


@pytest.mark.slow
def test_a_run_goes_on_with_its_clients_layers(tmp_path):
    sim = digits(keep=HEAD)
    sim.replaced(rounds=2).run(tmp_path / "run")
    whole, again = sim.run(None), rs.resume(tmp_path / "run", sim)
    assert same(whole, again)
    assert torch.equal(rs.Result.read(tmp_path / "run").x_P, whole.x_P)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        (
            {"keep": ["head.*"]},
            r"keep has 'head\.\*'.*It has 1\.weight, 1\.bias",
        ),
        ({"keep": ["*"]}, r"keep matches all parameters"),
        ({"local": rs.Local(optimizer=SGD, steps=3, head_steps=1)}, r"head_steps.*keep"),
    ],
)
def test_masks_that_mean_nothing_are_refused(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        digits(**changes).run(None)


ADAM = rs.optimizers.Adam(lr=0.01)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"local": rs.Local(optimizer=SGD, epochs=3, head_steps=1)}, r"head_steps.*steps instead of epochs"),
        (
            {"local": rs.Local(optimizer=rs.optimizers.Armijo(lr=1.0), steps=3, head_steps=1)},
            r"head_steps.*Armijo",
        ),
        (
            {"local": rs.Local(optimizer=SGD, steps=3, head_steps=1), "rule": rs.rules.FedNova()},
            r"FedNova.*head_steps",
        ),
        (
            {"local": rs.Local(optimizer=SGD, steps=3, head_steps=1), "rule": rs.rules.Scaffold()},
            r"Use option 'I'",
        ),
        ({"rule": rs.rules.Ditto(lam=0.1)}, r"keep.*Ditto"),
        (
            {"rule": rs.rules.GradAlign(beta=0.1), "local": rs.Local(optimizer=SGD, steps=1)},
            r"keep.*only send a gradient",
        ),
        ({"rule": rs.rules.SequentialGradAlign(beta=0.1)}, r"keep.*this rule's local steps"),
        ({"rule": rs.rules.MimeLite()}, r"server's momentum does not reach"),
    ],
)
def test_what_own_layers_do_not_go_with_is_refused(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        digits(**({"keep": HEAD} | changes)).run(None)


@pytest.mark.slow
def test_a_run_that_is_stopped_between_evaluations_has_the_layers_of_its_last_round(monkeypatch, tmp_path):
    sim = digits(keep=HEAD, evaluate_every=4, rounds=8, cohort=None)
    stop_after(monkeypatch, 3)
    stopped = sim.run(tmp_path / "run")
    monkeypatch.undo()
    assert stopped.status == "stopped"
    assert torch.equal(stopped.x_P, sim.replaced(rounds=3).run(None).x_P)
    assert torch.equal(rs.Result.read(tmp_path / "run").x_P, stopped.x_P)
