"""Runs on a GPU with little memory equal runs on one with enough, and nothing is trained twice."""

import gc
import math
from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from raysim.tuning.ray_tune.trainable import SweepTrial
from raysim.tuning.sweeps.definition import SweepConfig, SweepDefinition
from raysim.tuning.vectorised import Population
from torch import nn

import raysim as rs
from raysim._clients.hardware import clients_per_gpu_batch, gpu_memory
from raysim._clients.hardware.clients_per_gpu_batch import FEW
from raysim._clients.hardware.gpu_memory import measure_peak_memory
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import Coordinator
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._report.events import Warned
from tests.support.experiments import arrays, digits
from tests.support.fake_cuda.state import GPU
from tests.system.gpu.both import CPU, CUDA
from tests.tuning import stacks

pytestmark = pytest.mark.usefixtures("gpu")


@dataclass
class Used:
    """Bytes after the data were loaded and at the peak, and the number of allocations that failed."""

    begun: int
    peak: int
    failures: int


def leave(room, known=False):
    """Leave this many more bytes to tensors: as a limit that torch knows, or because other programs take the rest."""
    gc.collect()
    GPU.others, GPU.peak = 0, GPU.live
    torch.cuda.set_per_process_memory_fraction(min(1.0, (GPU.live + room) / GPU.memory) if known else 1.0)
    if room < math.inf and not known:
        GPU.others = GPU.free - room
    return GPU.count_again()


def run(ready, room=math.inf, known=False):
    """What a run came to, the memory that it used, and what it said about memory.

    Args:
        ready: the prepared experiment.
        room: bytes beside the data, or with them if they are known.
        known: see ``leave``.
    """
    counts = leave(room if known else math.inf, known)
    before = GPU.live
    coordinator = Coordinator(ready, LocalWorkerGroup(ready.setup, "cuda"))
    counts, begun = counts if known else leave(room), GPU.live - before
    with coordinator.log.forward_warnings():
        coordinator.begin()
    coordinator.run()
    host, texts = (
        coordinator.worker_group.worker,
        [e.text for e in coordinator.log.events if isinstance(e, Warned)],
    )
    found = SimpleNamespace(  # without any tensor of the GPU
        server=coordinator.server,
        rows=coordinator.rows,
        sizes=[cost.most(6) for cost in host.costs.values()],
        data_on_gpu=host.examples.in_memory,
        rows_on_gpu=host.rows.home.type == "cuda",
    )
    return found, Used(begun, GPU.peak - before, counts.failures), [text for text in texts if "emory" in text]


def agree(a, b):
    torch.testing.assert_close(a.server.x_P, b.server.x_P, rtol=1e-4, atol=1e-5)
    for one, other in zip(a.rows, b.rows, strict=True):
        for name in one.keys() - {"seconds"}:
            np.testing.assert_allclose(one[name], other[name], rtol=1e-3, atol=1e-5, err_msg=name)


def experiment(**changes):
    """Eight unequal clients in one block."""
    fields = {
        "data": arrays(n=240, features=20),
        "partition": rs.partitions.Sizes(clients=8, exponent=0.5),
        "local": rs.Local(rs.optimizers.SGD(lr=0.05), steps=2, batch_size=4),
        "cohort": None,
        "rounds": 2,
        "placement": CUDA,
        "execution": rs.Execution(form="stacked", block=8),
    }
    return digits(**(fields | changes))


MOMENTUM = rs.Local(rs.optimizers.SGD(lr=0.05, momentum=0.9), steps=2, batch_size=4, keep_state=True)
BLOCK = rs.Execution(form="stacked", block=40)
MEASURED = rs.Evaluation(validation=0.1, test=0.2, metrics=(rs.metrics.MacroF1(),))
CASES = {
    "control variates": {"rule": rs.rules.Scaffold()},
    "gradients at several points": {"rule": rs.rules.GradAlign(beta=0.1)},
    "models that clients keep and mix": {"rule": rs.rules.Gossip(rs.topologies.Ring()), "local": MOMENTUM},
    "models measured on clients' examples": {"rule": rs.rules.Ditto(lam=0.1), "evaluation": MEASURED},
    "rows gathered by the server": {"rule": rs.rules.Robust(rs.aggregators.Median())},
}


