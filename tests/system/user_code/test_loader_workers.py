"""On an actor, the workers of a loader use classes and functions that no process can import, as a script's."""

import collections
import multiprocessing

import pytest
import torch
from torch import nn
from torch.utils import data as td

import raysim as rs
from raysim._coordinator.replay.short_work import do_short_work
from tests.system.user_code.usual import sgd

pytestmark = pytest.mark.slow


def experiment(context):
    Batch = collections.namedtuple("Batch", "x y")
    settings = {"scale": 0.0}

    class Points(td.Dataset):
        def __len__(self):
            return 4

        def __getitem__(self, index):
            return torch.full((2,), settings["scale"] * index), index % 2

    def begin(worker):
        settings["scale"] = 1.0

    def collate(items):
        return Batch(*td.default_collate(items))

    def loader(client):
        if context is None:
            begin(0)
            return td.DataLoader(Points(), 2)
        return td.DataLoader(
            Points(),
            2,
            num_workers=1,
            collate_fn=collate,
            worker_init_fn=begin,
            multiprocessing_context=context,
        )

    def train(model, loader):
        batches = list(loader)
        assert context is None or all(isinstance(batch, Batch) for batch in batches)
        sgd(model, batches)

    return rs.Simulation(
        data=rs.data.Loaders(loader, clients=1),
        model=lambda: nn.Linear(2, 2),
        local=rs.Local(train=train),
        evaluation=rs.Evaluation(function=lambda model: 0.0),
        rounds=1,
    )


@pytest.mark.timeout(60)
@pytest.mark.parametrize("context", ["fork", "spawn"])
def test_the_program_starts_no_workers_for_its_small_copy(context, capfd):
    assert do_short_work([experiment(None)])
    assert not do_short_work([experiment(context)])
    assert not multiprocessing.current_process().daemon
    assert capfd.readouterr() == ("", "")


def test_workers_on_an_actor(ray_session):
    found = experiment("spawn").replaced({"placement.actors": 1}).run(None)
    assert torch.equal(found.x_P, experiment(None).run(None).x_P)
