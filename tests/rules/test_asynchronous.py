"""Asynchronous rules against a naive event loop."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._experiment.migrations.resumed_runs import migrate_experiment
from raysim._experiment.storage import checkpoint
from tests.rules.event_loop import WorkerGroup, close, speeds
from tests.support.experiments import arrays, same

N = 7


def experiment(rule, file, **changes):
    fields = {
        "data": arrays(),
        "partition": rs.partitions.Dirichlet(clients=N, alpha=2.0),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=3),
        "rule": rule,
        "rounds": 40,
        "devices": rs.Devices(step_seconds=1.0, speed=rs.devices.Column(file, "speed")),
    }
    return rs.Simulation(**(fields | changes))


def sgd(parameters):
    return torch.optim.SGD(parameters, lr=0.2)


def nesterov(parameters):
    return torch.optim.SGD(parameters, lr=0.1, momentum=0.9, nesterov=True)


@pytest.mark.slow
@pytest.mark.parametrize("buffer", [1, 3, 9])
def test_fedbuff(tmp_path, buffer):
    """With a buffer above the number of clients, some are in it twice."""
    file, seconds = speeds(tmp_path, N)
    sim = experiment(rs.rules.FedBuff(buffer=buffer), file, rounds=3 + 36 // buffer)
    result, naive = sim.run(None), WorkerGroup(sim, seconds, sgd)
    for _ in range(sim.rounds):
        done = naive.arrivals(buffer)
        naive.changed(naive.x + sum((y - x) * (1 + d) ** -0.5 for _, x, y, d in done) / buffer)
    close(result.x_P, naive.x)
    assert result.metrics["sim_seconds"].iloc[-1] == pytest.approx(naive.now, abs=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "weight"),
    [
        ({"weighting": "constant"}, lambda d: 0.6),
        ({"a": 0.7}, lambda d: 0.6 * (d + 1) ** -0.7),
        ({"weighting": "hinge", "a": 2.0, "b": 3.0}, lambda d: 0.6 if d <= 3 else 0.6 / (2 * (d - 3) + 1)),
    ],
)
def test_fedasync(tmp_path, rule, weight):
    file, seconds = speeds(tmp_path, N)
    sim = experiment(rs.rules.FedAsync(**rule), file)
    result, naive = sim.run(None), WorkerGroup(sim, seconds, sgd)
    for _ in range(sim.rounds):
        [(_, _, y, d)] = naive.arrivals(1)
        naive.changed((1 - weight(d)) * naive.x + weight(d) * y)
    close(result.x_P, naive.x)


@pytest.mark.slow
def test_fedasync_with_a_proximal_term(tmp_path):
    file, seconds = speeds(tmp_path, N)
    sim = experiment(rs.rules.FedAsync(rho=0.5), file)

    class Held(WorkerGroup):
        def trained(self, i):
            worker, start = self.workers[i], self.start[i]
            worker.flat = start
            worker.train(3, term=lambda x: 0.25 * (x - start).square().sum())
            return start, worker.flat

    result, naive = sim.run(None), Held(sim, seconds, sgd)
    for _ in range(sim.rounds):
        [(_, _, y, d)] = naive.arrivals(1)
        naive.changed(torch.lerp(naive.x, y, 0.6 * (1 + d) ** -0.5))
    close(result.x_P, naive.x)


@pytest.mark.slow
@pytest.mark.parametrize("adaptive", [True, False])
def test_async_sgd(tmp_path, adaptive):
    file, seconds = speeds(tmp_path, N)
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=1)
    sim = experiment(rs.rules.AsyncSGD(adaptive=adaptive), file, local=local)
    result, naive = sim.run(None), WorkerGroup(sim, [s / 3 for s in seconds], sgd)
    naive.steps = 1
    for _ in range(sim.rounds):
        [(_, x, y, d)] = naive.arrivals(1)
        naive.changed(naive.x + (min(1, N / (d + 1)) if adaptive else 1) * (y - x))
    close(result.x_P, naive.x)


def test_async_downpour(tmp_path):
    file, seconds = speeds(tmp_path, N)
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05), steps=3)
    sim = experiment(rs.rules.AsyncDownpour(), file, local=local)
    result, naive = sim.run(None), WorkerGroup(sim, seconds, lambda p: torch.optim.SGD(p, lr=0.05))
    for _ in range(sim.rounds):
        [(_, x, y, _)] = naive.arrivals(1)
        naive.changed(naive.x + y - x)
    close(result.x_P, naive.x)


@pytest.mark.slow
@pytest.mark.parametrize("momentum", [False, True], ids=["EASGD", "EAMSGD"])
def test_async_elastic(tmp_path, momentum):
    file, seconds = speeds(tmp_path, N)
    changes = {}
    if momentum:
        optimizer = rs.optimizers.SGD(lr=0.1, momentum=0.9, nesterov=True)
        changes["local"] = rs.Local(optimizer=optimizer, steps=3, keep_state=True)
    sim = experiment(rs.rules.AsyncEASGD(beta=0.7), file, **changes)

    class Elastic(WorkerGroup):
        def trained(self, i):
            worker = self.workers[i]
            worker.flat = self.start[i]
            worker.train(1)
            worker.flat = worker.flat - moves[i]
            worker.train(2)
            return self.start[i], worker.flat

    result, naive, moves = sim.run(None), Elastic(sim, seconds, nesterov if momentum else sgd), [0] * N
    for _ in range(sim.rounds):
        [(i, _, y, _)] = naive.arrivals(1)
        moves[i] = 0.7 / N * (y - naive.x)
        naive.changed(naive.x + moves[i], answer=y)
    close(result.x_P, naive.x)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace", "fused"])
def test_async_elastic_with_a_single_number(form):
    """Two equal workers meet after every step; each has the loss (x - b)²/2 up to a factor."""
    x, y = np.ones((2, 1), np.float32), np.array([[1.0], [5.0]], np.float32)
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y, groups=np.arange(2)),
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(bias=False),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.25), steps=1),
        rule=rs.rules.AsyncEASGD(alpha=0.3),
        execution=rs.Execution(form=form),
        rounds=8,
    )
    z = next(sim.initial_model().parameters()).item()
    own, e = [z, z], [0.0, 0.0]
    for i in [0, 1] * 4:
        own[i] -= 0.25 * (own[i] - y[i, 0]) + e[i]
        e[i] = 0.3 * (own[i] - z)
        z += e[i]
    assert sim.run(None).x_P.item() == pytest.approx(z, rel=1e-5)


def delayed_nesterov(x, lr, momentum, buffer):
    """Takes pseudo-gradients one by one and yields the model: that of torch's Nesterov step after each buffer."""
    outer = torch.nn.Parameter(x.clone())
    step = torch.optim.SGD([outer], lr=lr, momentum=momentum, nesterov=True)
    while True:
        outer.grad = torch.zeros_like(x)
        for _ in range(buffer):
            outer.grad += (yield outer.detach() - lr * outer.grad) / buffer
        step.step()


