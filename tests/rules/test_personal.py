"""Rules with personal models against naive versions with torch.nn and autograd."""

import itertools

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core.server_state import Server
from raysim.probes.replay import rule_and_server_as_shared
from tests.rules.flat import ByHand, sampled
from tests.support.experiments import ran

pytestmark = pytest.mark.slow

r, SGD = rs.rules, rs.optimizers.SGD
SMOOTH = rs.models.MLP(hidden=(16,), activation="tanh")
FULL = rs.Local(optimizer=SGD(lr=0.1), steps=3)
RAGGED = rs.Local(optimizer=SGD(lr=0.1), epochs=1, batch_size=48, shuffle=False)
ADAM = rs.Local(optimizer=rs.optimizers.Adam(lr=0.01, eps=1e-3), epochs=1, batch_size=48, shuffle=False)


# ---- naive -----------------------------------------------------------------------------------------------------------


class Model:
    """A flat model that a torch optimiser moves."""

    def __init__(self, x, make):
        self.x = nn.Parameter(x.clone())
        self.optimizer = make([self.x])

    def now(self):
        return self.x.detach().clone()

    def move(self, gradient):
        self.x.grad = gradient
        self.optimizer.step()


def rounds(sim, make, client):
    """FedAvg whose clients also do something for themselves: the shared model, and what each client keeps.

    ``client(hand, i, w, kept)`` returns the trained w_i, and may change ``kept``, which is empty at first.
    """
    hand = ByHand(sim)
    w, kept = hand.start, [{} for _ in hand.shares]
    for round in range(sim.rounds):
        ids = hand.cohort(round)
        changes = [client(hand, i, w, kept[i], make) - w for i in ids]
        w = w + getattr(sim.rule, "beta", 1.0) * hand.average(ids, changes)
    assert not all(kept), "somebody should never have taken part"
    return w, kept


def ditto(sim, make):
    """Li et al. 2021, algorithm 1: v_k is pulled to the w that was received."""
    lam = sim.rule.lam

    def client(hand, i, w, kept, make):
        shared, own = Model(w, make), Model(kept.get("v", w), make)
        for part in hand.batches(i):
            own.move(hand.gradient(i, own.now(), part) + lam * (own.now() - w))
            shared.move(hand.gradient(i, shared.now(), part))
        kept["v"] = own.now()
        return shared.now()

    w, kept = rounds(sim, make, client)
    return w, [k.get("v", w) for k in kept]


def pfedme(sim, make):
    """Dinh et al. 2020, algorithm 1, with R batches of K steps."""
    rule = sim.rule

    def client(hand, i, x, kept, make):
        w, theta = x, Model(x, make)
        for part in hand.batches(i):
            for _ in range(rule.inner_steps):
                theta.move(hand.gradient(i, theta.now(), part) + rule.lam * (theta.now() - w))
            w = w - rule.lr * rule.lam * (w - theta.now())
        kept["theta"] = theta.now()
        return w

    x, kept = rounds(sim, make, client)
    return x, [k.get("theta", x) for k in kept]


def apfl(sim, make):
    """Deng et al. 2020, algorithm 1; the gradients by v and by α are autograd's."""
    rule = sim.rule

    def client(hand, i, w, kept, make):
        shared, own, alpha = Model(w, make), Model(kept.get("v", w), make), kept.get("alpha", rule.alpha)
        for step, part in enumerate(hand.batches(i)):
            v, a = own.now().requires_grad_(), torch.tensor(alpha, requires_grad=True)
            mixed = a * v + (1 - a) * shared.now()
            by_v, by_alpha = torch.autograd.grad(mixed, (v, a), hand.gradient(i, mixed.detach(), part))
            shared.move(hand.gradient(i, shared.now(), part))
            own.move(by_v)
            if rule.adaptive and step == 0:
                lr = sim.local.optimizer.lr
                alpha = min(1.0, max(0.0, alpha - lr * by_alpha.item()))
        kept |= {"v": own.now(), "alpha": alpha}
        return shared.now()

    w, kept = rounds(sim, make, client)
    mixed = [k["alpha"] * k["v"] + (1 - k["alpha"]) * w if k else w for k in kept]
    if rule.adaptive:
        assert len({k["alpha"] for k in kept if k}) > 3
    return w, mixed


def alone(sim, make):
    """Everybody trains from the initial model; the server's is the mean of all."""
    hand = ByHand(sim)
    x = [hand.start] * len(hand.shares)
    for round in range(sim.rounds):
        for i in hand.cohort(round):
            own = Model(x[i], make)
            for part in hand.batches(i):
                own.move(hand.gradient(i, own.now(), part))
            x[i] = own.now()
    return torch.stack(x).mean(0), x


