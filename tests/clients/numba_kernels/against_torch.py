"""Compares a fused network with PyTorch."""

import copy

import pytest
import torch

from raysim._clients.backends import Fused
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim._core.losses import SquaredError


@pytest.fixture(autouse=True)
def seeded():
    with torch.random.fork_rng():
        torch.manual_seed(0)
        yield


def compiled(net, x_CB, y_CB, rows=None, facts=None):
    """Losses and gradients from the compiled loops, and from nothing else."""
    network = NetworkFunction(net, SquaredError(), facts=facts, inputs=x_CB[0, :2])
    batch = Batch(x_CB, y_CB, key_C=streams.key(0, torch.arange(len(x_CB))))
    rows = network.initial().repeat(len(x_CB), 1) if rows is None else rows
    return Fused(network)._compiled_gradient(rows, batch, torch.empty_like), network, batch


def assert_equals_torch(net, shape, examples=5, scale=1.0):
    """The gradient of each parameter, and running statistics after the batch."""
    with torch.no_grad():
        for p in net.parameters():  # gains of one and biases of zero would hide faults
            p.add_(0.1 * torch.randn_like(p))
    x, exact = scale * torch.randn(examples, *shape), copy.deepcopy(net).double()
    out = exact(x.double())
    y = torch.randn(out.shape)
    loss = 0.5 * (out - y).square().sum() / examples
    loss.backward()
    (loss_C, grad_CP), network, _ = compiled(net, x[None], y[None])
    torch.testing.assert_close(loss_C[0].double(), loss.detach(), rtol=1e-5, atol=0)
    expected = {name: t.grad if t.requires_grad else t for name, t in trained_state_tensors(exact).items()}
    largest = max(float(t.abs().max()) for t in expected.values())
    for name, got in network.unflatten_parameters(grad_CP[0]).items():
        off = 1e-5 * float(expected[name].abs().max()) + 2e-6 * largest
        torch.testing.assert_close(
            got.double(), expected[name], rtol=0, atol=off, msg=lambda m, n=name: f"{n}: {m}"
        )
