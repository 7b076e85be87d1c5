"""Clients of several kinds against plain PyTorch and arithmetic, with a model that states its own columns."""

import copy

import numpy as np
import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.measuring.evaluate_models import without_reestimated_stats
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim.parts import Rule
from tests.clients.kind_experiments import (
    HIDDEN,
    KIND_N,
    SHARES,
    SIZES,
    Nested,
    X,
    Y,
    corner,
    experiment,
    network,
)
from tests.support import invariants

HIDDEN_N = np.array(HIDDEN)[KIND_N]
LENGTH_N = 9 * HIDDEN_N + 3


def finished(sim):
    ready = prepare(sim)
    run = Coordinator(ready, LocalWorkerGroup(ready.setup))
    run.begin()
    run.run()
    return run


def trained(wide, client, norm):
    narrow = network(HIDDEN_N[client], norm)
    for name, tensor in trained_state_tensors(narrow).items():
        tensor.data.copy_(trained_state_tensors(wide)[name].data[corner(tensor)])
    optimizer = torch.optim.SGD(narrow.parameters(), lr=0.2)
    for _ in range(2):
        optimizer.zero_grad()
        F.cross_entropy(narrow(X[SHARES[client]]), Y[SHARES[client]]).backward()
        optimizer.step()
    return trained_state_tensors(narrow)


def plain_loop(ready):
    sim = ready.simulation
    wide = copy.deepcopy(ready.setup.module)
    for round in range(sim.rounds):
        models = {client: trained(wide, client, sim.model.norm) for client in ready.plan(round).ids_C}
        for name, tensor in trained_state_tensors(wide).items():
            total = torch.zeros_like(tensor)
            weight = torch.zeros_like(tensor)
            for client, model in models.items():
                total[corner(model[name])] += SIZES[client] * model[name].data
                weight[corner(model[name])] += SIZES[client]
            tensor.data.copy_(torch.where(weight > 0, total / weight, tensor.data))
    return torch.cat([tensor.data.flatten() for tensor in trained_state_tensors(wide).values()])


class MeanOfModels(Rule):
    def round(self, clients, server):
        return server.at(clients.mean(lambda cohort, sent: cohort.train(sent["x"]), {"x": server.x_P}))


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"execution": rs.Execution(form="stacked", block=1)},
        {"cohort": 2, "model": Nested(norm=True)},
        {"cohort": 1, "rounds": 5, "rule": MeanOfModels(), "model": Nested(norm=True)},
        {"local": rs.Local(lambda parameters: torch.optim.SGD(parameters, lr=0.2), steps=2)},
        {"uplink": [rs.compressors.TopK(1.0)], "downlink": rs.compressors.TopK(1.0), "cohort": 3},
    ],
)
def test_each_weight_is_the_mean_over_its_holders(changes):
    run = finished(experiment(**changes))
    trained = without_reestimated_stats(run.server)
    torch.testing.assert_close(trained.x_P, plain_loop(run.prepared), atol=1e-5, rtol=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("unit", "step_N"),
    [({"step_seconds": 3.0}, 3 * HIDDEN_N / 8), ({"flops": 100.0}, 6 * 8 * HIDDEN_N * SIZES / 100)],
)
def test_bits_and_time_follow_each_network(unit, step_N):
    devices = rs.Devices(up=100.0, down=400.0, latency=0.5, **unit)
    run = finished(experiment(devices=devices, rounds=1, record="clients"))
    bits_N = 32 * LENGTH_N
    assert run.rows[-1]["bits_up"] == run.rows[-1]["bits_down"] == bits_N.sum()
    assert run.cohorts[0]["bits_up"].tolist() == bits_N.tolist()
    np.testing.assert_allclose(run.cohorts[0]["sim_seconds"], 1 + bits_N / 80 + 2 * step_N)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:A round is skipped")
@pytest.mark.parametrize("deadline", [1.0, 25.0, 50.0])
def test_only_narrow_clients_meet_a_deadline(deadline):
    run = finished(experiment(devices=rs.Devices(up=32.0), waiting=rs.devices.Deadline(deadline), rounds=1))
    in_time_N = deadline >= LENGTH_N + 2 * HIDDEN_N / 8
    assert run.rows[-1]["late"] == (~in_time_N).sum()
    assert run.rows[-1]["bits_up"] == 32 * LENGTH_N[in_time_N].sum()
    assert run.rows[-1]["bits_down"] == 32 * LENGTH_N.sum()


class MoreIfNarrow(Rule):
    def round(self, clients, server):
        clients.run(lambda cohort: cohort.count(passes=cohort.kind))
        ids_C1 = clients.rows(lambda cohort: torch.tensor(cohort.ids_C)[:, None], width=1)
        assert ids_C1[:, 0].tolist() == clients.ids.tolist()
        clients.note("kind", clients.mean(lambda cohort: torch.ones(len(cohort), 1) * cohort.kind))
        return server