# ---- raysim's --------------------------------------------------------------------------------------------------------


def models_of(sim):
    """A run's last server model, and the model that each client uses, whether it ever took part or not."""
    coordinator, outcome = ran(sim)
    number, server = coordinator.prepared.shards.number, outcome.server
    clients = coordinator.clients(
        server, coordinator.prepared.plan_round_for_clients(np.arange(number), server.round)
    )
    rows = coordinator.worker_group.worker.rows
    before = {name: rows.peek(np.arange(number))[name] for name in rows.tensors}
    models_CP = clients.rows(personal, *rule_and_server_as_shared(sim.rule, server), measure=True)
    after = rows.peek(np.arange(number))
    assert before.keys() == after.keys()
    assert all(np.array_equal(b, a) for n in before for b, a in zip(before[n], after[n], strict=True))
    assert clients.bits_up == clients.bits_down == 0
    return server.x_P, models_CP[np.argsort(clients.ids)]


def personal(cohort, rule, round, names, x_P, *state):
    found = rule.personal_models(cohort, Server(x_P, round, dict(zip(names, state, strict=True))))
    return found.expand(len(cohort), -1)


CASES = [
    (r.Ditto(lam=0.5), ditto),
    (r.Ditto(lam=0.0, weighting="uniform"), ditto),
    (r.PFedMe(lam=5.0, inner_steps=4, lr=0.1), pfedme),
    (r.PFedMe(lam=2.0, inner_steps=1, lr=0.3, beta=0.6, weighting="examples"), pfedme),
    (r.APFL(alpha=0.3), apfl),
    (r.APFL(alpha=0.6, adaptive=True, weighting="examples"), apfl),
    (r.LocalOnly(), alone),
]


def assert_equal(sim, naive, make, near=1e-5):
    x, models = naive(sim, make)
    ours, own = models_of(sim)
    torch.testing.assert_close(ours, x, rtol=1e-4, atol=near)
    torch.testing.assert_close(own, torch.stack(models), rtol=1e-4, atol=near)
    assert (torch.stack(models) - x).norm(dim=1).max() > 0.1


@pytest.mark.parametrize(
    ("rule", "naive", "form"),
    [(*case, form) for case, form in zip(CASES, itertools.cycle(["loop", "inplace"]))],
    ids=[repr(rule) for rule, _ in CASES],
)
def test_equals_naive_with_partial_participation(rule, naive, form):
    """The server's model and everybody's own, after 12 rounds of two of twelve unequal clients."""
    execution = rs.Execution(form=form, block=1 if form == "loop" else 2)
    local = FULL if form == "loop" else RAGGED
    sim = sampled(rule, local=local, cohort=2, rounds=12, model=SMOOTH, execution=execution)
    assert_equal(sim, naive, lambda p: torch.optim.SGD(p, lr=0.1))


@pytest.mark.parametrize(("rule", "naive"), CASES[::2], ids=[repr(rule) for rule, _ in CASES[::2]])
def test_equals_naive_with_adam(rule, naive):
    """Each model on a client has its own Adam state. The reference loop resets it every round."""
    sim = sampled(rule, local=ADAM, cohort=2, rounds=12, model=SMOOTH).replaced({"local.keep_state": False})
    assert_equal(sim, naive, lambda p: torch.optim.Adam(p, lr=0.01, eps=1e-3), near=1e-4)


NOISE = rs.privacy.GaussianMechanism(noise_multiplier=1.0, clip=rs.privacy.Clip(norm=0.5), delta=1e-5)


@pytest.mark.parametrize(
    ("rule", "transform"),
    [
        (r.Ditto(lam=0.5), NOISE),
        (r.PFedMe(lr=0.1), rs.attacks.SignFlip(hostile=0.5)),
        (r.APFL(adaptive=True), rs.compressors.TopK(fraction=0.1)),
    ],
    ids=repr,
)
def test_the_uplink_does_not_change_personal_models(rule, transform):
    """After one round the shared model is another, and everybody's own is the same to the last bit."""
    runs = [ran(sampled(rule, cohort=None, rounds=1, uplink=uplink)) for uplink in ((), (transform,))]
    own = [coordinator.worker_group.fetch("personal", np.arange(12)) for coordinator, _ in runs]
    assert torch.equal(*own)
    assert (runs[0][1].server.x_P - runs[1][1].server.x_P).norm() > 0.01