def by_arrival(buffer):
    return {"buffer": buffer, "round_is": "arrival"} if buffer > 1 else {}


@pytest.mark.slow
def test_a_round_of_async_diloco_is_what_the_user_says(tmp_path):
    file, _ = speeds(tmp_path, N)
    run = lambda rule: experiment(rule, file, rounds=5).run(None)
    arrival = run(rs.rules.AsyncDiLoCo(buffer=4, round_is="arrival"))
    buffer = run(rs.rules.AsyncDiLoCo(buffer=4, round_is="buffer"))
    assert [result.metrics["client_updates"].iloc[-1] for result in (arrival, buffer)] == [5, 20]
    outer = rs.optimizers.SGD(0.07, momentum=0.9, nesterov=True)
    close(buffer.x_P, run(rs.rules.FedBuff(buffer=4, server=outer)).x_P)
    assert torch.equal(run(rs.rules.AsyncDiLoCo(buffer=4)).x_P, arrival.x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("meaning", "arrivals", "grace"),
    [("arrival", 1, 0), ("arrival", 1, 10), ("buffer", 4, 0), ("buffer", 4, 10)],
)
def test_a_checkpoint_shows_what_a_round_was(tmp_path, meaning, arrivals, grace):
    file, _ = speeds(tmp_path, N)
    sim = experiment(rs.rules.AsyncDiLoCo(buffer=4, grace=grace, round_is=meaning), file, rounds=4)
    sim.run(tmp_path / "run")
    last = checkpoint.read(tmp_path / "run/checkpoints/000004")
    assert migrate_experiment(sim.replaced({"rule.round_is": None}), last).rule.arrivals == arrivals


@dataclass(frozen=True)
class PassesWeightsOn(rs.rules.AsyncEASGD):
    def work(self, cohort, starts, *, weight_C=None):
        return super().work(cohort, starts, weight_C=weight_C)


@dataclass(frozen=True)
class TakesNoWeights(rs.rules.AsyncEASGD):
    def work(self, cohort, starts):
        return super().work(cohort, starts)


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "record"), [(1, None), (3, None), (3, "clients")])
def test_async_easgd_sums_its_rows_as_the_engine_does(tmp_path, monkeypatch, steps, record):
    monkeypatch.setattr(rs.rules.AsyncEASGD, "grace_time", 1)  # clients that train ahead are given no weights
    file, _ = speeds(tmp_path, N)
    changes = {"rounds": 12, "record": record, "local": rs.Local(rs.optimizers.SGD(0.2), steps=steps)}
    ends = [experiment(rule(), file, **changes).run(None).x_P for rule in (PassesWeightsOn, TakesNoWeights)]
    assert torch.equal(*ends)


