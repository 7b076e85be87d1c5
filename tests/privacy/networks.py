"""Networks of many kinds, for the gradients of single examples."""

import numpy as np
from torch import nn
from torch.nn import functional as F

import raysim as rs


class Own(nn.Module):
    """Layers, and a function that calls them."""

    def __init__(self, function, *layers):
        super().__init__()
        self.function, self.layers = function, nn.ModuleList(layers)

    def forward(self, x):
        return self.function(x, *self.layers)


def frozen():
    network = nn.Sequential(
        nn.Linear(5, 6), nn.Tanh(), nn.Linear(6, 6, bias=False), nn.ReLU(), nn.Linear(6, 3)
    )
    network[0].requires_grad_(False)
    return network


def convolutions():
    first, second = (
        nn.Conv2d(2, 8, (3, 2), (2, 1), (1, 0)),
        nn.Conv2d(8, 8, 2, padding="same", dilation=(3, 1)),
    )
    images = [
        first,
        nn.ReLU(inplace=True),
        nn.GroupNorm(2, 8),
        second,
        nn.Tanh(),
        nn.Conv2d(8, 16, 3, 3, bias=False),
    ]
    return nn.Sequential(*images, nn.Flatten(), nn.Linear(16, 3))


def branching(x, first, second):
    """Uses a weight without its layer, but only for the data's last example."""
    rare = x[:, :1] == 7
    return second(first(x) + rare * (x @ first.weight.T) if rare.any() else first(x))


VECTORS, IMAGES, SERIES, TOKENS, TEXT = (5,), (2, 6, 6), (3, 9), "tokens", "text"
NETWORKS = {
    "perceptron": (lambda: nn.Sequential(nn.Linear(5, 6), nn.ReLU(), nn.Linear(6, 3)), VECTORS, "chain"),
    "frozen layer": (frozen, VECTORS, "chain"),
    "normalised": (
        lambda: nn.Sequential(nn.Linear(5, 6), nn.LayerNorm(6), nn.GELU(), nn.Linear(6, 3)),
        VECTORS,
        "by_layer",
    ),
    "a layer twice": (
        lambda: Own(
            lambda x, a, b, unused: b(a(a(x).tanh())), nn.Linear(5, 5), nn.Linear(5, 3), nn.Linear(2, 2)
        ),
        VECTORS,
        "by_layer",
    ),
    "a rare branch": (lambda: Own(branching, nn.Linear(5, 4), nn.Linear(4, 3)), VECTORS, "by_layer"),
    "convolutions": (convolutions, IMAGES, "by_layer"),
    "pooled": (
        lambda: nn.Sequential(nn.Conv2d(2, 8, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(32, 3)),
        IMAGES,
        "by_layer",
    ),
    "groups": (
        lambda: nn.Sequential(nn.Conv2d(2, 4, 3, groups=2), nn.PReLU(), nn.Flatten(), nn.Linear(64, 3)),
        IMAGES,
        "by_vmap",
    ),
    "series": (
        lambda: Own(
            lambda x, a, b: b(a(x.flatten(1, -2)).mean(2)), nn.Conv1d(3, 4, 3, 2, 1), nn.Linear(4, 3)
        ),
        SERIES,
        "by_layer",
    ),
    "as many positions first as examples are tried": (
        lambda: Own(
            lambda x, a, b: b(a(x.flatten(1, -2).transpose(0, 1)).tanh().sum(0)),
            nn.Linear(9, 4),
            nn.Linear(4, 3),
        ),
        SERIES,
        "by_vmap",
    ),
    "embedding": (
        lambda: Own(
            lambda x, a, b, c: c(b(a(x)).mean(1)), nn.Embedding(7, 16, 0), nn.Linear(16, 16), nn.Linear(16, 3)
        ),
        TOKENS,
        "by_layer",
    ),
    "tied": (lambda: Own(lambda x, a: F.linear(a(x).tanh(), a.weight), nn.Embedding(7, 4)), TEXT, "by_layer"),
    "recurrent": (
        lambda: Own(
            lambda x, a, b: b(a(x.flatten(1, -2))[0][:, -1]), nn.GRU(9, 3, batch_first=True), nn.Linear(3, 3)
        ),
        SERIES,
        "by_vmap",
    ),
    "transformer": (rs.models.Transformer(width=8, heads=2, layers=1, dropout=0.0), TEXT, "by_layer"),
    "learnt positions": (
        rs.models.Transformer(width=8, heads=2, layers=1, positions="learned"),
        TEXT,
        "by_vmap",
    ),
    "LoRA": (rs.models.LoRA(rs.models.MLP((6,)), rank=2), VECTORS, "by_layer"),
    "LoRA on images": (rs.models.LoRA(rs.models.CNN((2, 4), 4), rank=2), IMAGES, "by_vmap"),
    "branches on its inputs": (
        lambda: Own(
            lambda x, a, b: a(x) * b.weight if x.isfinite().all() else x, nn.Linear(5, 3), nn.PReLU()
        ),
        VECTORS,
        "in_a_loop",
    ),
}
"""The network, the shape of an example, and the way in which its gradients are computed."""


def one_step(name, privacy):
    """A client that takes a step of size 1 on all of its 11 examples."""
    (model, shape, _), rng = NETWORKS[name], np.random.default_rng(0)
    if isinstance(shape, str):
        x = rng.integers(0, 7, (11, 5))
    else:
        x = rng.standard_normal((11, *shape)).astype(np.float32)
        x[-1, 0] = 7
    y = np.roll(x, 1, 1) if shape == TEXT else np.arange(11) % 3
    return rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.Explicit([list(range(11))]),
        model=model,
        local=rs.Local(rs.optimizers.SGD(lr=1.0), steps=1, privacy=privacy),
        rounds=1,
    )
