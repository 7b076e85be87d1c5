"""Networks that use a parameter without its layer train as in plain torch."""

import functools

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint

from raysim._clients.neural_network.copy_network import deep_copy
from tests.support.plain import assert_as_in_torch


class Two(nn.Module):
    """Two linear layers; ``prepare`` adds something in ``__init__`` that ``run`` uses."""

    def __init__(self):
        super().__init__()
        self.a, self.b = nn.Linear(6, 5), nn.Linear(5, 3)
        self.prepare()

    def forward(self, x):
        return self.b(self.run(x).tanh())


class ListOfParameters(Two):
    def prepare(self):
        self.held = [self.a.weight]

    def run(self, x):
        return F.linear(x, self.held[0])


class PartialOfParameter(Two):
    def prepare(self):
        self.run = functools.partial(F.linear, weight=self.a.weight)


class FunctionOfSelf(Two):
    def prepare(self):
        self.run = lambda x: self.a(x)


class FunctionWithDefault(Two):
    def prepare(self):
        self.runs = {"first": [lambda x, layer=self.a: layer(x)]}

    def run(self, x):
        return self.runs["first"][0](x)


class Features(Two):
    """A hook stores a layer's output for later."""

    def prepare(self):
        self.kept = {}
        self.a.register_forward_hook(lambda layer, inputs, out: self.kept.update(a=out))

    def run(self, x):
        self.a(x)
        return self.kept["a"]


class Checkpointed(Two):
    def prepare(self):
        self.c = nn.Linear(5, 5)

    def run(self, x):
        return checkpoint(self.c, self.a(x), use_reentrant=False)


class CheckpointedConvolution(Two):
    """The backward pass reads the weights again."""

    def prepare(self):
        self.c = nn.Conv1d(1, 1, 3, padding=1)

    def run(self, x):
        return checkpoint(self.c, self.a(x).unsqueeze(1), use_reentrant=False).squeeze(1)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:This network cannot be vectorised over clients")
@pytest.mark.parametrize("form", ["loop", "stacked"])
@pytest.mark.parametrize("net", Two.__subclasses__())
def test_trains_as_in_torch(net, form):
    assert_as_in_torch(net, form=form)


def test_functions_of_a_copy_use_the_copy():
    """Also functions that refer to lists of layers, each other or themselves."""

    class Net(Two):
        def prepare(self):
            layers, calls = [self.a, self.b], []

            def chained(x, n=2):
                calls.append(n)
                return x if n == 0 else chained(layers[2 - n](x), n - 1)

            self.chained, self.shared = chained, calls

    net = Net()
    copy = deep_copy(net)
    with torch.no_grad():
        copy.b.weight.zero_()
        copy.b.bias.fill_(7)
    assert (copy.chained(torch.ones(2, 6)) == 7).all()
    assert (net.chained(torch.ones(2, 6)) != 7).all()
    assert copy.shared == [2, 1, 0] == net.shared
