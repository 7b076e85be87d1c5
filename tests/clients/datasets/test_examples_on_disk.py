"""Inputs on disk give the same bits as inputs in memory, and are read ahead."""

import threading

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.datasets import examples_on_disk
from raysim._clients.datasets.file_array import FileArray, memmap_as_file_array
from tests.support.experiments import same

pytestmark = pytest.mark.slow

PIXELS = np.random.default_rng(0).integers(0, 256, (1500, 3, 5, 7), np.uint8)
LABELS = (PIXELS[:, 0, :2].astype(int).sum((1, 2)) // 40) % 4
SGD = rs.optimizers.SGD


def experiment(x, **changes):
    """Ragged clients, some of whose examples are held out, and a test set of two chunks, the second at an odd place."""
    fields = {
        "data": rs.data.Arrays(x[:400], LABELS[:400], x[400:], LABELS[400:]),
        "partition": rs.partitions.Sizes(clients=8, exponent=0.8),
        "model": rs.models.MLP(hidden=(6,)),
        "local": rs.Local(optimizer=SGD(lr=0.1, momentum=0.9), epochs=2, batch_size=8),
        "cohort": 7,
        "rounds": 3,
        "evaluation": rs.Evaluation(validation=0.1, test=0.2),
        "execution": rs.Execution(block=3),
    }
    return rs.Simulation(**(fields | changes))


@pytest.fixture
def mapped(tmp_path):
    np.save(tmp_path / "x.npy", PIXELS)
    return np.load(tmp_path / "x.npy", mmap_mode="r")


STEPS = {"local": rs.Local(optimizer=SGD(lr=0.1), steps=2)}
CASES = {
    "inplace": {},
    "fused": {"execution": rs.Execution(form="fused", block=3)},
    "fused on all data": {"execution": rs.Execution(form="fused", block=3)} | STEPS,
    "stacked": {"execution": rs.Execution(form="stacked", block=3)},
    "loop": {"execution": rs.Execution(form="loop", block=3)},
    "all data": STEPS,
    "a model of each client's own": {"rule": rs.rules.Ditto(lam=0.1)},
    "several exchanges": {
        "rule": rs.rules.MimeLite(),
        "local": rs.Local(optimizer=SGD(lr=0.1), steps=3, batch_size=4),
    },
}


@pytest.mark.parametrize("case", CASES)
def test_the_same_bits_as_in_memory(mapped, case, monkeypatch):
    changes = CASES[case]
    if case in ("all data", "fused"):
        monkeypatch.setattr(examples_on_disk, "AHEAD", 1)  # a batch or a client at a time
    on_disk = experiment(mapped, **changes)
    assert isinstance(on_disk.load()[0].x_train, FileArray)
    assert same(on_disk.run(None), experiment(PIXELS, **changes).run(None))


@pytest.mark.parametrize("form", ["inplace", "fused"])
def test_later_batches_are_read_ahead(mapped, form, monkeypatch):
    """The others, of the blocks that follow too, are read in a thread of their own."""
    read, seen = FileArray.rows, []

    def rows(self, index, out=None):
        if out is not None and len(index) > 1:  # a batch
            seen.append(threading.current_thread() is threading.main_thread())
        return read(self, index, out)

    from raysim._coordinator.run_driver import start_standalone_coordinator

    run = start_standalone_coordinator(
        experiment(mapped, execution=rs.Execution(form=form, block=3), evaluation=rs.Evaluation())
    )
    run.begin()
    monkeypatch.setattr(FileArray, "rows", rows)
    run.run()
    assert sum(seen) == 3
    assert len(seen) > 6


def test_batches_begin_at_cache_lines_and_are_not_overwritten(mapped):
    dataset, shards = experiment(mapped).load()
    examples = examples_on_disk.StreamedExamples(dataset.x_train, dataset, shards, torch.device("cpu"))
    index = torch.tensor([5, 3, 3, 200])
    (x, y), (again, _) = examples.take(index), examples.take(index + 1)
    assert x.data_ptr() % 64 == again.data_ptr() % 64 == 0
    np.testing.assert_array_equal(x.numpy(), dataset.x_train[index.numpy()])
    np.testing.assert_array_equal(y.numpy(), dataset.y_train[index.numpy()])


def test_a_network_of_tokens_on_disk(tmp_path):
    tokens = np.random.default_rng(0).integers(0, 11, (90, 6)).astype(np.uint16)
    np.save(tmp_path / "x.npy", tokens[:, :-1])
    x = np.load(tmp_path / "x.npy", mmap_mode="r")
    local = rs.Local(optimizer=SGD(lr=0.1), steps=2, batch_size=4)
    results = [
        rs.Simulation(
            data=rs.data.Arrays(x, tokens[:, 1:], x[:9], tokens[:9, 1:]),
            partition=rs.partitions.IID(clients=4),
            model=rs.models.CharGRU(hidden=5),
            local=local,
            rounds=2,
        ).run(None)
        for x in (x, np.array(x))
    ]
    assert same(*results)
    assert memmap_as_file_array(x).max() == tokens[:, :-1].max()