@pytest.mark.parametrize("case", CASES)
def test_less_memory_changes_nothing_else(case):
    """With a fifth of what the run takes."""
    ready = prepare(experiment(**CASES[case]))
    enough, device, told = run(ready)
    assert not told
    little, less, told = run(ready, 0.2 * (device.peak - device.begun))
    agree(enough, little)
    assert less.failures
    assert len(told) <= 1  # none if the clients that were measured had no room either


@pytest.mark.parametrize("network", ["perceptron", "convolution"])
def test_stacks_are_halved_when_memory_runs_out(network):
    """The convolution's workspace is far larger than its tensors, and cuDNN only says that it finds no engine."""
    x, y = np.sin(np.arange(160 * 81, dtype=np.float32)).reshape(160, 1, 9, 9), np.arange(160) % 3
    convolution = lambda: nn.Sequential(nn.Conv2d(1, 1, 9), nn.Flatten(), nn.Linear(1, 3))
    fields = {
        "data": rs.data.Arrays(x, y, x[:2], y[:2]),
        "partition": rs.partitions.IID(40),
        "execution": BLOCK,
    }
    ready = prepare(experiment(**fields, **({"model": convolution} if network == "convolution" else {})))
    enough, used, _ = run(ready)
    little, _, told = run(ready, 0.4 * (used.peak - used.begun))
    agree(enough, little)
    assert told == ["Out of memory with 40 clients at once on cuda: continuing with 10 at once."]


def test_stacks_fit_into_memory_that_is_known():
    """Their size is chosen before memory runs out, and is the same each time."""
    ready = prepare(experiment(partition=rs.partitions.Sizes(clients=40, exponent=0.5), execution=BLOCK))
    enough, used, _ = run(ready)
    sizes = []
    for _ in range(2):
        little, _, told = run(ready, 0.5 * used.peak, known=True)
        agree(enough, little)
        assert not told
        assert little.data_on_gpu
        sizes.append(little.sizes)
    assert sizes[0] == sizes[1]
    assert FEW <= sizes[0][0] < 40


def test_raysim_measures_a_peak_without_autograds_thread():
    with torch.autograd.set_multithreading_enabled(True):
        threads, _ = measure_peak_memory(torch.device("cuda"), torch.autograd.is_multithreading_enabled)
    assert not threads


def test_stacks_fit_beside_tensors_that_fill_most_of_the_memory():
    ready = prepare(experiment(partition=rs.partitions.IID(40), execution=BLOCK, rounds=1))
    others = torch.empty(5_000_000, dtype=torch.uint8, device="cuda")
    found, used, told = run(ready, 110_000, known=True)
    assert (used.failures, told) == (0, [])
    assert FEW <= found.sizes[0] < 40
    del others


def test_measured_memory_does_not_depend_on_the_timing_of_threads():
    x_P = torch.ones(1000, device="cuda", requires_grad=True)

    def two_steps():
        for _ in range(2):
            torch.autograd.grad(x_P.square().sum(), x_P)

    gc.collect()
    peaks = {gpu_memory.measure_peak_memory(x_P.device, two_steps)[1] for _ in range(300)}
    assert len(peaks) == 1
    assert min(peaks) >= x_P.nbytes


def test_kept_rows_may_fill_nearly_half_of_the_gpu():
    """Their width is no multiple of 16, so each row is padded; a stack's rows are written without copying all."""
    fields = {"data": arrays(n=800, features=20), "partition": rs.partitions.IID(clients=200), "cohort": 100}
    ready = prepare(
        experiment(**fields, rule=rs.rules.Scaffold(), rounds=8, model=rs.models.MLP(hidden=(201,)))
    )
    assert ready.P % 16
    store = 200 * 4 * ready.P
    enough, _, _ = run(ready)
    little, _, told = run(ready, 2.05 * store, known=True)
    agree(enough, little)
    assert little.rows_on_gpu
    assert not told


