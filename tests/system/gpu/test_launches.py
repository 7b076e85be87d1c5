"""A round asks little of the host, however many clients it has, and the shortcuts for that give the CPU's numbers."""

import dataclasses
import functools

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim._clients import batches
from raysim._clients.neural_network import dropout_keys
from raysim._clients.training import inference_passes
from raysim._coordinator.preparation.settings_from_checkpoint import read_resume_choices
from raysim._coordinator.prepare import prepare
from raysim._core import streams
from tests.rules.every_rule import EXAMPLES
from tests.support import invariants
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits
from tests.system.gpu import launches
from tests.system.gpu.both import CUDA, agree

SGD = rs.optimizers.SGD(lr=0.05)
GOALS = {"64 clients, dropout": 1.5, "FedProto": 3, "MOON": 6, "HeteroFL": 6}


@functools.cache
def count(row):
    return launches.count_round(launches.ROWS[row][0]())


def test_a_thousand_clients_are_one_stack(gpu):
    counts = count("1,000 clients")
    assert (counts.launches <= 300, counts.waits) == (True, 2), counts


@pytest.mark.parametrize("row", GOALS)
def test_launches_over_those_of_plain_averaging(gpu, row):
    counts = count(row)
    assert counts.launches <= GOALS[row] * count(launches.ROWS[row][1]).launches, counts
    assert counts.waits <= 6


@pytest.mark.parametrize("name", ["Scaffold", "Ditto", "FedBuff"])
def test_rules_do_not_wait_for_each_client(gpu, name):
    rule = EXAMPLES[name][0]

    def waits(clients):
        simulation = invariants.ragged(rule, invariants.local_for(rule), execution=rs.Execution())
        partition = rs.partitions.Dirichlet(clients=clients, alpha=1.0)
        cohort = simulation.cohort and clients * 3 // 4
        return launches.count_round(simulation.replaced(partition=partition, cohort=cohort)).waited

    few, more = waits(12), waits(36)
    assert more.total() - few.total() < 9, more - few


def test_blocks_follow_memory_and_not_the_actors():
    simulation = launches.many_clients()
    two = rs.Placement(actors=2, gpus_per_actor=0.5)
    assert [prepare(simulation.replaced(placement=p)).block for p in (CUDA, two)] == [1000, 1000]
    ready = prepare(simulation.replaced(placement=CUDA))
    assert ready.backend == "inplace"
    began = {
        "form": "stacked",
        "block": 250,
        "device": "cuda",
        "network": ready.network_checkpoint_metadata(),
    }
    resumed = prepare(simulation.replaced(placement=CUDA), read_resume_choices(began))
    assert (resumed.backend, resumed.block) == ("stacked", 250)


# ---- dropout ---------------------------------------------------------------------------------------------------------


class Dropping(nn.Module):
    """Drops by a layer that it calls twice, and by a function."""

    def __init__(self, norm=False):
        super().__init__()
        self.first, self.second, self.head = nn.Linear(64, 16), nn.Linear(16, 12), nn.Linear(12, 10)
        self.norm = nn.BatchNorm1d(16) if norm else nn.Identity()
        self.drop = nn.Dropout(0.3)

    def forward(self, x):
        h = self.drop(self.norm(self.first(F.dropout(x.flatten(1), 0.2, self.training))).tanh())
        return self.head(self.drop(self.second(h).tanh()))


def ragged(norm=False, **fields):
    torch.manual_seed(0)
    clients = rs.partitions.Explicit([range(20), range(20, 34), range(34, 47)])
    usual = {
        "partition": clients,
        "local": rs.Local(SGD, epochs=1, batch_size=8),
        "rounds": 2,
        "cohort": None,
    }
    return digits(model=Dropping(norm), **usual | fields)