@pytest.mark.slow
@pytest.mark.parametrize("buffer", [1, 3])
def test_async_diloco(tmp_path, buffer):
    file, seconds = speeds(tmp_path, N)
    sim = experiment(rs.rules.AsyncDiLoCo(lr=0.3, momentum=0.5, **by_arrival(buffer)), file)
    result, naive = sim.run(None), WorkerGroup(sim, seconds, sgd)
    outer = delayed_nesterov(naive.x, 0.3, 0.5, buffer)
    next(outer)
    for _ in range(sim.rounds):
        [(_, x, y, d)] = naive.arrivals(1)
        naive.changed(outer.send((x - y) * (1 + d) ** -0.5))
    close(result.x_P, naive.x)


@pytest.mark.slow
@pytest.mark.parametrize("buffer", [1, 3])
def test_async_diloco_steps_for_each_arrival_of_a_grace_period(tmp_path, buffer):
    """All arrive within it, the fastest first, and start again together."""
    file, seconds = speeds(tmp_path, N)
    sim = experiment(
        rs.rules.AsyncDiLoCo(lr=0.1, momentum=0.5, grace=10, **by_arrival(buffer)), file, rounds=4
    )
    result, naive = sim.replaced(record="clients").run(None), WorkerGroup(sim, seconds, sgd)
    outer = delayed_nesterov(naive.x, 0.1, 0.5, buffer)
    x = next(outer)
    for _ in range(sim.rounds):
        naive.start = [x] * N
        for i in np.argsort(seconds):
            start, y = naive.trained(i)
            x = outer.send(start - y)
    close(result.x_P, x)
    assert result.totals["bits_up"] == result.cohort()["bits_up"].sum() == 4 * N * 32 * len(x)


def test_dynamic_local_steps_are_rounded_down():
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=10)
    steps = rs.rules.AsyncDiLoCo(dynamic=True, least=2).local_steps(local, np.array([0.7, 0.69, 0.21, 0.01]))
    assert steps.tolist() == [10, 9, 3, 2]


def test_ad_psgd(tmp_path):
    """The neighbour is told by the rule; what becomes of both models is not."""
    from raysim._core import streams

    file, seconds = speeds(tmp_path, N)
    rule = rs.rules.ADPSGD(topology=rs.topologies.Ring())
    sim = experiment(rule, file)
    result, naive = sim.run(None), WorkerGroup(sim, seconds, sgd)
    models = [naive.x] * N
    for round in range(sim.rounds):
        [(i, x, y, _)] = naive.arrivals(1)
        j = rule.neighbour(i, N, streams.key(sim.seed, round, "server", "neighbour"))
        assert (i - j) % N in (1, N - 1)
        both = (models[i] + models[j]) / 2
        models[j], models[i] = both, both + y - x
        naive.changed(sum(models) / N, answer=models[i])
    close(result.x_P, naive.x)


# ---- laws of time ------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_equal_clients_with_a_buffer_for_all_are_a_synchronous_round():
    a = experiment(rs.rules.FedBuff(buffer=N), "", devices=rs.Devices(step_seconds=0.5)).run(None)
    b = experiment(rs.rules.Averaging(weighting="uniform"), "", devices=rs.Devices(step_seconds=0.5)).run(
        None
    )
    assert torch.equal(a.x_P, b.x_P)
    assert a.metrics["sim_seconds"].tolist() == b.metrics["sim_seconds"].tolist()
    assert a.metrics["sim_seconds"].iloc[-1] == 40 * 3 * 0.5


def test_staleness_of_equally_fast_workers():
    result = experiment(rs.rules.FedAsync(), "", devices=None).run(None)
    assert result.metrics["staleness"].iloc[N + 1 :].tolist() == [N - 1] * (40 - N)
    assert result.metrics["staleness"].iloc[1 : N + 1].tolist() == list(range(N))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:A round is skipped")
def test_times_are_a_pure_function_of_the_experiment(tmp_path):
    """Jitter, links, clients that come and go and fail: the same after every interruption."""
    d = rs.devices
    devices = rs.Devices(
        step_seconds=0.1,
        speed=d.LogNormal(sigma=1.0),
        jitter=d.LogNormal(sigma=0.3),
        up=d.LogNormal(median=1e5),
        latency=0.01,
        availability=d.Sessions(on=2.0, off=1.0),
        dropout=0.1,
    )
    for rule in (rs.rules.FedBuff(buffer=2), rs.rules.FedAsync(), rs.rules.Averaging()):
        sim = experiment(
            rule, "", devices=devices, cohort=4, partition=rs.partitions.IID(clients=20), rounds=20
        )
        whole = sim.run(None)
        folder = tmp_path / type(rule).__name__
        sim.replaced(rounds=9).run(folder)
        assert same(whole, rs.resume(folder, sim))
        times = whole.metrics["sim_seconds"].to_numpy()
        assert (np.diff(times) >= 0).all()
        assert times[-1] > 0
