"""DP-SGD under raysim, beside Opacus in a loop over clients. It needs Opacus.

    python -m tests.benchmarks.dpsgd

For each network it prints how far the two updates of a round without noise are apart, the ε of both, and their speed
on one thread. Opacus is timed in its two modes, "hooks" and "ghost". Its batches are cut from tensors, since its
``DataLoader`` would add to its time, and nothing is set up again for a client.

Beside Opacus 1.6, the updates differ by less than 1e-6 in float64, and ε agrees to six decimals with its "rdp".
"""

from __future__ import annotations

import argparse
import copy
import importlib.util
import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from raysim._clients.hardware.threads import threads
from raysim._core import streams
from raysim._core.dpsgd_settings import DPSGD
from raysim._core.local_training_settings import Local
from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._tools.bench.timing_helpers import RoundTimer, time_call
from raysim._tools.bench.workloads import cnn, mlp
from raysim.data import Arrays
from raysim.data.partitions import IID
from raysim.optimizers import SGD

CLIENTS, EXAMPLES, BATCH, STEPS, ROUNDS, WARM = 4, 1024, 64, 5, 12, 2
LR, CLIP, SIGMA, DELTA = 0.5, 1.0, 1.0, 1e-5
MODES = ("hooks", "ghost")


def tabular_network() -> nn.Module:
    """Return a network for a table of 30 columns."""
    return nn.Sequential(nn.Linear(30, 32), nn.ReLU(), nn.Linear(32, 10))


def strided_cnn() -> nn.Module:
    """Return a small network with two strided convolutions, as is usual for private training on MNIST."""
    first = nn.Conv2d(1, 16, 8, 2, padding=3)
    second = nn.Conv2d(16, 32, 4, 2)
    images = [first, nn.ReLU(), nn.MaxPool2d(2, 1), second, nn.ReLU(), nn.MaxPool2d(2, 1), nn.Flatten()]
    return nn.Sequential(*images, nn.Linear(512, 32), nn.ReLU(), nn.Linear(32, 10))


def embedding() -> nn.Module:
    """Return a network for texts of 32 tokens."""
    return nn.Sequential(nn.Embedding(2000, 16), nn.Flatten(), nn.Linear(512, 10))


CASES: dict[str, tuple[Callable[[], nn.Module], tuple[int, ...]]] = {
    "MLP 30-32-10": (tabular_network, (30,)),
    "MLP 784-64-10": (mlp(64), (784,)),
    "CNN, strided": (strided_cnn, (1, 28, 28)),
    "CNN, 5 x 5": (cnn, (1, 28, 28)),
    "embedding": (embedding, (32,)),
}
"""The network, and the shape of an example."""