@pytest.mark.parametrize("room", [0, 1500, 1 << 20])
def test_masks_drawn_ahead_are_those_of_each_step(monkeypatch, room):
    """In stacks that shrink, for single clients, in any order, and for batches of other sizes."""
    monkeypatch.setattr(dropout_keys, "KEYS", 8)
    key_C = streams.key(1, torch.arange(4))
    keys = dropout_keys.StepKeys(key_C, [5, 5, 3, 1], torch.device("cuda"), room)
    for step, clients, size in [(0, 4, 6), (1, 3, 6), (2, 3, 2), (3, 2, 7), (4, 2, 7), (1, 3, 6)]:
        for layer in (0, "network"):
            draw = lambda key, by: by((key, layer), 0.4, (0.0, 2.0), size, 5)  # noqa: B023
            expected = [draw(streams.key(key, "step", step), streams.mask) for key in key_C[:clients]]
            found = torch.vmap(draw, (0, None))(keys.keys_of_first_clients(step, clients), dropout_keys.mask)
            assert torch.equal(found.cpu(), torch.stack(expected))
            assert torch.equal(draw(keys.of_client(step, 1), dropout_keys.mask).cpu(), expected[1])


@pytest.mark.parametrize(("form", "room"), [("stacked", 1 << 24), ("stacked", 7000), ("loop", 1 << 24)])
def test_dropout_drops_what_it_drops_on_the_cpu(monkeypatch, form, room):
    monkeypatch.setattr(batches, "MASKS_AHEAD", room)
    agree(ragged(execution=rs.Execution(form=form)), form)


# ---- padding ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "norm"), in_turn(["FedLC", "FedProto", "MOON", "FedRoD", "FedGen"], [True, False])
)
def test_padding_changes_no_rules_result(name, norm):
    rule = rs.rules.FedGen(steps=2, hidden=8) if name == "FedGen" else getattr(rs.rules, name)()
    agree(ragged(norm, rule=rule), "stacked")


def centred(net, x_B, y_B):
    out_BK = net(x_B)
    return net.loss(out_BK - out_BK.mean(0), y_B)


def doubled(net, x_B, y_B):
    return net.loss(net(torch.cat([x_B, -x_B]))[: len(x_B)], y_B)


def averaged(net, x_B, y_B):
    return net.loss(net(x_B), y_B).mean()


@dataclasses.dataclass(frozen=True)
class WithLoss(parts.Rule):
    function: str
    per_example: bool = False

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.update, server.x_P))

    def update(self, cohort, x_P):
        return cohort.update(x_P, loss=parts.loss(globals()[self.function], per_example=self.per_example))


@pytest.mark.parametrize("rule", [WithLoss("centred"), WithLoss("doubled", True)], ids=lambda r: r.function)
def test_a_function_that_padding_would_change_gets_none(rule):
    clients = {"partition": rs.partitions.Dirichlet(clients=20, alpha=0.5), "cohort": 6}
    agree(ragged(True, rule=rule, local=rs.Local(SGD, epochs=1, batch_size=24), **clients), "stacked")


def test_a_mean_is_no_loss_per_example():
    with pytest.raises(rs.ConfigError, match="returns one number"):
        ragged(rule=WithLoss("averaged", True), placement=CUDA).run()


def moments(net, x_B, y_B, shift, other):
    return net(x_B) + shift, (net(x_B) - other(x_B)).square().sum(1) / (y_B >= 0)


def branching(net, x_B, y_B, shift, other):
    out_BK, distance_B = moments(net, x_B, y_B, shift, other)
    return out_BK, distance_B if y_B.max() >= 0 else -distance_B


@dataclasses.dataclass(frozen=True)
class WithSums(parts.Rule):
    function: str

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.update, server.x_P))

    def update(self, cohort, x_P):
        delta_CP = cohort.update(x_P)
        values = parts.Each(cohort.ids_C * 0.1), parts.Frozen(x_P)
        out_CK, distance_C = cohort.sum(globals()[self.function], x_P + delta_CP, *values)
        cohort.report("outputs", out_CK[:, 3])
        cohort.report("distance", distance_C)
        return delta_CP


@pytest.mark.parametrize("function", ["moments", "branching"])
def test_sums_over_examples_and_their_time(monkeypatch, function):
    monkeypatch.setattr(inference_passes, "IN_STACK", {"cpu": 15, "cuda": 15})
    monkeypatch.setitem(inference_passes.AT_ONCE, "cuda", 16)
    agree(ragged(True, rule=WithSums(function), devices=rs.Devices(step_seconds=0.1)), "stacked")
