"""A model of some million parameters is held and copied no more often than it has to be."""

import io
import pickle
import subprocess
import sys
import warnings
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import safetensors.numpy
import torch
from torch import nn

import raysim as rs
from raysim._actors import transport
from raysim._actors.column_slices import add_sums_in_tree
from raysim._actors.node_transfers import BetweenNodes
from raysim._clients.hardware import memory_estimate
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._coordinator.preparation import memory_sizes
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.requests_and_replies import SummationTree, count_partial_sums_sent
from raysim._experiment.storage import checkpoint, client_state_files
from raysim._experiment.storage.manifest import CheckpointError
from tests.coordinator.client_actors import on
from tests.coordinator.large_model import VECTOR, experiment
from tests.support.experiments import same


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_run_with_checkpoints_holds_only_the_vectors_that_it_needs(tmp_path):
    vectors = 8 + 1 + 2 + 2  # moments, velocity, two sums, a row and its gradient
    command = [sys.executable, "-m", "tests.coordinator.large_model", tmp_path / "run"]
    grown = float(subprocess.check_output(command, cwd=Path(__file__).parents[2]))
    assert vectors - 1.5 < grown < vectors + 1.5


@pytest.mark.slow
def test_the_copies_of_a_network_share_their_initial_parameters():
    run = start_standalone_coordinator(experiment())
    modules = (run.prepared.setup.module, run.prepared.network.module, run.worker_group.worker.network.module)
    before = run.prepared.initial()
    run.step()
    assert len({tuple(p.data_ptr() for p in module.parameters()) for module in modules}) == 1
    assert torch.equal(run.prepared.initial(), before)


def test_a_job_that_is_too_small_is_refused_before_the_network_is_called(monkeypatch):
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "800")
    called = torch.nn.modules.module.register_module_forward_pre_hook(lambda *_: pytest.fail("called"))
    with called, pytest.raises(ConfigError, match=r"parameters, would need at least"):
        experiment().run(None)


@pytest.mark.slow
def test_a_run_that_does_not_fit_is_refused_and_one_that_may_not_is_warned(monkeypatch):
    sim = experiment()
    needed = prepare(sim).peak_memory()
    assert needed.counted - memory_sizes.LIBRARIES - memory_sizes.PROCESS == pytest.approx(
        15 * VECTOR, rel=0.01
    )
    monkeypatch.setattr(memory_estimate, "physical", lambda: 0.8 * needed.counted)
    with pytest.raises(ConfigError, match=r"parameters, would need at least"):
        sim.run(None)
    monkeypatch.setattr(memory_estimate, "physical", lambda: 0.95 * sum(needed))
    with pytest.warns(UserWarning, match=r"will need about 1\.\d GB"):
        sim.replaced(rounds=1).run(None)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_actors_give_the_same_bits_also_after_resuming(tmp_path):
    sim = experiment(rounds=2).replaced(evaluate_every=1)
    sim.replaced(rounds=1).run(tmp_path / "run")
    resumed = rs.resume(tmp_path / "run", sim.replaced(placement=replace(on(2), threads=1)))
    expected = sim.run(None)
    assert same(expected, resumed)
    assert all(map(torch.equal, expected.model().parameters(), resumed.model().parameters()))


# ---- on the way ---


@pytest.mark.parametrize("blocks", [1, 2, 5, 8, 13])
def test_sums_have_the_same_bits_however_they_are_grouped_and_are_only_read(blocks):
    leaves = np.random.default_rng(0).normal(size=(blocks, 50)).astype(np.float32)
    before, tree = leaves.copy(), SummationTree(blocks)
    for block, leaf in enumerate(leaves):
        tree.add((0, block), (torch.tensor(leaf),))
    for nodes in range(1, blocks + 1):
        runs = [np.flatnonzero(np.arange(blocks) * nodes // blocks == node) for node in range(nodes)]
        trees = [add_sums_in_tree([{(0, int(b)): (leaves[b],)} for b in run], blocks) for run in runs]
        sums = [{node: (value.numpy(),) for node, (value,) in own.nodes.items()} for own in trees]
        assert sum(map(len, sums)) == count_partial_sums_sent(blocks, nodes)
        ((total,),) = add_sums_in_tree(reversed(sums), blocks).unshared_nodes().values()
        assert torch.equal(total, tree.total()[0])
        total.zero_()
        np.testing.assert_array_equal(leaves, before)


@pytest.mark.parametrize("read_only", [True, False])
def test_large_parameters_travel_as_arrays_and_keep_ties_hooks_and_types(read_only):
    net = nn.Sequential(nn.Embedding(4096, 1024), nn.Linear(1024, 4096), nn.Linear(3, 3).bfloat16())
    net[1].weight = net[0].weight
    net[1].bias.register_hook(lambda gradient: 2 * gradient)
    net[2].requires_grad_(False)
    buffers = []
    text = pickle.dumps(
        transport.wrap_for_ray(net, net.parameters(), read_only), 5, buffer_callback=buffers.append
    )
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        got = pickle.loads(text, buffers=buffers)
    assert len(text) < 20_000
    assert got[1].weight is got[0].weight
    assert (got[0].weight.data_ptr() == net[0].weight.data_ptr()) == read_only
    for p, q in zip(net.parameters(), got.parameters(), strict=True):
        assert (torch.equal(p, q), p.dtype, p.requires_grad) == (True, q.dtype, q.requires_grad)
    got[1].bias.sum().backward()
    assert (got[1].bias.grad == 2).all()


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_a_stored_model_is_sent_again_only_if_a_bit_has_changed():
    x_P, between = np.zeros(500_000, np.float32), BetweenNodes(None, rs.Placement(), print)
    stored = between.send(x_P, ["head"])
    assert between.send(x_P.copy(), ["head"]) == stored
    x_P[-2] = -0.0
    assert between.send(x_P, ["head"]) != stored


# ---- files of rows ---


def some_rows():
    """Rows of several types, which take several pieces, and which not all clients have."""
    store, generator = ClientRowStore(), torch.Generator().manual_seed(0)
    store.checkout_rows(np.array([7, 2, 5, 0]), "wide", torch.randn(4, 400_001, generator=generator))
    store.checkout_rows(np.array([5, 3]), "flags", torch.tensor([[True, False, True], [False, False, True]]))
    store.checkout_rows(np.array([2]), "count", torch.tensor([3]))
    return store


def test_files_of_rows_are_those_of_safetensors(tmp_path):
    store, file = some_rows(), tmp_path / "rows"
    checkpoint.save_rows(store, file)
    theirs, ids = safetensors.numpy.load_file(file), store.ids_with_rows()
    for name, (held, rows) in store.peek(ids).items():
        np.testing.assert_array_equal(theirs[f"holds.{name}"], held)
        np.testing.assert_array_equal(theirs[f"row.{name}"], rows, strict=True)
    for given in (file, safetensors.numpy.save(theirs), checkpoint.rows_packed(store)):
        other = ClientRowStore()
        np.testing.assert_array_equal(checkpoint.load_client_state_rows(other, [given], 8), ids)
        np.testing.assert_equal(other.peek(ids), store.peek(ids))


@pytest.mark.slow
@pytest.mark.parametrize("kept", [0, 4, 20, -1])
def test_a_file_of_rows_that_is_cut_short_is_refused(kept, tmp_path):
    content = io.BytesIO()
    client_state_files.write_row_file(some_rows(), content)
    (tmp_path / "rows").write_bytes(content.getvalue()[:kept])
    with pytest.raises(CheckpointError, match="cannot be read"):
        checkpoint.load_client_state_rows(ClientRowStore(), [tmp_path / "rows"], 8)
