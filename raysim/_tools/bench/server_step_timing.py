"""``raysim bench server``: the server's step for a language model of 29 million parameters.

It times Adam and Muon on one core and on all. With ``--copies`` it counts instead how many vectors of the model's size
pass between worker and GPU in a round; this needs a GPU, and uses a smaller model.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections import Counter
from typing import Any

import torch
from torch import Size, Tensor

from raysim._clients.hardware.fast_server_step import CoreStepper
from raysim._clients.hardware.malloc_tuning import reusing_memory
from raysim._clients.hardware.threads import threads
from raysim._clients.training.per_layer_optimizer import bind_layer_shapes
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core.local_training_settings import Local
from raysim._core.machine import mmap_tensor_pool
from raysim._core.machine.torch_internals import TorchDispatchMode
from raysim._core.machine.usable_cores import cores
from raysim._core.optimizer_interface import Optimizer, Shapes
from raysim._core.placement import Placement
from raysim._core.server_state import Server
from raysim._core.server_step import Stepper
from raysim._experiment.simulation import Simulation
from raysim._tools.bench.timing_helpers import Stopwatch
from raysim.data import Digits
from raysim.data.partitions import IID
from raysim.models import MLP
from raysim.optimizers import SGD, Adam, Muon
from raysim.rules import Averaging

OPTIMIZERS = {"Adam": Adam(lr=1e-3), "Muon": Muon(lr=0.02)}
STEPS = {"Adam": 7, "Muon": 1}
"""Steps that are timed."""


def llama_layer_shapes(
    vocabulary: int = 19_200, width: int = 512, hidden: int = 1408, depth: int = 6
) -> Shapes:
    """Return the layers of a Llama with a tied embedding."""
    block = {name: Size([width, width]) for name in ("query", "key", "value", "out")}
    block |= {"gate": Size([hidden, width]), "up": Size([hidden, width]), "down": Size([width, hidden])}
    block |= {"attention_norm": Size([width]), "mlp_norm": Size([width])}
    blocks = {f"{i}.{name}": shape for i in range(depth) for name, shape in block.items()}
    matrices = frozenset(name for name, shape in blocks.items() if len(shape) == 2)
    return Shapes({"embedding": Size([vocabulary, width]), **blocks, "norm": Size([width])}, matrices)


def time_optimizer_steps(
    optimizer: Optimizer, shapes: Shapes, steppers: list[Stepper], steps: int
) -> list[float]:
    """Return the median seconds of a step for each stepper. They take turns, and must give bit-identical results."""
    optimizer = bind_layer_shapes(optimizer, shapes)
    size = sum(shape.numel() for shape in shapes.values())
    grad_P = torch.randn(size, generator=torch.Generator().manual_seed(0))
    with steppers[-1].as_current_stepper():
        server = Server(grad_P.flip(0)).step(optimizer, grad_P)
        expected_P = server.step(optimizer, grad_P).x_P.clone()
    seconds: list[list[float]] = [[] for _ in steppers]
    for _ in range(steps):
        for stepper, taken in zip(steppers, seconds, strict=True):
            stopwatch = Stopwatch()
            with stepper.as_current_stepper():
                after = server.step(optimizer, grad_P)
            taken.append(stopwatch.seconds())
            if not torch.equal(after.x_P, expected_P):
                raise RuntimeError(f"The bits of {type(optimizer).__name__} depend on the threads.")
            del after  # the next step reuses its memory, as in a run
    return [statistics.median(taken) for taken in seconds]


class _Copies(TorchDispatchMode):
    """Counts the numbers that are copied between devices, by the type of device that receives them."""

    def __init__(self) -> None:
        super().__init__()
        self.numbers: Counter[str] = Counter()

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        place = {"aten._to_copy.default": 0, "aten.copy_.default": 1}.get(str(func))
        if place is not None and isinstance(args[place], Tensor) and args[place].device != result.device:
            self.numbers[result.device.type] += result.numel()
        return result


def copies(optimizer: Optimizer | None) -> tuple[float, float]:
    """Return the vectors that go to the GPU, and those that come from it, in the second round of ``Averaging``."""
    simulation = Simulation(
        data=Digits(),
        partition=IID(clients=2),
        model=MLP(hidden=(64, 8192)),
        rule=Averaging(optimizer),
        local=Local(SGD(lr=0.01), steps=1, batch_size=8),
        rounds=2,
        placement=Placement(device="cuda"),
    )
    run = start_standalone_coordinator(simulation)
    server = run.step()
    with _Copies() as counted:
        run.step(server)
    run.worker_group.close()
    return counted.numbers["cuda"] / run.prepared.P, counted.numbers["cpu"] / run.prepared.P


def print_device_copies() -> None:
    """Print the copies in a round as a table."""
    sys.stdout.write("| server optimiser | vectors to the GPU | from the GPU |\n| --- | ---: | ---: |\n")
    for name, optimizer in {"none": None, **OPTIMIZERS}.items():
        sys.stdout.write(f"| {name} | {' | '.join(f'{number:.2f}' for number in copies(optimizer))} |\n")


def print_step_times() -> None:
    """Print the seconds of a step as a table."""
    sys.stdout.write(
        f"| server optimiser | undivided | 1 core | {cores()} cores |\n| --- | ---: | ---: | ---: |\n"
    )
    steppers = [Stepper(), CoreStepper(1), CoreStepper(cores())]
    mmap_tensor_pool.set_vector_caching(True)
    with threads(1), reusing_memory():
        for name, optimizer in OPTIMIZERS.items():
            seconds = time_optimizer_steps(optimizer, llama_layer_shapes(), steppers, STEPS[name])
            sys.stdout.write(f"| {name} | {' | '.join(f'{taken:.2f} s' for taken in seconds)} |\n")


def main(arguments: list[str] | None = None) -> None:
    """Run the command."""
    parser = argparse.ArgumentParser("raysim bench server", description=__doc__)
    parser.add_argument("--copies", action="store_true", help="count copies between host and GPU")
    if not parser.parse_args(arguments).copies:
        print_step_times()
    elif torch.cuda.is_available():
        print_device_copies()
    else:
        parser.error("--copies needs a GPU, or the simulated one of `python -m tests.support.fake_cuda`")


if __name__ == "__main__":
    main()
