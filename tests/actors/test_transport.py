"""How calls and arrays reach client actors: by a line on this machine, else by Ray, always with the same results."""

import os
import pickle
import signal
import subprocess
import sys
import threading
import time
from dataclasses import replace

import numpy as np
import pytest
import ray.cloudpickle
import torch

import raysim as rs
from raysim._actors import transport
from raysim._actors.ray_worker_group import RayWorkerGroup
from raysim._actors.transport import ActorSocketClient, ActorSocketServer, Address, pickle_value, wrap_for_ray
from raysim._clients.broadcast_table import LazyTable, Table
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import drive_run
from raysim._exchange.channel.requests_and_replies import Exchange
from tests.coordinator.client_actors import conducted, on
from tests.experiment.config.own import as_new_process, project
from tests.support.experiments import digits, same
from tests.support.processes import kill

# ---- calls ---


class Unpicklable(Exception):
    """Has an attribute that cannot be pickled."""

    def __init__(self, text):
        super().__init__(text)
        self.lock = threading.Lock()


def answer(call):
    kind, _, text = call.decode().partition(" ")
    if kind == "sleep":
        time.sleep(float(text))
    if kind == "fail":
        raise ValueError(text)
    if kind == "odd":
        raise Unpicklable(text)
    return text


@pytest.fixture
def listener():
    return ActorSocketServer(answer)


@pytest.fixture
def line(listener):
    return ActorSocketClient(listener.address)


def test_answers_and_errors(line):
    for _ in range(3):
        line.call(b"say yes")
        assert line.reply(5) == "yes"
        line.call(b"fail here")
        with pytest.raises(ValueError, match="here"):
            line.reply(5)
        line.call(b"odd one")
        with pytest.raises(RuntimeError, match="Unpicklable: one"):
            line.reply(5)


def test_a_late_answer_is_dropped(line):
    line.call(b"sleep 0.3")
    with pytest.raises(TimeoutError):
        line.reply(0.05)
    line.call(b"say new")
    assert line.reply(5) == "new"


def test_only_one_caller_with_the_key_is_answered(listener):
    with pytest.raises(Exception, match="digest"):
        ActorSocketClient(Address(listener.address.path, b"x" * transport.KEY))
    ActorSocketClient(listener.address).connection.close()
    with pytest.raises(OSError, match=r".*"):
        ActorSocketClient(listener.address)
    with pytest.raises(OSError, match=r".*"):
        ActorSocketClient(Address("/nowhere", b"key"))


def test_functions_that_others_cannot_import_are_pickled_by_value():
    local = lambda x: x + 1
    assert b"lambda" in pickle_value(local)
    assert len(pickle_value(digits)) < 100


# ---- arrays ---


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="no shared memory without names here")
def test_both_ends_read_the_arrays_of_the_other(listener, line):
    ends = line.memory, listener.memory
    arrays = [np.ones((3, 5), np.float32), np.arange(7), np.empty((0, 4)), np.float32(2.5)]
    for side, (writer, reader) in enumerate((ends, ends[::-1])):
        refs = [writer.put(side, np.asarray(array)) for array in arrays]
        for array, ref in zip(arrays, refs, strict=True):
            np.testing.assert_array_equal(reader.get(ref), array)
            assert reader.get(ref).ctypes.data % transport.ALIGN == 0
    first, last = ends[0].put(0, np.arange(4)), ends[1].put(1, np.arange(4) + 10)
    np.testing.assert_array_equal(ends[1].get(first), np.arange(4))
    np.testing.assert_array_equal(ends[0].get(last), np.arange(4) + 10)
    assert ends[0].put(0, np.zeros(transport.SIDE, np.uint8)) is None
    ends[0].begin()
    assert ends[0].put(0, np.zeros(transport.SIDE, np.uint8)).offset == 0


def packed(shared, memory):
    plan = prepare(digits()).plan(0)
    return transport.ActorRequestPacker(Exchange(len, shared, plan, "sum"), {0: plan}, {0: memory}).pack(
        None
    )[0]


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="no shared memory without names here")
def test_tables_go_through_shared_memory(listener, line):
    rows_GP = torch.arange(30_000.0).view(3, -1)
    tables = Table(rows_GP, np.array([2, 0])), LazyTable(list(rows_GP))
    call, beside = packed(tables, line.memory)
    assert not beside
    assert len(call) < 3000
    for table, value in zip(tables, ray.cloudpickle.loads(call).values, strict=False):
        got = transport.resolve_array_refs(value, listener.memory, ())
        assert torch.equal(got.rows_GP, rows_GP)
        np.testing.assert_array_equal(got.group_N, table.group_N)


