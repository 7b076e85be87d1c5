"""Without shuffling, each client goes on where it stopped, as one endless DataLoader of its own would."""

import copy
import functools
import itertools

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.batches import ShardedTrainingSet
from raysim._coordinator.prepare import prepare
from raysim._experiment import config
from tests.rules.every_rule import EXAMPLES, FAMILIES, FEW
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import as_swept, digits

SGD = rs.optimizers.SGD(lr=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("accumulate", "form"), in_turn([1, 2], ["loop", "stacked", "inplace", "auto", "own"])
)
def test_as_a_loader_for_each_client(form, accumulate):
    torch.manual_seed(0)
    net = nn.Sequential(nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, 3))
    sets = [TensorDataset(torch.randn(n, 4), torch.arange(n) % 3) for n in (3, 8, 13, 22, 40)]
    optimizer = functools.partial(torch.optim.SGD, lr=0.1) if form == "own" else SGD
    simulation = rs.Simulation(
        data=rs.data.TorchDataset(sets, sets[0]),
        model=copy.deepcopy(net),
        local=rs.Local(optimizer, steps=2, batch_size=4, shuffle=False, accumulate=accumulate),
        cohort=3,
        rounds=6,
        execution=rs.Execution(form=form, block=2),
    )
    loaders, ready = [itertools.cycle(DataLoader(own, 4 * accumulate)) for own in sets], prepare(simulation)
    for round in range(6):
        ids, total = ready.plan(round).ids_C, 0
        for i in ids:
            own = copy.deepcopy(net)
            for x, y in itertools.islice(loaders[i], 2):
                own.zero_grad()
                F.cross_entropy(own(x), y).backward()
                torch.optim.SGD(own.parameters(), 0.1).step()
            total += len(sets[i]) * parameters_to_vector(own.parameters()).detach()
        vector_to_parameters(total / sum(len(sets[i]) for i in ids), net.parameters())
    torch.testing.assert_close(simulation.run(None).x_P, parameters_to_vector(net.parameters()).detach())


def under(name, shuffle):
    rule = EXAMPLES[name][0]
    needs = {"optimizer": {"name": "SGD", "lr": 0.01}, "steps": 2, **(rule.local_needs or {})}
    return digits(
        data=FEW,
        partition=rs.partitions.IID(clients=6),
        rule=rule,
        local=config.build(rs.Local, needs | {"batch_size": 2, "shuffle": shuffle}, ""),
        cohort=None,
        rounds=3 if rule.waits else 14,
        execution=rs.Execution(form="stacked"),
    )


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*no effect")
@pytest.mark.parametrize("name", [*FAMILIES, "Ditto", "APFL", "PFedMe", "PerFedAvg", "FedRep", "MimeLite"])
def test_rules_reach_later_batches(name, monkeypatch):
    """One rule of each family, and those that take batches in a way of their own."""
    simulation, seen, take = under(name, False), set(), ShardedTrainingSet.take

    def watched(examples, index, *args, **kwargs):
        seen.update(index.tolist())
        return take(examples, index, *args, **kwargs)

    monkeypatch.setattr(ShardedTrainingSet, "take", watched)
    simulation.run(None)
    assert len(seen) > 6 * 2 * simulation.local.steps


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*no effect")
@pytest.mark.parametrize(
    ("name", "shuffle"),
    in_turn(
        ["Averaging", "FedBuff", "ADPSGD", "Ditto", "PerFedAvg", "StreamingDiLoCo"], [False, "across rounds"]
    ),
)
def test_a_resumed_run_goes_on_where_each_client_stopped(name, shuffle, tmp_path):
    simulation = under(name, shuffle)
    simulation.replaced(rounds=2).run(tmp_path)
    assert torch.equal(rs.resume(tmp_path, simulation).x_P, simulation.run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize("shuffle", [False, "across rounds"])
def test_trials_in_a_stack_keep_their_places(shuffle):
    base = digits(local=rs.Local(SGD, steps=2, batch_size=8, shuffle=shuffle), cohort=20)
    found = rs.tuning.sweep(base, {"local.optimizer.lr": [0.2, 0.1]}, how="population", folder=None)
    assert found.runs[1].rows[-1]["loss"] == pytest.approx(
        as_swept(base).run(None).metrics["loss"].iloc[-1], rel=1e-6
    )


def test_a_function_that_always_takes_the_first_batch_is_warned():
    def train(model, loader):
        x, y = next(iter(loader))
        F.cross_entropy(model(x), y).backward()
        torch.optim.SGD(model.parameters(), 0.1).step()

    with pytest.warns(UserWarning, match="same batches in every round"):
        digits(local=rs.Local(train=train, batch_size=8, shuffle=False), rounds=1).run(None)
