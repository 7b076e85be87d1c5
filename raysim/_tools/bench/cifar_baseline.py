"""The manual's ``cifar.yaml`` on random images, and its rival: a good PyTorch loop that is written by hand."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.client_blocks import sample_cohort_ids
from raysim._core import streams
from raysim._core.interfaces import Model
from raysim._core.local_training_settings import Local
from raysim._experiment.simulation import Simulation
from raysim.data import Arrays
from raysim.data.augmentations import RandomCrop, RandomFlip
from raysim.data.partitions import Dirichlet
from raysim.optimizers import SGD

PADDING = 4
DIFFERENT_IMAGES = 1000
"""Images that are drawn; the others repeat them, since time does not depend on the pixels."""


def cifar_experiment(model: Model, clients: int = 100, batch: int = 50, side: int = 32) -> Simulation:
    """Return ``cifar.yaml`` of ``docs/gpus.md``, in which a client has ten batches on average.

    Args:
        model: the network.
        clients: all clients, of which ten train in a round.
        batch: the batch size.
        side: of an image, in pixels.
    """
    examples = 10 * batch * clients
    pixels = streams.integers(streams.key(0, "bench"), 256, DIFFERENT_IMAGES, 3, side, side)
    x = pixels.to(torch.uint8).numpy()[np.arange(examples) % DIFFERENT_IMAGES]
    y = np.arange(examples) % 10
    return Simulation(
        data=Arrays(
            x, y, 255 - x[:batch], y[:batch], classes=10, augment=(RandomCrop(PADDING), RandomFlip())
        ),
        partition=Dirichlet(clients=clients, alpha=0.5, min_examples=10),
        model=model,
        local=Local(SGD(lr=0.05, weight_decay=5e-4), epochs=1, batch_size=batch),
        cohort=min(10, clients),
        rounds=500,
        evaluate_every=500,
    )


class CifarLoop:
    """FedAvg on the clients of a ``cifar_experiment``, one after the other, with all of PyTorch's defaults.

    The data stay on the device and are augmented there, the optimiser is torch's ``foreach`` one, and no step waits.

    Args:
        simulation: the experiment.
        device: where to train.
        channels_last: convolve in that memory format.
    """

    def __init__(self, simulation: Simulation, device: str, channels_last: bool = False) -> None:
        self._simulation = simulation
        dataset, self._shards = simulation.load()
        self._x = torch.from_numpy(np.array(dataset.x_train)).to(device)
        self._y = torch.from_numpy(np.array(dataset.y_train)).to(device)
        self._side = torch.arange(self._x.shape[-1], device=device)
        self.model = simulation.initial_model().to(device).train()
        if channels_last:
            self.model.to(memory_format=torch.channels_last)  # pyright: ignore[reportCallIssue]
        self._state = [t for t in self.model.state_dict().values() if t.is_floating_point()]
        own = simulation.local.optimizer
        assert isinstance(own, SGD)
        assert isinstance(own.lr, float)
        self._optimizer = torch.optim.SGD(
            self.model.parameters(), own.lr, weight_decay=own.weight_decay, foreach=True
        )

    def run_round(self, round: int) -> float:
        """Train the clients that raysim draws for a round, average their models, and return the sum of their losses."""
        sim, shards = self._simulation, self._shards
        cohort = sample_cohort_ids(sim.seed, round, shards.number, sim.cohort_size(shards.number))
        server = torch._foreach_mul(self._state, 1.0)
        mean = torch._foreach_mul(self._state, 0.0)
        total = self._x.new_zeros(())
        for client in cohort:
            size = int(shards.sizes_N[client])
            torch._foreach_copy_(self._state, server)
            order = torch.randperm(size, device=self._x.device) + int(shards.start_N[client])
            for index_B in order.split(sim.local.batch_size or size):
                total += self._take_step(index_B)
            torch._foreach_add_(mean, self._state, alpha=size / shards.sizes_N[cohort].sum())
        torch._foreach_copy_(self._state, mean)
        return total.item()

    def _take_step(self, index_B: Tensor) -> Tensor:
        x_B = self._crop_and_flip(self._x.index_select(0, index_B))
        self._optimizer.zero_grad()
        with torch.autocast(
            x_B.device.type, torch.bfloat16, self._simulation.execution.precision == "bfloat16"
        ):
            loss = F.cross_entropy(self.model(x_B), self._y.index_select(0, index_B))
        loss.backward()
        self._optimizer.step()
        return loss.detach()

    def _crop_and_flip(self, x_B: Tensor) -> Tensor:
        B, channels, _, side = x_B.shape
        row, column = torch.randint(2 * PADDING + 1, (2, B, 1), device=x_B.device) + self._side
        column = torch.where(torch.rand(B, 1, device=x_B.device) < 0.5, column.flip(1), column)
        pixel = (side + 2 * PADDING) * row[:, :, None] + column[:, None]
        padded = F.pad(x_B, (PADDING,) * 4).flatten(2)
        return padded.gather(2, pixel.view(B, 1, -1).expand(-1, channels, -1)).view_as(x_B)
