"""Clients without a copy of the first layer: against ``torch.optim``, and under the laws of all runs."""

import copy
import functools
import json
import random
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.backends.fused_programs import network_stage_graph
from raysim._clients.hardware import threads
from raysim._clients.numba_kernels.factored_first_layer import can_factor_first_layer
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.prepare import prepare
from raysim._experiment.storage.manifest import add_format_and_digest
from raysim._tools.bench.pytorch_baseline import ReferenceLoop
from raysim._tools.bench.workloads import simulation
from tests.clients.backends.nearness import assert_near
from tests.clients.numba_kernels.factoring import always_factor, watch_factoring
from tests.clients.numba_kernels.wide_perceptrons import (
    NETWORKS,
    SGD,
    SIZES,
    examples,
    perceptron,
    ragged,
    wide,
)
from tests.support import invariants
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import same, stop_after
from tests.support.random_networks import draw_workload
from tests.tuning.stacks import (
    as_job,
    as_stack,
    begin_as_stack,
    never_stack_above,
    resumed_as_stack,
    together,
)

pytestmark = pytest.mark.slow

INPUTS = ("dense", "sparse")


@pytest.fixture(autouse=True)
def small_blocks_pay(monkeypatch):
    """These blocks have a few clients, for which the further calls would take longer than the copies."""
    monkeypatch.setattr("raysim._clients.numba_kernels.factored_first_layer.CALLS", 0)


def by_torch(sim, dtype=torch.float64):
    """FedAvg or FedProx with ``torch.optim.SGD`` on batches in their stored order; returns the start and the end."""
    data, local, mu = sim.data, sim.local, getattr(sim.rule, "mu", 0.0)
    x, y = torch.from_numpy(data.x_train).to(dtype), torch.from_numpy(data.y_train)
    net, own = sim.initial_model().to(dtype), local.optimizer
    vector = lambda net: nn.utils.parameters_to_vector(net.parameters())
    start_P = vector(net).detach()
    for _ in range(sim.rounds):
        global_P, mean_P = vector(net).detach(), 0
        for share in torch.arange(len(y)).split(SIZES):
            mine = copy.deepcopy(net)
            settings = {name: getattr(own, name) for name in ("lr", "momentum", "nesterov", "weight_decay")}
            optimizer = torch.optim.SGD(mine.parameters(), **settings)
            for batch in share.split(local.batch_size or len(share)) * local.epochs:
                optimizer.zero_grad()
                loss = F.cross_entropy(mine(x[batch]), y[batch])
                (loss + mu / 2 * (vector(mine) - global_P).square().sum()).backward()
                optimizer.step()
            mean_P = mean_P + len(share) / len(y) * vector(mine).detach()
        nn.utils.vector_to_parameters(mean_P, net.parameters())
    return start_P.float(), vector(net).detach().float()


