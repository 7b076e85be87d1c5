"""FedDF, FedMD and FedGen beside plain PyTorch loops. Only the random draws come from raysim."""

import copy
import itertools

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network import torch_generator
from raysim._core import streams
from tests.support.experiments import arrays, same
from tests.system.reference.draws import loss_draws

R = rs.rules
GEN = R.FedGen(alpha=2.0, beta=0.5, decay=0.9, steps=4, lr=0.01, batch_size=6, hidden=7, noise=2)


def plain():
    return nn.Sequential(nn.Linear(5, 6), nn.Tanh(), nn.Linear(6, 3))


def narrow():
    return nn.Sequential(nn.Linear(5, 3))


def normalised():
    return nn.Sequential(nn.Linear(5, 6, bias=False), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 3))


def dropping():
    return nn.Sequential(nn.Linear(5, 6), nn.Dropout(0.3), nn.Linear(6, 3))


def experiment(rule, **changes):
    fields = {
        "data": arrays(120),
        "public": 0.25,
        "partition": rs.partitions.Dirichlet(clients=3, alpha=0.5, min_examples=8),
        "model": plain,
        "local": rs.Local(rs.optimizers.SGD(lr=0.5), steps=2),
        "rule": rule,
        "rounds": 3,
        "execution": rs.Execution("stacked"),
        "evaluation": rs.Evaluation(test=0.0),  # a plain loop trains on all examples
    }
    return rs.Simulation(**(fields | changes))


def examples(sim):
    """Each client's examples, the public inputs, and their labels."""
    data, shards = sim.load()
    x = torch.tensor(data.x_train)
    y = torch.tensor(data.y_train)
    own = [(x[a:b], y[a:b]) for a, b in itertools.pairwise(shards.start_N)]
    return own, torch.tensor(data.x_public), torch.tensor(data.y_public)


def descend(net, loss):
    net.zero_grad()
    loss.backward()
    torch.optim.SGD(net.parameters(), lr=0.5).step()


def trained(net, x, y, steps=2, loss=F.cross_entropy):
    net = copy.deepcopy(net).train()
    for _ in range(steps):
        descend(net, loss(net(x), y))
    return net.eval()


def averaged(nets, own):
    mean = copy.deepcopy(nets[0])
    sizes = [len(y) for _, y in own]
    for name, value in mean.state_dict().items():
        value.copy_(sum(n * net.state_dict()[name] for n, net in zip(sizes, nets, strict=True)) / sum(sizes))
    return mean


def assert_same_network(got, wanted):
    for name, value in wanted.state_dict().items():
        if value.is_floating_point():
            torch.testing.assert_close(got.state_dict()[name], value, rtol=0, atol=1e-5)


def key(round, purpose):
    return streams.key(0, round, "server", purpose)


@pytest.mark.slow
@pytest.mark.parametrize(("model", "validation"), [(plain, 0), (normalised, 0), (plain, 15)])
def test_feddf_as_a_plain_loop(model, validation):
    sim = experiment(R.FedDF(steps=6, lr=0.1, batch_size=8, validation=validation), model=model)
    own, x, y = examples(sim)
    held = streams.permutation(streams.key("FedDF.validation"), len(x)) < validation
    net = sim.initial_model()
    stopped = False
    for round in range(3):
        teachers = [trained(net, *pair) for pair in own]
        net = averaged(teachers, own)
        adam = torch.optim.Adam(net.parameters(), lr=0.1)
        cosine = torch.optim.lr_scheduler.CosineAnnealingLR(adam, 6)
        best = 0
        for step in range(6):
            before = copy.deepcopy(net)
            batch = x[~held][streams.choice(key(round, f"step {step}"), 30 - validation, 8)]
            target = torch.stack([teacher(batch) for teacher in teachers]).mean(0).softmax(1).detach()
            adam.zero_grad()
            F.kl_div(net.train()(batch).log_softmax(1), target, reduction="batchmean").backward()
            nn.utils.clip_grad_norm_(net.parameters(), 5)
            adam.step()
            cosine.step()
            hits = (net.eval()(x).argmax(1) == y)[held].sum()
            if hits < best:
                net = before
                stopped = True
                break
            best = hits
    assert stopped == bool(validation)
    assert_same_network(sim.run(None).model(), net)