class OpacusFedAvgLoop:
    """FedAvg over clients that train a copy of a network with Opacus.

    Args:
        model: the network.
        shares: inputs and labels of each client.
        mode: Opacus's ``grad_sample_mode``.
        batch: expected size of a batch.
        sigma: noise multiplier.
    """

    def __init__(
        self, model: nn.Module, shares: list[tuple[Tensor, Tensor]], mode: str, batch: int, sigma: float
    ) -> None:
        self.model = copy.deepcopy(model)
        self.shares = shares
        self.batch = batch
        self.engine = importlib.import_module("opacus").PrivacyEngine(accountant="rdp")
        made = self.engine.make_private(
            module=self.model,
            optimizer=torch.optim.SGD(self.model.parameters(), LR),
            data_loader=DataLoader(TensorDataset(*shares[0]), batch),
            noise_multiplier=sigma,
            max_grad_norm=CLIP,
            grad_sample_mode=mode,
        )
        self.private, self.optimizer = made[:2]
        self.criterion = made[2] if mode == "ghost" else nn.CrossEntropyLoss()

    @torch.enable_grad()
    def round(self) -> None:
        """Run a round."""
        parameters = [p.data for p in self.model.parameters()]
        server = [p.clone() for p in parameters]
        mean = [torch.zeros_like(p) for p in parameters]
        for x, y in self.shares:
            torch._foreach_copy_(parameters, server)
            for _ in range(STEPS):
                drawn = torch.rand(len(y)) < self.batch / len(y)
                self.optimizer.zero_grad()
                self.criterion(self.private(x[drawn]), y[drawn]).backward()
                self.optimizer.step()
            torch._foreach_add_(mean, parameters, alpha=1 / len(self.shares))
        torch._foreach_copy_(parameters, mean)

    def epsilon(self) -> float:
        """Return the ε of one client. The engine has counted the steps of all."""
        accountant = copy.deepcopy(self.engine.accountant)
        accountant.history = [(s, q, steps // len(self.shares)) for s, q, steps in accountant.history]
        return accountant.get_epsilon(DELTA)


def _experiment(name: str, examples: int) -> tuple[Simulation, nn.Module, list[tuple[Tensor, Tensor]]]:
    """Return an experiment on random data, its initial network, and the examples of each client."""
    network, shape = CASES[name]
    key = streams.key("private")
    size = (CLIENTS * examples, *shape)
    x = (streams.integers(key, 2000, *size) if network is embedding else streams.normal(key, *size)).numpy()
    y = np.arange(len(x)) % 10
    given: Any = network
    sim = Simulation(
        data=Arrays(x, y, x[:BATCH], y[:BATCH]),
        partition=IID(CLIENTS),
        model=given,
        local=Local(SGD(lr=LR), steps=STEPS, batch_size=BATCH, privacy=DPSGD(CLIP, SIGMA, delta=DELTA)),
        rounds=ROUNDS,
        evaluate_every=ROUNDS,
        placement=Placement(threads=1, device="cpu"),
    )
    data, _ = sim.load()
    shares = (torch.from_numpy(np.array(a)).split(examples) for a in (data.x_train, data.y_train))
    return sim, sim.initial_model(data), list(zip(*shares, strict=True))


def max_update_difference(name: str) -> str:
    """Return the largest difference between two updates without noise, and their largest number. Batches are whole."""
    sim, model, shares = _experiment(name, BATCH)
    ours = (
        sim.replaced(local=replace(sim.local, privacy=DPSGD(CLIP, 0)), rounds=1)
        .run(None, progress=False)
        .model()
    )
    # In float64, since a ReLU or a pooling window that rounding switches would outweigh all other differences.
    exact = [(x.double() if x.is_floating_point() else x, y) for x, y in shares]
    theirs = OpacusFedAvgLoop(model.double(), exact, "hooks", BATCH, 0.0)
    theirs.round()
    start, a, b = (
        nn.utils.parameters_to_vector(m.parameters()).detach() for m in (model, ours, theirs.model)
    )
    return f"updates of up to {(b - start).abs().max():.3f} differ by {(a - b).abs().max():.0e}"


def measure(name: str) -> str:
    """Return a line of figures. raysim and Opacus take turns, round by round."""
    sim, model, shares = _experiment(name, EXAMPLES)
    loops = {mode: OpacusFedAvgLoop(model, shares, mode, BATCH, SIGMA) for mode in MODES}
    timer = RoundTimer(*(partial(time_call, loop.round) for loop in loops.values()), warm=WARM)
    spent = sim.run(None, progress=False, on_event=timer).metrics["example_epsilon"].iloc[-1]
    ratios = (f"{timer.speedup(number):.1f} x {mode}" for number, mode in enumerate(MODES))
    return (
        f"{name}: {max_update_difference(name)}; epsilon {spent:.6f} and {loops['hooks'].epsilon():.6f}; "
        f"{1000 * timer.median() / (CLIENTS * STEPS):.2f} ms a step, the speed of {', '.join(ratios)}"
    )


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a line for each network."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.parse_args(arguments)
    if not importlib.util.find_spec("opacus"):
        parser.error("this benchmark needs Opacus: pip install opacus")
    warnings.filterwarnings("ignore", "Secure RNG|Full backward hook")
    with threads(1):
        for name in CASES:
            print(measure(name), flush=True)


if __name__ == "__main__":
    main()