@pytest.mark.parametrize("seed", range(24))
def test_ragged_clients_train_as_in_torch(seed, monkeypatch):
    pick, inputs = random.Random(seed).choice, INPUTS[seed % 2]
    calls = always_factor(monkeypatch, inputs)
    features, hidden = pick([5, 37, 130, 300]), pick([1, 7, 16, 70, 130])
    moving = pick([{}, {}, {"momentum": 0.8}, {"momentum": 0.5, "nesterov": True}])
    optimizer = SGD(0.03, weight_decay=pick([0.0, 0.2]), **moving)
    local = rs.Local(optimizer, epochs=pick([1, 3]), batch_size=pick([1, 5, 16]), shuffle=False)
    local = pick([local, local, replace(local, epochs=3, batch_size=None)])
    network = functools.partial(list(NETWORKS.values())[seed // 2 % len(NETWORKS)], features, hidden)
    rule = pick([rs.rules.Averaging(), rs.rules.FedProx(mu=0.7)])
    sim = ragged(network, local, features, pick([None, 0.0, -0.4]), rule=rule)
    start_P, expected_P = by_torch(sim)
    assert_near(sim.run(None).x_P, expected_P, start_P)
    assert set(calls) == {inputs}


@pytest.mark.parametrize(("inputs", "lr"), in_turn(INPUTS, [0.02, 0.3, 1.0]))
def test_after_many_steps_and_near_divergence_rounding_is_that_of_torch(lr, inputs, monkeypatch):
    """The largest client takes 300 steps. Large steps amplify any rounding, so torch in float32 is the measure."""
    calls = always_factor(monkeypatch, inputs)
    local = rs.Local(SGD(lr, momentum=0.5), epochs=30, batch_size=5, shuffle=False)
    sim = ragged(functools.partial(perceptron, 60, 24), local, 60, -0.4, rounds=1)
    (start_P, exact_P), (_, rounded_P) = by_torch(sim), by_torch(sim, torch.float32)
    off = (sim.run(None).x_P - exact_P).norm()
    assert off <= 10 * (rounded_P - exact_P).norm() + 1e-5 * (exact_P - start_P).norm()
    assert lr == 1.0 or off <= 0.01 * (exact_P - start_P).norm()  # at 1.0 torch's two precisions part too
    assert calls[inputs]


@pytest.mark.parametrize("inputs", INPUTS)
def test_least_squares_diverges_beyond_the_same_learning_rate(inputs, monkeypatch):
    """Gradient descent is stable below 2 / L. All clients have the same examples, and so the same L."""
    calls = always_factor(monkeypatch, inputs)
    x = examples(20, 40, 0.0)[0]
    edge = 2 / np.linalg.eigvalsh(x.T.astype(float) @ x / len(x)).max()
    x, y = np.tile(x, (3, 1)), np.ones((60, 1), np.float32)

    def last_loss(share):
        local = rs.Local(SGD(float(share * edge)), steps=100, batch_size=None)
        clients = rs.partitions.Explicit(np.split(np.arange(60), 3))
        sim = rs.Simulation(
            data=rs.data.Arrays(x, y, x, y), partition=clients, model=rs.models.Linear(bias=False), local=local,
            rounds=10, execution=rs.Execution("fused", block=3),
        )  # fmt: skip
        return sim.run(None).metrics["loss"].iloc[-1]

    assert last_loss(0.99) < 1e-9
    assert last_loss(1.01) > 1e9
    assert calls[inputs]


@pytest.mark.parametrize("seed", range(1000, 1008))
def test_drawn_perceptrons_train_as_in_torch(seed, monkeypatch):
    calls = always_factor(monkeypatch, INPUTS[seed % 2])

    def suits(w):
        is_plain = "conv" not in w.description and "batchnorm" not in w.description and "SGD" in w.description
        return is_plain and w.per_client > w.batch and w.clients > 2

    drawn = (draw_workload(100 * seed + n, small=True, graph=seed % 4 > 1) for n in range(100))
    w = next(
        w
        for w in filter(suits, drawn)
        if can_factor_first_layer(network_stage_graph(prepare(simulation(w, 0, "loop", None, 0)).network))
    )
    start_P = prepare(simulation(w, 0, "loop", None, 0)).network.initial()
    if "dropout" in w.description:  # torch draws other masks
        expected_P = simulation(w, 0, "loop", None, 0).run(None).x_P
    else:
        plain = ReferenceLoop(w)
        for _ in range(w.rounds):
            plain.round(list(range(w.clients)))
        expected_P = torch.cat([t.detach().reshape(-1) for t in plain.state])
    factored_P = simulation(w, 0, "fused", None, 0).run(None).x_P
    assert calls
    assert_near(factored_P, expected_P, start_P)


@pytest.mark.parametrize("inputs", INPUTS)
def test_the_same_bits_on_any_threads_and_hosts(inputs, monkeypatch, tmp_path):
    calls = watch_factoring(monkeypatch)
    sim = wide(inputs, rule=rs.rules.FedProx(mu=0.1))
    first, *others = (sim.replaced(placement=rs.Placement(threads=n)).run(None) for n in (1, 2, 3))
    assert all(torch.equal(first.x_P, other.x_P) for other in others)
    monkeypatch.setattr("raysim._actors.transport.placement_groups.inline_bytes", lambda: 1 << 30)  # no Ray
    invariants.assert_same_everywhere(sim, tmp_path)
    assert set(calls) == {inputs}


@pytest.mark.parametrize("inputs", INPUTS)
def test_recording_and_data_on_disk_change_no_bit(inputs, monkeypatch, tmp_path):
    sim = wide(inputs)
    expected_P = sim.run(None).x_P
    assert torch.equal(sim.replaced(record="clients").run(None).x_P, expected_P)
    x, y = (str(tmp_path / f"{name}.npy") for name in "xy")
    np.save(x, sim.data.x_train)
    np.save(y, sim.data.y_train)
    monkeypatch.setattr("raysim._clients.datasets.examples_on_disk.AHEAD", 1)  # a client at a time
    assert torch.equal(sim.replaced(data=rs.data.OnDisk(x, y, x, y)).run(None).x_P, expected_P)


@pytest.mark.parametrize(("inputs", "lr"), in_turn(INPUTS, [1e12, 1e30, 1e38]))
def test_a_run_that_overflows_has_diverged_without_a_warning(lr, inputs):
    sim = wide(inputs).replaced(
        {"local.optimizer": SGD(lr, weight_decay=0.1), "rule": rs.rules.FedProx(mu=1.0)}
    )
    assert sim.run(None).status == "diverged"


OTHER_STEPS = {
    "fewer steps than examples": {"local": rs.Local(SGD(0.1), steps=2, batch_size=4)},
    "batches across epochs": {"local": rs.Local(SGD(0.1), steps=5, batch_size=5, shuffle="across rounds")},
    "a schedule by step": {"local.optimizer.lr": rs.schedules.Cosine(0.1, steps=20)},
    "asynchronous": {"rule": rs.rules.FedBuff(buffer=7)},
    "the server's momentum": {"rule": rs.rules.SlowMo()},
}


@pytest.mark.parametrize("name", OTHER_STEPS)
def test_other_steps_equal_the_loop(name, monkeypatch):
    calls = watch_factoring(monkeypatch)
    sim = wide().replaced(OTHER_STEPS[name])
    torch.testing.assert_close(sim.run(None).x_P, sim.replaced({"execution.form": "loop"}).run(None).x_P)
    assert calls


@pytest.mark.parametrize(
    "changes",
    [
        {"local.optimizer": rs.optimizers.Adam(0.01)},
        {"local.keep_state": True},
        {"local.clip_norm": 1.0},
        {"rule": rs.rules.Scaffold(), "local.optimizer.momentum": 0.0},
        {"uplink": (rs.compressors.TopK(0.1),)},
        {"model": rs.models.Custom(functools.partial(perceptron, 400, 4))},
    ],
    ids=["Adam", "kept momentum", "clipping", "SCAFFOLD", "compression", "narrow"],
)
def test_other_training_has_copies(changes, monkeypatch):
    calls = watch_factoring(monkeypatch)
    assert wide().replaced(changes).run(None).status == "finished"
    assert not calls


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_stored_run_resumes_as_it_began(is_earlier, monkeypatch, tmp_path):
    """Releases up to 81c7064e had no factored layer, and wrote nothing about one."""
    sim = wide()
    with monkeypatch.context() as patch:
        if is_earlier:
            patch.setattr("raysim._clients.numba_kernels.factored_first_layer.WIDE", 1 << 40)
        expected = sim.run(None)
        stop_after(patch, 1)
        sim.run(tmp_path / "run")
    for file in (tmp_path / "run").rglob("manifest.json") if is_earlier else ():
        facts = json.loads(file.read_text())
        del facts["network"]["may_factor"], facts["digest"]
        file.write_text(json.dumps(add_format_and_digest(facts | {"format": 5})))
    assert same(rs.resume(tmp_path / "run", sim), expected)
    assert same(sim.run(None), expected) != is_earlier


# ---- stacks of trials --------------------------------------------------------------------------------------------


def trials(inputs="dense", **changes):
    numbers = [(0.02, 0.0, 0.0), (0.05, 0.5, 0.3), (0.1, 0.0, 1.0)]
    paths = ("local.optimizer.lr", "local.optimizer.momentum", "rule.mu")
    sim = wide(inputs, rule=rs.rules.FedProx(mu=0.1), **changes)
    return [sim.replaced(dict(zip(paths, each, strict=True))) for each in numbers]


@pytest.mark.parametrize("inputs", INPUTS)
def test_the_trials_of_a_stack_share_the_products_of_their_examples(inputs, monkeypatch):
    from raysim._clients.numba_kernels import gather_distinct_examples

    stack = trials(inputs, cohort=5)
    together(stack)
    calls, listed, list_examples = watch_factoring(monkeypatch), [], gather_distinct_examples.list_examples
    counting = lambda *given: (listed.append(given[-1][1]), list_examples(*given))
    monkeypatch.setattr(gather_distinct_examples, "list_examples", counting)
    as_stack([sim.replaced(placement=rs.Placement(threads=1)) for sim in stack])
    assert calls == {inputs: 3 * 3}
    assert listed.count(5) == 3


@pytest.mark.parametrize(("inputs", "shuffle"), in_turn(INPUTS, [True, "across rounds"]))
def test_a_stack_has_the_same_bits_on_any_threads(shuffle, inputs, monkeypatch):
    """On two and three threads the trials train side by side, and on four the clients of each trial."""
    monkeypatch.setattr("raysim._clients.backends.block_size.CPU_BLOCK", 2)
    local = rs.Local(SGD(0.1), steps=9, batch_size=6, shuffle=shuffle)
    stack = trials(inputs)
    stack = [sim.replaced(local=replace(local, optimizer=sim.local.optimizer)) for sim in stack]
    on = lambda n: as_stack([sim.replaced(placement=rs.Placement(threads=n)) for sim in stack])
    first, *others = map(on, (1, 2, 3, 4))
    for results in others:
        assert all(torch.equal(a.x_P, b.x_P) for a, b in zip(first, results, strict=True))
        assert all(
            a.metrics["train_loss"].equals(b.metrics["train_loss"])
            for a, b in zip(first, results, strict=True)
        )


def test_a_stack_in_several_blocks_and_in_simulated_time(monkeypatch):
    calls = watch_factoring(monkeypatch)
    monkeypatch.setattr("raysim._clients.backends.block_size.CPU_BLOCK", 2)
    devices = rs.Devices(step_seconds=0.1, speed=rs.devices.Pareto(cap=10))
    together(trials(devices=devices, waiting=rs.devices.Deadline(seconds=2.0)))
    assert calls


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_stored_stack_resumes_as_it_began(is_earlier, monkeypatch, tmp_path):
    with monkeypatch.context() as patch:
        if is_earlier:
            patch.setattr("raysim._clients.numba_kernels.factored_first_layer.WIDE", 1 << 40)
        expected = as_stack(trials())
        begin_as_stack(trials(), tmp_path)
    for file in tmp_path.rglob("manifest.json") if is_earlier else ():
        facts = json.loads(file.read_text())
        del facts["may_factor"], facts["digest"]
        file.write_text(json.dumps(add_format_and_digest(facts | {"format": 5})))
    resumed = resumed_as_stack(trials(), tmp_path)
    assert all(torch.equal(a.x_P, b.x_P) for a, b in zip(resumed, expected, strict=True))


def test_trials_whose_clients_keep_much_train_alone(monkeypatch):
    never_stack_above(monkeypatch, 1e6)
    base, lines = wide().replaced(local=rs.Local(SGD(0.1), epochs=1, batch_size=6)), []
    for rule, said in ((rs.rules.Averaging(), "were vectorised"), (rs.rules.Scaffold(), "one by one")):
        as_job([base.replaced({"rule": rule, "local.optimizer.lr": lr}) for lr in (0.01, 0.02)], lines)
        assert said in lines[-1]


@pytest.mark.parametrize("number", [1, 3])
def test_the_trials_of_a_job_train_on_all_cores(number, monkeypatch):
    monkeypatch.setattr(threads, "cores", lambda: 2)
    seen = set()
    accept = Coordinator.accept
    monkeypatch.setattr(
        Coordinator, "accept", lambda *given: seen.add(threads.for_clients()) or accept(*given)
    )
    with threads.threads(2):
        as_job(trials()[:number])
        assert torch.get_num_threads() == 2
    assert seen == {2}