def test_tables_of_other_types_are_sent_whole():
    table = Table(torch.ones(2, 3, dtype=torch.bfloat16))
    call, _ = packed((table,), None)
    assert ray.cloudpickle.loads(call).values[0].rows_GP.dtype == torch.bfloat16


def no_line(*_):
    raise OSError


@pytest.mark.slow
def test_results_are_the_same_without_lines_and_without_room_in_memory(ray_session, monkeypatch):
    sim = digits(rule=rs.rules.FedBuff(buffer=3))
    expected = sim.run(None)
    put, refused = transport.SharedMemory.put, []

    def small(memory, side, array):
        refused.append(np.asarray(array).nbytes > 1000)
        return None if refused[-1] else put(memory, side, array)

    with monkeypatch.context() as patch:
        patch.setattr(transport.SharedMemory, "put", small)
        assert same(expected, conducted(sim.replaced(placement=on(1))))
    assert any(refused) == hasattr(os, "memfd_create")  # some builds of Python have no shared memory
    monkeypatch.setattr(ActorSocketClient, "__init__", no_line)
    assert same(expected, conducted(sim.replaced(placement=on(2))))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_a_frozen_actor_is_given_up_after_the_timeout(monkeypatch):
    """It neither answers nor dies."""
    stopped, exchange = [], RayWorkerGroup.exchange

    def freezing(fleet, wanted):
        if wanted.plan.round == 1 and not stopped:
            assert all(fleet.pool.lines)
            stopped.append(fleet.pool.get(fleet.actors[0].pid.remote()))
            fleet.pool.placement = replace(fleet.pool.placement, timeout=2)
            os.kill(stopped[0], signal.SIGSTOP)
        return exchange(fleet, wanted)

    monkeypatch.setattr(RayWorkerGroup, "exchange", freezing)
    try:
        with pytest.raises(RuntimeError, match="did not answer within 2 s"):
            drive_run(digits(placement=on(1), rounds=3))
    finally:
        kill(stopped[0], signal.SIGCONT)  # Ray may have killed it by now


# ---- modules of the user ---


@pytest.mark.slow
def test_actors_find_modules_beside_an_experiment(ray_session, tmp_path):
    with as_new_process(tmp_path):
        file = project(tmp_path / "elsewhere", "brought")
        here = rs.run(file, None)
        there = rs.run(file, None, overrides=["placement.actors=1", "placement.cpus_per_actor=0.5"])
        assert same(here, there)


@pytest.mark.slow
def test_networks_of_transformers_arrive_in_a_process_without_its_modules(tmp_path):
    from transformers import GPT2Config, GPT2LMHeadModel

    net = GPT2LMHeadModel(GPT2Config(vocab_size=9, n_positions=4, n_embd=4, n_layer=1, n_head=1))
    (tmp_path / "net").write_bytes(ray.cloudpickle.dumps(wrap_for_ray(net)))
    # As in an actor, raysim comes first: it makes a torchvision importable that does not match torch.
    read = "import pickle, sys, raysim; print(type(pickle.load(open(sys.argv[1], 'rb'))).__name__)"
    done = subprocess.run(
        [sys.executable, "-c", read, tmp_path / "net"], capture_output=True, text=True, check=True
    )
    assert done.stdout.split()[-1] == "GPT2LMHeadModel"


@pytest.mark.parametrize("protocol", [4, 5])
def test_large_arrays_arrive_as_writable_copies_in_their_layout(protocol):
    rows = np.arange(transport.SIDE // 2, dtype=np.float32).reshape(-1, 4)
    given = [rows, np.arange(3), np.asfortranarray(rows + 1), rows[::2], rows]
    buffers = []
    beside = buffers.append if protocol == 5 else None
    pickled = pickle.dumps(transport.wrap_for_ray(given, always=True), protocol, buffer_callback=beside)
    found = pickle.loads(pickled, buffers=[each.toreadonly() for each in map(memoryview, buffers)])
    assert len(buffers) == (2 if beside else 0)
    assert found[0] is found[-1]
    assert found[2].flags.f_contiguous
    for new, old in zip(found, given, strict=True):
        assert np.array_equal(new, old)
        assert new.flags.writeable
        assert not np.shares_memory(new, old)