@pytest.mark.slow
@pytest.mark.parametrize("model", [normalised, rs.models.ByClient([plain, narrow], assign=(0, 1, 0))])
def test_fedmd_as_a_plain_loop(model, tmp_path):
    sim = experiment(R.FedMD(examples=10, epochs=3, pretrain=1), model=model)
    untrained = sim.replaced({"local.steps": 0}, rule=R.LocalOnly(), rounds=1).run(tmp_path / "start")
    nets = [untrained.model(client=client) for client in range(3)]
    own, x, y = examples(sim)
    nets = [trained(trained(net, x, y, 1), *pair) for net, pair in zip(nets, own, strict=True)]
    for round in range(2):
        sample = x[streams.choice(key(round, "sample"), 30, 10)]
        consensus = torch.stack([net(sample) for net in nets]).mean(0).detach()
        nets = [trained(net, sample, consensus, 3, F.l1_loss) for net in nets]
        nets = [trained(net, *pair) for net, pair in zip(nets, own, strict=True)]
    result = sim.run(tmp_path / "run")
    for client, net in enumerate(nets):
        assert_same_network(result.model(client=client), net)
    bits_of_round = 3 * 10 * 3 * 32
    assert result.metrics.bits_up.iloc[-1] == 3 * bits_of_round
    assert result.metrics.bits_down.iloc[-1] == 2 * bits_of_round


def test_fedmd_begins_with_the_public_labels_where_it_can():
    sim = experiment(R.FedMD(), rounds=1)
    assert same(sim.run(None), sim.replaced(rule=R.FedMD(pretrain=20)).run(None))
    for changes in ({"cohort": 2}, {"public.labels": False}, {"devices": rs.Devices(dropout=0.5)}):
        assert sim.replaced(changes).rule.pretrain == 0


def generate(generator, y, noise):
    return generator(torch.cat([noise, F.one_hot(y, 3)], 1))


def guided(net, generator, x, y, round, client):
    net = copy.deepcopy(net).train()
    for step in range(2):
        drawn = loss_draws(0, round, client, step, len(y), 5)
        other = (3 * drawn[:, 4]).long()
        out = net(x)
        target = net[-1](generate(generator, y, drawn[:, :2])).softmax(1).detach()
        extra = 2.0 * F.cross_entropy(net[-1](generate(generator, other, drawn[:, 2:4])), other)
        extra += 0.5 * F.kl_div(out.log_softmax(1), target, reduction="batchmean")
        descend(net, F.cross_entropy(out, y) + (0.9**round if round else 0) * extra)
    return net


