"""Small convolutional networks, written in many ways, and FedAvg by plain PyTorch as their judge."""

import copy

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs


class Functional(nn.Module):
    """Calls torch's functions itself, with keywords."""

    def __init__(self):
        super().__init__()
        self.weight, self.up = (
            nn.Parameter(torch.randn(*shape) / 4) for shape in ((6, 1, 3, 3), (6, 2, 2, 2))
        )
        self.scale, self.head = nn.Parameter(torch.rand(6) + 0.5), nn.Linear(4, 3)

    def forward(self, x):
        x = F.conv2d(input=F.pad(x, (1, 1, 1, 1), mode="reflect"), weight=self.weight, groups=3)
        x = F.max_pool2d(
            F.group_norm(x, num_groups=2, weight=self.scale).tanh(), kernel_size=2, return_indices=True
        )[0]
        x = F.conv_transpose2d(F.interpolate(x, scale_factor=2), self.up, None, 2, 0, 0, 2)
        return self.head(F.avg_pool2d(F.instance_norm(x).sigmoid() * x, 4).amax((2, 3)))


class Residual(nn.Module):
    """Works in place, concatenates, pads channels, and flattens by ``view``."""

    def __init__(self, norm=nn.BatchNorm2d):
        super().__init__()
        self.first, self.second = (
            nn.Conv2d(3, 4, 3, padding=1),
            nn.Conv2d(4, 4, 3, padding="same", bias=False),
        )
        self.norm, self.last, self.head = norm(4), norm(10), nn.Linear(40, 3)

    def forward(self, x):
        x = F.silu(self.first(x), inplace=True)
        out = self.norm(self.second(x))
        out += x
        x = self.last(F.pad(torch.cat([x, out.tanh_()], 1), (0, 0, 0, 0, 1, 1)))
        return self.head(F.avg_pool2d(x, 4).view(len(x), -1))


class Hooked(Residual):
    """Clips a gradient so rarely that no check before the run meets it."""

    def forward(self, x):
        out = super().forward(x)
        if out.requires_grad:
            out.register_hook(lambda gradient: gradient.clamp(-0.3, 0.3))
        return out


class Words(nn.Module):
    """Reads pixels as words, a third of which are padding. The largest of some equal numbers scales its outputs."""

    def __init__(self, layer=lambda: nn.Conv1d(3, 3, 3)):
        super().__init__()
        self.table, self.layer = nn.Embedding(3, 3, padding_idx=-2), layer()
        self.ties = nn.Parameter(torch.ones(3))

    def forward(self, x):
        words = (x[:, 0, 0] > -0.4).long() + (x[:, 0, 0] > 0.4).long()
        return self.layer(self.table(words).mT).mean(2) * self.ties.max()


def chain(*layers, features=4):
    return nn.Sequential(*layers, nn.Tanh(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(features, 3))


def frozen():
    network = chain(nn.Conv2d(3, 4, 3), nn.GroupNorm(2, 4), nn.Conv2d(4, 4, 3), nn.Conv2d(4, 4, 1))
    for tensor in (*network[0].parameters(), network[1].bias, network[2].weight):
        tensor.requires_grad_(False)
    return network


def twice():
    norm = nn.BatchNorm2d(4, momentum=0.3)
    return chain(nn.Conv2d(3, 4, 3, bias=False), norm, nn.Tanh(), nn.Conv2d(4, 4, 3, bias=False), norm)


NETWORKS = {
    "batch norm": lambda: chain(nn.Conv2d(3, 4, 3, bias=False), nn.BatchNorm2d(4), nn.MaxPool2d(2)),
    "group norm": lambda: chain(nn.Conv2d(3, 4, 3, stride=2), nn.GroupNorm(2, 4)),
    "instance norm": lambda: chain(
        nn.Conv2d(3, 4, 3), nn.InstanceNorm2d(4, affine=True, track_running_stats=True)
    ),
    "functional": Functional,
    "residual": Residual,
    "hooked": Hooked,
    "frozen": frozen,
    "one layer twice": twice,
    "padded words": Words,
    "series": lambda: nn.Sequential(
        nn.Flatten(2),
        nn.Conv1d(3, 4, 5, 3, bias=False),
        nn.BatchNorm1d(4),
        nn.AvgPool1d(4),
        nn.Flatten(),
        nn.Linear(20, 3),
    ),
    "volumes": lambda: nn.Sequential(
        nn.Unflatten(1, (1, 3)),
        nn.Conv3d(1, 2, 2),
        nn.GroupNorm(1, 2),
        nn.MaxPool3d(2),
        nn.Flatten(),
        nn.Linear(18, 3),
    ),
}
SIZES = {"equal": [8, 8, 8], "a few sizes": [22, 19, 16, 16, 5], "many sizes": [15, 14, 13, 12, 11, 10, 2]}
"""Examples of each client, for batches of 8. With many sizes in a step, batch normalisation is masked."""


def experiment(name, sizes, **changes):
    torch.manual_seed(0)
    network = NETWORKS[name]() if isinstance(name, str) else name()
    ends = np.cumsum(SIZES[sizes])
    x, y = torch.randn(ends[-1] + 4, 3, 8, 8).numpy(), np.arange(ends[-1] + 4) % 3
    fields = {
        "data": (x[:-4], y[:-4], x[-4:], y[-4:]),
        "partition": rs.partitions.Explicit(np.split(np.arange(ends[-1]), ends[:-1])),
        "model": network,
        "local": rs.Local(
            rs.optimizers.SGD(0.1, 0.5, weight_decay=0.01), epochs=2, batch_size=8, shuffle=False
        ),
        "rounds": 2,
    }
    return rs.Simulation(**(fields | changes))


def plain_fedavg(simulation, device="cpu", half=False):
    """Return the state of the global model after FedAvg with SGD on all clients."""
    dataset, shards = simulation.load()
    x, y = (torch.tensor(array, device=device) for array in (dataset.x_train, dataset.y_train))
    server, local = simulation.initial_model().to(device).train(), simulation.local
    own = local.optimizer
    for _ in range(simulation.rounds):
        states = []
        for first, size in zip(shards.start_N, shards.sizes_N, strict=False):
            network = copy.deepcopy(server)
            optimizer = torch.optim.SGD(
                network.parameters(), own.lr, own.momentum, 0, own.weight_decay, own.nesterov
            )
            for index in torch.arange(first, first + size).split(local.batch_size) * local.epochs:
                optimizer.zero_grad()
                with torch.autocast(device, torch.bfloat16, half):
                    loss = F.cross_entropy(network(x[index]), y[index])
                loss.backward()
                optimizer.step()
            states.append(network.state_dict())
        shares = shards.sizes_N / shards.sizes_N.sum()
        floats = [name for name, value in states[0].items() if value.is_floating_point()]
        mean = {
            name: sum(w * state[name] for w, state in zip(shares, states, strict=True)) for name in floats
        }
        server.load_state_dict(mean, strict=False)
    return {name: value.cpu() for name, value in mean.items()}


def assert_trains_as_pytorch(result, expected, tolerance=1e-4):
    found = result.model().state_dict()
    torch.testing.assert_close(
        {name: found[name] for name in expected}, expected, rtol=tolerance, atol=tolerance / 5
    )
