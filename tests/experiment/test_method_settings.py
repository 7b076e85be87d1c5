"""Settings that the user has not given follow the method, and stored runs keep theirs."""

import dataclasses
import functools
import json

import numpy as np
import pytest
import torch
import yaml
from torch import nn

import raysim as rs
from tests.rules.flat import ByHand, average
from tests.support.experiments import arrays, same

R, O, Shared = rs.rules, rs.optimizers, rs.partitions.Shared
GOSSIP = R.Gossip(rs.topologies.Ring())
MOMENTUM = O.SGD(0.1, momentum=0.9)
OLD = {"local.keep_state": False, "local.shuffle": True}


def experiment(optimizer=MOMENTUM, batch_size=4, **changes):
    fields = {
        "data": arrays(n=40),
        "partition": rs.partitions.IID(4),
        "model": rs.models.Linear(),
        "local": rs.Local(optimizer, steps=1, batch_size=batch_size),
        "rounds": 4,
    }
    return rs.Simulation(**fields | changes)


def chosen(sim):
    return sim.local.keep_state, sim.local.shuffle


@pytest.mark.parametrize("optimizer", [MOMENTUM, functools.partial(torch.optim.SGD, lr=0.1, momentum=0.9)])
def test_workers_keep_their_momentum_as_in_a_plain_loop(optimizer):
    sim = experiment(optimizer, None, rule=R.DiLoCo(lr=1.0, momentum=0.0))
    hand = ByHand(sim)
    x, workers = hand.start, [nn.Parameter(hand.start.clone()) for _ in range(4)]
    optimizers = [torch.optim.SGD([y], lr=0.1, momentum=0.9) for y in workers]
    for _ in range(sim.rounds):
        for i, y in enumerate(workers):
            y.data = x.clone()
            hand.train(i, y, optimizers[i])
        x = average([y.detach() for y in workers], [1] * 4)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-4, atol=1e-6)


def test_a_single_client_trains_as_a_plain_loop():
    sim = experiment(batch_size=None, partition=rs.partitions.IID(1))
    hand = ByHand(sim)
    y = nn.Parameter(hand.start.clone())
    optimizer = torch.optim.SGD([y], lr=0.1, momentum=0.9)
    for _ in range(sim.rounds):
        hand.train(0, y, optimizer)
    torch.testing.assert_close(sim.run(None).x_P, y.detach(), rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, (False, True)),
        ({"data": rs.data.Quadratic(clients=1), "partition": rs.partitions.ByGroup()}, (True, True)),
        ({"rule": GOSSIP}, (True, "across rounds")),
        ({"rule": R.AsyncEASGD()}, (True, "across rounds")),
        ({"rule": GOSSIP, "optimizer": O.SGD(0.1), "batch_size": None}, (False, True)),
        ({"rule": R.DiLoCo(), "optimizer": O.ScheduleFreeAdamW(0.01)}, (False, "across rounds")),
        ({"partition": Shared(4)}, (True, True)),
        ({"partition": Shared(4), "optimizer": O.ScheduleFreeAdamW(0.01)}, (True, True)),
        ({"partition": Shared(4), "cohort": 2}, (False, True)),
        ({"partition": Shared(4), "rule": R.FedNova()}, (False, True)),
    ],
)
def test_only_lasting_workers_go_on(changes, expected):
    assert chosen(experiment(**changes)) == expected


def test_one_pass_over_a_corpus_reads_every_window(tmp_path):
    np.save(tmp_path / "train.npy", np.arange(49) // 2)
    np.save(tmp_path / "test.npy", np.arange(9))
    data = rs.data.Corpus(
        str(tmp_path / "train.npy"), vocabulary=25, length=2, test=str(tmp_path / "test.npy")
    )

    def network():
        table = nn.Embedding(25, 25)
        nn.init.zeros_(table.weight)
        return table

    sim = experiment(O.SGD(0.1), 2, data=data, model=network, rounds=3)
    assert sim.run(None).model().weight[:24].any(1).all()  # a token's row moves once it has been read


def test_copies_choose_anew_and_given_values_stay():
    gossip = experiment(data=rs.data.Digits(), rule=GOSSIP)
    shorter = dataclasses.replace(gossip.local, steps=2)
    assert chosen(gossip.replaced(rule=R.Averaging(), local=shorter)) == (False, True)
    assert chosen(gossip.replaced({"local.steps": None, "local.epochs": 1})) == (True, True)
    assert chosen(rs.Simulation.from_yaml(gossip.to_yaml(), ["rule=Averaging"])) == (False, True)
    given = gossip.replaced(OLD)
    assert chosen(given.replaced(rule=R.Leader())) == (False, True)
    assert chosen(given.replaced(dict.fromkeys(OLD, "auto"))) == (True, "across rounds")


def test_a_run_stores_the_chosen_values(tmp_path):
    experiment(rule=GOSSIP).run(tmp_path)
    written = yaml.safe_load((tmp_path / "experiment.yaml").read_text())["local"]
    recorded = json.loads((tmp_path / "run.json").read_text())["origin"]["experiment"]["local"]
    assert written["keep_state"] is recorded["keep_state"] is True
    assert written["shuffle"] == recorded["shuffle"] == "across rounds"


def test_a_stored_run_resumes_with_its_own_settings(tmp_path):
    sim = experiment(rule=GOSSIP)
    sim.replaced(OLD, rounds=2).run(tmp_path)
    assert same(rs.resume(tmp_path, sim), sim.replaced(OLD).run(None))
    assert chosen(rs.Result.read(tmp_path, sim).simulation) == (False, True)


@pytest.mark.slow
def test_a_study_does_not_mix_its_runs_and_names_the_cure(tmp_path):
    sim = experiment(O.SGD(0.1), rule=GOSSIP)
    study = lambda sim, seeds: rs.Study("s", {"a": sim}, seeds=seeds, concurrent=1).run(tmp_path)
    stored = study(sim.replaced(OLD), 1).table()
    assert rs.Study("s", {"a": sim}, seeds=1).read(tmp_path).table()["loss"].equals(stored["loss"])
    with pytest.raises(rs.ConfigError, match=r"local\.shuffle was True, .* set it to True"):
        study(sim, 2)
    study(sim.replaced({"local.shuffle": True}), 2)
