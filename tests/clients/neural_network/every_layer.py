"""Small networks around torch's usual layers, and the check that they train in bfloat16."""

from torch import nn
from torch.nn.utils.parametrizations import weight_norm

import raysim as rs
from raysim._core import streams
from tests.support.plain import Calling, Y, data, with_batches

X = streams.normal(streams.key(4), 30, 4, 4, 4)


def series(layer, call=lambda layer, x: layer(x)):
    """A layer for [B, 4, 16] in a network for [B, 4, 4, 4]."""
    return Calling(lambda layers, x: call(layers[0], x.flatten(2)), layer)


first = lambda layer, x: layer(x)[0]
LAYERS = {
    "BatchNorm1d": lambda: series(nn.BatchNorm1d(4)),
    "BatchNorm2d": lambda: nn.BatchNorm2d(4),
    "BatchNorm2d without weights": lambda: nn.BatchNorm2d(4, affine=False),
    "frozen BatchNorm2d": lambda: nn.BatchNorm2d(4).eval(),
    "InstanceNorm1d": lambda: series(nn.InstanceNorm1d(4, affine=True)),
    "InstanceNorm2d with statistics": lambda: nn.InstanceNorm2d(4, affine=True, track_running_stats=True),
    "GroupNorm": lambda: nn.GroupNorm(2, 4),
    "LayerNorm": lambda: nn.LayerNorm(4),
    "RMSNorm": lambda: nn.RMSNorm(4),
    "weight_norm": lambda: weight_norm(nn.Linear(4, 4)),
    "PReLU": lambda: nn.PReLU(4),
    "GELU": nn.GELU,
    "Softmax": lambda: nn.Softmax(1),
    "Dropout": lambda: nn.Dropout(0.2),
    "Dropout2d": lambda: nn.Dropout2d(0.2),
    "AvgPool2d": lambda: nn.AvgPool2d(3, 1, 1),
    "ConvTranspose2d": lambda: nn.ConvTranspose2d(4, 4, 3, padding=1),
    "Bilinear": lambda: series(nn.Bilinear(16, 16, 16), lambda layer, x: layer(x, x)),
    "LSTM": lambda: series(nn.LSTM(16, 16, batch_first=True), first),
    "GRU": lambda: series(nn.GRU(16, 16, batch_first=True), first),
    "GRUCell": lambda: series(nn.GRUCell(64, 64), lambda layer, x: layer(x.flatten(1))),
    "attention": lambda: series(nn.TransformerEncoderLayer(16, 2, 8, 0.0, batch_first=True)),
}


def in_bfloat16(name, forms, placement):
    """With padded batches and full gradients, the update is that of float32 within bfloat16's rounding."""
    build = lambda: nn.Sequential(nn.Conv2d(4, 4, 1), LAYERS[name](), nn.Flatten(), nn.Linear(64, 3))
    local = rs.Local(rs.optimizers.SGD(lr=0.05), epochs=1, batch_size=5)
    sim = with_batches(build, data=data(X, Y[:30]), local=local, rounds=1, placement=placement)
    sim = sim.replaced(probes=(rs.probes.GradientDeviation(),))
    exact = sim.replaced(execution=rs.Execution(form="loop")).run(None)
    start = sim.initial_model()
    way = sum((exact.weights()[n] - p).square().sum() for n, p in start.named_parameters()).sqrt()
    for form in forms:
        half = sim.replaced(execution=rs.Execution(form=form, precision="bfloat16")).run(None)
        assert 0 < (half.x_P - exact.x_P).norm() < 0.1 * way, form