def test_kinds_may_work_differently_and_other_messages_are_as_before():
    run = finished(experiment(rule=MoreIfNarrow(), devices=rs.Devices(), rounds=1, record="clients"))
    assert run.rows[-1]["kind"] == pytest.approx(np.average(KIND_N, weights=SIZES))
    assert run.rows[-1]["bits_up"] == 6 * 2 * 32
    assert run.rows[-1]["examples_seen"] == np.dot(KIND_N > 0, SIZES)
    np.testing.assert_allclose(run.cohorts[0]["sim_seconds"], KIND_N * HIDDEN_N / 8)


@pytest.mark.slow
def test_compressors_see_each_kind_as_a_whole_model():
    settings = {"uplink": [rs.compressors.TopK(0.3)], "downlink": rs.compressors.TopK(0.3)}
    mixed = finished(experiment(**settings)).rows[-1]
    alike = [finished(experiment(model=network(h, False), **settings)).rows[-1] for h in HIDDEN]
    for column in ("bits_up", "bits_down"):
        assert 3 * mixed[column] == sum(row[column] for row in alike)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "name"), [(rs.rules.LocalOnly(), "model"), (rs.rules.Scaffold(), "control")]
)
def test_clients_keep_rows_of_their_own_length_and_the_server_their_mean(rule, name):
    run = finished(experiment(rule=rule, cohort=4, rounds=6))
    total_P = torch.zeros(run.prepared.P)
    holders_P = torch.zeros(run.prepared.P)
    for number, kind in enumerate(run.prepared.kinds):
        store = run.worker_group.worker.of_kind(number).rows
        assert len(store.tensors[name]) == 2
        assert store.widths == {name: 9 * HIDDEN[number] + 3}
        total_P[kind.columns_K] += store.pick(name, np.flatnonzero(number == KIND_N)).sum(0)
        holders_P[kind.columns_K] += 2
    torch.testing.assert_close(run.server.state.get(name, run.server.x_P), total_P / holders_P)


@pytest.mark.parametrize("shares", [None, (0.2, 0.3, 0.5)])
def test_faster_devices_get_costlier_networks(shares):
    devices = rs.Devices(speed=rs.devices.Tiers((0.5, 1.0, 0.25), (0.3, 0.3, 0.4)))
    model = Nested(shares=shares, assign="speed")
    ready = prepare(experiment(model=model, devices=devices, partition=rs.partitions.IID(20)))
    cost_N = ready.kinds.cost_G[ready.kinds.kind_N]
    speed_N = ready.times.speed_N
    if shares is None:
        assert cost_N.tolist() == speed_N.tolist()
    else:
        assert ready.kinds.clients_G.tolist() == [4, 6, 10]
        assert (np.diff(cost_N[np.lexsort((cost_N, speed_N))]) >= 0).all()


class Sends(Rule):
    def round(self, clients, server):
        clients.mean(lambda cohort: torch.zeros(len(cohort), HIDDEN[cohort.kind]))


class Gathers(Rule):
    def round(self, clients, server):
        clients.rows(lambda cohort, x_P: cohort.update(x_P), server.x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"rule": rs.rules.FedAsync()}, "asynchronous"),
        ({"rule": rs.rules.Gossip(rs.topologies.Ring())}, "copies of one model"),
        ({"rule": Sends()}, r"\[8\] from hidden 8"),
        ({"rule": Gathers()}, "single clients"),
        ({"keep": ["0.*"]}, "layers of one network"),
        ({"devices": rs.Devices(collectives=True)}, "one length"),
        ({"probes": [rs.probes.Drift()]}, "distances"),
        ({"model": Nested(assign="speed")}, "equally fast"),
        ({"model": Nested(assign=(0, 1))}, "each of 6 clients"),
    ],
)
def test_refusals(changes, message):
    with pytest.raises(rs.ConfigError, match=message):
        finished(experiment(**changes))


@pytest.mark.slow
@pytest.mark.parametrize("rule", [rs.rules.Scaffold(), rs.rules.LocalOnly()])
def test_the_same_bits_on_any_hosts_and_after_interruptions(rule, tmp_path):
    sim = invariants.late(
        rule, invariants.local_for(rule), model=rs.models.Widths(rs.models.MLP((8,)), rates=(1, 0.5))
    )
    invariants.assert_same_everywhere(sim, tmp_path)


@pytest.mark.slow
def test_a_resumed_run_keeps_the_form_and_the_rows_of_each_kind(tmp_path):
    model = rs.models.ByClient([rs.models.MLP((4,)), rs.models.MLP((8, 8))])
    sim = experiment(model=model, rule=rs.rules.Scaffold(), cohort=3, downlink=rs.compressors.TopK(0.5))
    sim.run(tmp_path)
    longer = sim.replaced(rounds=6)
    resumed = rs.resume(tmp_path, longer.replaced(execution=rs.Execution(form="loop")))
    assert torch.equal(resumed.x_P, longer.run(None).x_P)


def test_planned_memory_follows_each_network():
    local = rs.Local(rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=1, keep_state=True)
    assert prepare(experiment(local=local)).sizes.kept_client == pytest.approx(4 * LENGTH_N.mean())