@pytest.mark.slow
@pytest.mark.parametrize(("model", "form"), [(plain, "stacked"), (normalised, "loop")])
def test_fedgen_as_a_plain_loop(model, form):
    sim = experiment(GEN, model=model, execution=rs.Execution(form))
    own, _, _ = examples(sim)
    counts = torch.stack([y.bincount(minlength=3) for _, y in own])
    net = sim.initial_model()
    with torch_generator.seeded(key(0, "generator")):
        generator = nn.Sequential(nn.Linear(5, 7, bias=False), nn.BatchNorm1d(7), nn.ReLU(), nn.Linear(7, 6))
    adam = torch.optim.Adam(generator.parameters(), lr=0.01, weight_decay=0.01)
    decay = torch.optim.lr_scheduler.ExponentialLR(adam, 0.9)
    for round in range(3):
        nets = [guided(net, generator.eval(), *pair, round, client) for client, pair in enumerate(own)]
        labels = streams.integers(key(round, "labels"), 3, 4, 6)
        for y, noise in zip(labels, streams.uniform(key(round, "noise"), 4, 6, 2), strict=True):
            z = generate(generator.train(), y, noise)
            loss = torch.exp(-(torch.cdist(noise, noise) ** 2 / 2 * torch.cdist(z, z, p=1) / 6).mean())
            for teacher, share in zip(nets, counts / counts.sum(0), strict=True):
                loss = loss + (share[y] * F.cross_entropy(teacher[-1](z), y, reduction="none")).mean()
            adam.zero_grad()
            loss.backward()
            adam.step()
        decay.step()
        net = averaged(nets, own)
    assert_same_network(sim.run(None).model(), net)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "simpler"),
    [
        (R.FedDF(steps=0), R.Averaging()),
        (R.FedGen(alpha=0, beta=0, steps=1), R.Averaging()),
        (R.FedMD(epochs=0), R.LocalOnly()),
    ],
)
def test_without_distillation(rule, simpler):
    sim = experiment(rule, model=normalised, cohort=2)
    torch.testing.assert_close(sim.run(None).x_P, sim.replaced(rule=simpler).run(None).x_P, rtol=0, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [R.FedDF(steps=3), R.FedMD(examples=10), GEN], ids=["FedDF", "FedMD", "FedGen"]
)
def test_resumes_exactly_with_dropout_and_a_clock(rule, tmp_path):
    sim = experiment(rule, model=dropping, cohort=2, devices=rs.Devices(up=1e4))
    before = torch.get_rng_state()
    sim.replaced(rounds=2).run(tmp_path)
    assert same(sim.run(None), rs.resume(tmp_path, sim))
    assert torch.equal(torch.get_rng_state(), before)


def seconds(rule, devices, **changes):
    sim = experiment(rule, partition=rs.partitions.IID(3), devices=devices, **changes)
    return sim.run(None).metrics.sim_seconds.iloc[-1]


@pytest.mark.slow
@pytest.mark.parametrize("unit", [{"example_seconds": 1.0}, {"step_seconds": 30.0}])
def test_times_against_arithmetic(unit):
    """Three clients take two steps on 30 examples each, and 30 are public."""
    fast = rs.Devices(**unit, server_speed=4)
    assert seconds(R.FedDF(steps=5), fast) == pytest.approx(3 * (60 + (3 * 30 / 3 + 5 * 30) / 4))
    assert seconds(R.FedMD(pretrain=0), rs.Devices(**unit)) == pytest.approx(3 * (60 + 30 / 3) + 2 * 30)
    network = 5 * 6 + 6 * 3
    generator = 5 * 7 + 7 * 6
    at_server = 4 * 6 * (generator + 3 * 18) / network / 4
    assert seconds(GEN, fast) == pytest.approx(
        3 * (60 + at_server) + 2 * 60 * (2 / 3 * generator + 18) / network
    )


class ServerFirst(R.Averaging):
    def round(self, clients, server):
        clients.server_computes(50)
        return super().round(clients, server)


def test_the_servers_work_and_deadlines():
    devices = rs.Devices(example_seconds=1.0, speed=rs.devices.Chosen((0,), 0.5))
    after = seconds(R.FedDF(steps=1), devices, waiting=rs.devices.Deadline(100))
    assert after == pytest.approx(3 * (100 + 2 * 30 / 3 + 30))
    assert seconds(ServerFirst(), devices, waiting=rs.devices.Deadline(150)) == pytest.approx(3 * 150)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "changes", "words"),
    [
        (R.FedDF(), {"public": None}, "FedDF needs public data"),
        (R.FedDF(), {"keep": ["2.*"]}, "Leave keep out"),
        (R.FedDF(validation=5), {"public": rs.Public(0.2, labels=False)}, "label of a class"),
        (R.FedMD(pretrain=1), {"public": rs.Public(0.2, labels=False)}, "needs labels"),
        (R.FedMD(pretrain=1), {"cohort": 2}, "all clients"),
        (R.FedMD(), {"uplink": [rs.compressors.TopK(0.1)]}, "sends outputs"),
    ],
)
def test_refusals(rule, changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(rule, **changes).run(None)
