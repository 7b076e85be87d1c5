"""Convolutions take TF32 as in PyTorch, unless float32 is written or a stored run began with it."""

import dataclasses

import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim._coordinator.prepare import PreparedExperiment
from tests.support.cases_in_turn import in_turn
from tests.support.convolutional import assert_trains_as_pytorch, experiment, plain_fedavg
from tests.support.experiments import digits
from tests.system.gpu.both import CPU, CUDA, close, run
from tests.system.gpu.networks import LARGE
from tests.system.gpu.scripts import by_argument

pytestmark = pytest.mark.usefixtures("gpu")


def test_the_device_rounds_as_tf32_does(gpu):
    x, one = torch.tensor([1 + 2.0**-12, 1 + 3 * 2.0**-12, -1 - 2.0**-10]).cuda(), torch.ones(1, 1).cuda()
    convolve = lambda: F.conv1d(x[None, None], one[None]).flatten().tolist()
    assert convolve() == [1, 1 + 2.0**-10, -1 - 2.0**-10]
    assert (x[:, None] @ one).flatten().tolist() == x.tolist()
    gpu.capability = (7, 5)
    assert convolve() == x.tolist()


def settings(model, loader, device):
    by_argument(model, loader, device)
    cudnn = torch.backends.cudnn
    return {
        "conv": cudnn.allow_tf32 + 0.0,
        "matmul": torch.backends.cuda.matmul.allow_tf32 + 0.0,
        "search": cudnn.benchmark + 0.0,
    }


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, [1, 0, 0]),
        ({"precision": "float32"}, [0, 0, 0]),
        ({"precision": "tf32"}, [1, 1, 0]),
        ({"cudnn_benchmark": True}, [1, 0, 1]),
    ],
)
def test_a_training_function_finds_the_settings(fields, expected):
    local = rs.Local(train=settings, batch_size=8)
    result, _, _ = run(
        experiment("group norm", "equal", local=local, execution=rs.Execution(**fields)), strict=False
    )
    assert result.metrics[["train_conv", "train_matmul", "train_search"]].iloc[-1].tolist() == expected


@pytest.mark.parametrize(
    ("name", "backend", "precision"),
    in_turn(["residual", "functional", "batch norm", "series"], ["loop", "stacked"], ["auto", "tf32"]),
)
def test_no_check_takes_tf32_for_a_fault(name, backend, precision):
    simulation = experiment(name, "a few sizes", execution=rs.Execution(backend, precision=precision))
    result, ready, warned = run(simulation, strict=False)
    assert (ready.form, warned) == (backend, [])
    # TF32 has three decimal digits, and a maximum in pooling may then be another pixel.
    assert_trains_as_pytorch(result, plain_fedavg(simulation), 5e-2)
    assert not torch.equal(result.x_P, run(simulation.replaced({"execution.precision": "float32"}))[0].x_P)


@dataclasses.dataclass(frozen=True)
class Plain(parts.Optimizer):
    lr: float
    needs_cpu: bool = False

    def update(self, x_CP, grad_CP, state, lr):
        x_CP -= lr * grad_CP * (torch.ones(x_CP.shape) if self.needs_cpu else 1)


def test_tf32_does_not_keep_a_users_optimiser_from_vectorised_runs():
    lines = []
    simulation = experiment("residual", "equal", placement=CUDA).replaced({"local.optimizer": Plain(0.1)})
    rs.tuning.sweep(simulation, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, tell=lines.append)
    assert any("were vectorised" in line for line in lines), lines


@pytest.mark.parametrize("began", ["format 9", "float32", "auto"])
def test_a_resumed_run_keeps_its_arithmetic(tmp_path, monkeypatch, began):
    default = experiment("group norm", "equal", placement=CUDA, rounds=3)
    first = default if began == "auto" else default.replaced({"execution.precision": "float32"})
    with monkeypatch.context() as earlier:
        if began == "format 9":
            earlier.setattr("raysim._experiment.storage.manifest.FORMAT", 9)
            earlier.setattr(
                PreparedExperiment, "network_checkpoint_metadata", lambda self: self.network.facts.to_json()
            )
        first.replaced(rounds=1).run(tmp_path / "run")
    rs.resume(tmp_path / "run", default.replaced(rounds=2))
    assert torch.equal(rs.resume(tmp_path / "run", default).x_P, first.run(None).x_P)


def test_a_gpu_without_bfloat16_says_so(gpu):
    simulation = experiment("group norm", "equal", execution=rs.Execution(precision="bfloat16"))
    assert run(simulation)[2] == []
    gpu.capability = (7, 5)
    with pytest.warns(rs.PerformanceWarning, match="This GPU .* only emulates bfloat16"):
        run(simulation)


# ---- the user's components -------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True)
class Decay(parts.Schedule):
    first: float

    def value(self, round):
        return self.first * (0.9**round if round < 100 else float(torch.tensor(0.01)))


@dataclasses.dataclass(frozen=True)
class Halving(parts.Optimizer):
    lr: float

    def update(self, x_CP, grad_CP, state, lr):
        x_CP -= lr * grad_CP / 2


@dataclasses.dataclass(frozen=True)
class Late(Halving):
    def update(self, x_CP, grad_CP, state, lr):
        if self.lr > 1:
            grad_CP = torch.zeros(x_CP.shape)
        x_CP -= lr * grad_CP


OPTIMIZERS = {
    "schedule": (rs.optimizers.SGD(Decay(0.1)), ""),
    "optimiser": (Halving(0.1), ""),
    "torch's": (lambda parameters: torch.optim.SGD(parameters, 0.1, 0.5, dampening=0.1), ""),
    "on the CPU": (Plain(0.1, needs_cpu=True), "same device"),
    "not reached": (Late(0.1), "did not reach line"),
}


@pytest.mark.parametrize("name", OPTIMIZERS)
def test_a_users_optimiser_takes_the_gpu_or_says_why_not(name):
    optimizer, reason = OPTIMIZERS[name]
    simulation = digits(
        **LARGE | {"local": dataclasses.replace(LARGE["local"], optimizer=optimizer)}, rounds=1
    )
    result, ready, _ = run(simulation, rs.Placement())
    assert ready.device.startswith("on the GPU") == (not reason)
    assert reason in " ".join(ready.advice)
    close(result, run(simulation, CPU)[0])
