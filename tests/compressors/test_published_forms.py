"""Data-parallel training as its papers have it, beside plain loops over the workers."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim.parts import streams
from tests.support.experiments import same

C, SGD = rs.compressors, rs.optimizers.SGD
N, RANK = 4, 2
X = torch.randn(50, 12, generator=torch.Generator().manual_seed(0))
Y = X[:, :5].argmax(1)
OWN = list(zip(X[:40].chunk(N), Y[:40].chunk(N), strict=True))
POWER = C.Feedback(C.PowerSGD(RANK, 1.0, shared=True))
UNSET = C.Feedback(C.PowerSGD(RANK, 1.0))
RING = rs.Devices(collectives=True, step_seconds=1e-9, up=32.0, latency=100.0)


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(12, 9), nn.Tanh(), nn.Linear(9, 5))


def experiment(**changes):
    fields = {
        "data": (X[:40], Y[:40], X[40:], Y[40:]),
        "partition": rs.partitions.Explicit(np.arange(40).reshape(N, -1)),
        "local": rs.Local(SGD(1.0), steps=1),
        "rounds": 6,
    }
    return rs.Simulation(model=network, **fields | changes)


def gradients(net):
    return [torch.autograd.grad(F.cross_entropy(net(x), y), list(net.parameters())) for x, y in OWN]


def assert_equal_weights(result, net):
    torch.testing.assert_close(
        result.model(client="server").state_dict(), net.state_dict(), rtol=1e-4, atol=3e-6
    )


def test_powersgd_with_shared_factors():
    """Algorithms 1 and 2 of Vogels et al. Each worker keeps its own error."""
    net = network()
    first = streams.normal(streams.key(0, "powersgd"), RANK * (12 + 9)).split([RANK * 12, RANK * 9])
    q = {0: first[0].view(RANK, -1).T, 2: first[1].view(RANK, -1).T}
    errors = dict.fromkeys(q, 0)
    optimizer = torch.optim.SGD(net.parameters(), 0.2, momentum=0.9, nesterov=True)
    for _ in range(6):
        for k, (weight, *each) in enumerate(zip(net.parameters(), *gradients(net), strict=True)):
            weight.grad = torch.stack(each).mean(0)
            if k in q:
                own = torch.stack(each) + errors[k]
                p = torch.linalg.qr((own @ q[k]).mean(0)).Q
                q[k] = (own.mT @ p).mean(0)
                weight.grad = p @ q[k].T
                errors[k] = own - weight.grad
        optimizer.step()
    rule = rs.rules.Averaging(SGD(0.2, momentum=0.9, nesterov=True))
    result = experiment(rule=rule, uplink=[UNSET], devices=RING).run(None)
    assert_equal_weights(result, net)
    numbers, hops = RANK * (12 + 9 + 9 + 5) + 9 + 5, 2 * (N - 1)
    assert result.totals["bits_up"] == 6 * hops * 32 * numbers
    assert result.metrics["sim_seconds"].iloc[-1] == pytest.approx(6 * hops * (2 * 100 + numbers / N))


@pytest.mark.slow
def test_shared_factors_resume_with_the_same_bits(tmp_path):
    sim = experiment(uplink=[POWER], rule=rs.rules.Scaffold(), local=rs.Local(SGD(0.1), steps=2))
    sim.replaced(rounds=3).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), sim.run(None))


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"uplink": [POWER, C.Cast()]}, "comes after a compressor with shared factors"),
        ({"uplink": [C.ByLayer("0.*", POWER.compressor)]}, "alone or inside Feedback"),
        ({"downlink": POWER.compressor}, "alone or inside Feedback"),
        ({"uplink": [POWER], "rule": rs.rules.Robust(rs.aggregators.Median())}, "needs single rows"),
    ],
)
def test_where_factors_cannot_be_shared(changes, text):
    with pytest.raises(rs.ConfigError, match=text):
        experiment(**changes).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"uplink": [UNSET, C.Cast()]},
        {"rule": rs.rules.Robust(rs.aggregators.Median())},
        {"rule": rs.rules.Hierarchical(groups=2)},
        {"rule": rs.rules.FedBuff(buffer=2)},
    ],
)
def test_by_default_clients_have_their_own_factors_where_they_must(changes):
    sim = experiment(uplink=[UNSET], rounds=2).replaced(**changes)
    assert same(sim.run(None), sim.replaced({"uplink.0.compressor.shared": False}).run(None))


def test_a_rule_that_gathers_unannounced_is_told_the_cure():
    class Median(rs.parts.Rule):
        def round(self, clients, server):
            return server.at(server.x_P + clients.rows(rs.parts.local_update, server.x_P).median(0).values)

    sim = experiment(uplink=[UNSET], rule=Median(), rounds=1)
    with pytest.raises(rs.ConfigError, match=r"Set PowerSGD\.shared=False"):
        sim.run(None)
    sim.replaced({"uplink.0.compressor.shared": False}).run(None)


def test_the_mean_gradient_is_clipped():
    net, clipped = network(), []
    optimizer = torch.optim.AdamW(net.parameters(), 0.05, weight_decay=0.1)
    for _ in range(6):
        for weight, *each in zip(net.parameters(), *gradients(net), strict=True):
            weight.grad = torch.stack(each).mean(0)
        clipped.append(bool(nn.utils.clip_grad_norm_(net.parameters(), 0.5) > 0.5))
        optimizer.step()
    assert len(set(clipped)) == 2
    rule = rs.rules.Averaging(rs.optimizers.AdamW(0.05, weight_decay=0.1), clip_norm=0.5)
    assert_equal_weights(experiment(rule=rule).run(None), net)


def test_post_local_sgd():
    nets = [network() for _ in OWN]
    optimizers = [torch.optim.SGD(net.parameters(), 0.1, momentum=0.9) for net in nets]
    for step in range(1, 9):
        for net, optimizer, (x, y) in zip(nets, optimizers, OWN, strict=True):
            optimizer.zero_grad()
            F.cross_entropy(net(x), y).backward()
            optimizer.step()
        if step in (1, 2, 5, 8):
            mean = {k: sum(net.state_dict()[k] for net in nets) / N for k in nets[0].state_dict()}
            for net in nets:
                net.load_state_dict(copy.deepcopy(mean))
    local = rs.Local(SGD(0.1, momentum=0.9), steps=1, keep_state=True)
    result = experiment(rule=rs.rules.Gossip(None, period=3, warmup=2), local=local, rounds=8).run(None)
    assert_equal_weights(result, nets[0])
    assert result.totals["bits_up"] == 4 * N * 32 * sum(p.numel() for p in nets[0].parameters())