def test_data_larger_than_half_of_the_memory_stay_on_the_host():
    ready = prepare(experiment(data=arrays(n=2400, features=20), evaluation=rs.Evaluation(validation=0.1)))
    enough, used, _ = run(ready)
    little, less, told = run(ready, 1.5 * used.begun, known=True)
    assert not little.data_on_gpu
    assert len(told) == 1
    assert less.begun < used.begun / 4
    agree(enough, little)


def test_data_stay_on_the_host_where_others_use_the_memory():
    ready = prepare(experiment())
    counts = leave(ready.setup.dataset.x_train.nbytes // 2)
    with pytest.warns(UserWarning, match="out of memory.*in a loop"):  # two clients do not fit either
        fleet = LocalWorkerGroup(ready.setup, "cuda")
    assert counts.failures
    assert not fleet.worker.examples.in_memory


def test_advice_when_a_single_client_does_not_fit():
    with pytest.raises(rs.ConfigError, match="gpus_per_actor"):
        run(prepare(experiment()), -20_000)


def test_a_stack_of_experiments_fits_too():
    """With half of the memory that it takes, unknown and then known."""
    sizes = rs.partitions.Sizes(clients=24, exponent=0.5)
    fields = {"data": arrays(n=240), "partition": sizes, "cohort": None, "steps": 2, "rounds": 2}
    fields |= {"execution": rs.Execution(form="stacked"), "rule": rs.rules.Scaffold(option="I")}
    on = lambda place: Population(stacks.every(stacks.rates(momentum=0.5), **fields, placement=place)).run()
    expected = on(CPU)

    def on_gpu(room=math.inf, known=False):
        counts, before = leave(room, known), GPU.live
        for result, other in zip(on(CUDA), expected, strict=True):
            stacks.agree(result, other)
        return GPU.peak - before, counts.failures

    peak, _ = on_gpu()
    with pytest.warns(ResourceWarning):
        assert on_gpu(0.5 * peak)[1]
    assert not on_gpu(0.5 * peak, known=True)[1]


@pytest.mark.parametrize("share", [1, 0.5, 0.25])
def test_a_share_has_room_for_the_context(share):
    gpu_memory.limit_gpu_share(share)
    assert gpu_memory.usable_bytes(torch.device("cuda")) + gpu_memory.CONTEXT == pytest.approx(
        share * GPU.memory
    )


def test_trials_that_share_a_gpu_are_limited():
    block = SweepConfig({"local.optimizer.lr": [0.1, 0.3]}, how="tune", gpus=0.25)
    definition = SweepDefinition(digits(placement=CUDA), block)
    object.__new__(SweepTrial).setup({"point": {"trial": 0, "seeds": "0"}}, definition)
    assert 0.125 < torch.cuda.get_per_process_memory_fraction() < 0.25


# ---- CUDA's limit of 2^31 numbers ------------------------------------------------------------------------------------


@pytest.mark.parametrize("known", [True, False])
def test_a_stack_of_convolutions_stays_below_the_limit_of_their_kernel(gpu, monkeypatch, known):
    """A client has 4 examples with 8 maps of 6 x 6. If raysim does not know the limit, it halves the stack."""
    model = lambda: nn.Sequential(nn.Conv2d(1, 8, 3), nn.Tanh(), nn.Flatten(), nn.Linear(288, 10))
    ready = prepare(digits(model=model, local=MOMENTUM, cohort=12, rounds=1, execution=BLOCK, placement=CUDA))
    expected, _, _ = run(ready)
    monkeypatch.setattr(gpu, "most_numbers", 5 * 4 * 288)
    if known:
        monkeypatch.setattr(clients_per_gpu_batch, "MOST_NUMBERS", gpu.most_numbers)
    found, _, said = run(ready)
    agree(found, expected)
    assert bool(said) != known
    assert (found.sizes == [4]) == known
