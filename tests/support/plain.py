"""Own networks in small experiments, and the plain torch loop that they must equal."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs

X, Y = torch.randn(60, 6, generator=torch.Generator().manual_seed(1)), torch.arange(60) % 3
CLIENTS = [range(a, a + 15) for a in range(0, 60, 15)]
STEP = 0.3


class Calling(nn.Module):
    """A network of some layers and a function (layers, x) -> outputs."""

    def __init__(self, forward, *layers):
        super().__init__()
        self.of, self.layers = forward, nn.ModuleList(layers)

    def forward(self, x):
        return self.of(self.layers, x)


def made(build):
    """A factory that always draws the same network."""

    def factory():
        torch.manual_seed(3)
        return build()

    return factory


def data(x=X, y=Y, **fields):
    return rs.data.Arrays(x, y, x, y, **fields)


def sim(build, arrays=None, form="auto", rounds=3, **fields):
    """Four clients with all of their data in two steps a round: nothing depends on an order."""
    return rs.Simulation(
        data=arrays or data(),
        partition=rs.partitions.Explicit([list(c) for c in CLIENTS]),
        model=rs.models.Custom(made(build)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=STEP), steps=2, batch_size=None),
        rounds=rounds,
        execution=rs.Execution(form=form),
        **fields,
    )


def with_batches(factory, form="auto", block=None, **changes):
    """Four clients in two steps a round on batches of four, the last one padded: what is random follows the seed."""
    fields = {
        "data": data(),
        "partition": rs.partitions.IID(clients=4),
        "model": rs.models.Custom(factory),
        "local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=4),
        "rounds": 3,
        "execution": rs.Execution(form=form, block=block),
    }
    return rs.Simulation(**(fields | changes))


def by_hand(build, x=X, y=Y, loss=F.cross_entropy, rounds=3):
    """Federated averaging in plain torch: the test loss before each round and at the end."""
    net = made(build)()
    losses = []
    for _ in range(rounds):
        losses.append(loss(net(x), y).item())
        models = []
        for client in CLIENTS:
            own, mine = made(build)(), list(client)  # a deep copy may go on to use the network it was made of
            own.load_state_dict(net.state_dict())
            optimizer = torch.optim.SGD([p for p in own.parameters() if p.requires_grad], lr=STEP)
            for _ in range(2):
                optimizer.zero_grad()
                loss(own(x[mine]), y[mine]).backward()
                optimizer.step()
            models.append(own)
        with torch.no_grad():
            for p, *others in zip(net.parameters(), *(m.parameters() for m in models), strict=True):
                p.copy_(torch.stack(others).mean(0))
    return [*losses, loss(net(x), y).item()]


def assert_as_in_torch(build, x=X, y=Y, loss=F.cross_entropy, given=None, **fields):
    """An experiment comes to the losses of the plain loop; ``given`` is the raysim loss it is told to use."""
    result = sim(build, data(x, y, loss=given), **fields).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(build, x, y, loss), rtol=1e-5)


def assert_refused(says, build, arrays=None, **fields):
    """An experiment ends with this advice in place of results."""
    with pytest.raises(rs.ConfigError, match=says):
        sim(build, arrays, **fields).run(None)
