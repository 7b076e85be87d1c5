"""The first things to try on a GPU; ``raysim bench gpu tests`` runs them too."""

import pytest
import torch

import raysim as rs
from raysim._core import streams
from tests.support.experiments import digits
from tests.system.gpu.both import agree


@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
def test_cuda_agrees_with_the_cpu(form):
    agree(digits(execution=rs.Execution(form=form, block=6)), form, 1e-3)


def test_streams_are_the_same_bits_on_a_gpu():
    for draw in (streams.bits, streams.uniform):
        assert torch.equal(draw(streams.key(3), 1000), draw(streams.key(3).cuda(), 1000).cpu())


def test_the_device_refuses_what_cuda_refuses():
    """On a real GPU, this holds the rehearsal to it."""
    x = torch.ones(2, 2, device="cuda")
    assert x.device == torch.device("cuda", 0)
    assert (x + torch.tensor(1.0)).sum() == 8
    for mistake in (
        lambda: x + torch.ones(2),
        lambda: x.long() @ x.long(),
        lambda: torch.ones(2)[x[0].long()],
        lambda: torch.rand(1, device="cuda", generator=torch.Generator()),
        lambda: torch.cuda.get_per_process_memory_fraction(torch.device("cuda")),
        x.numpy,
    ):
        with pytest.raises((RuntimeError, TypeError, ValueError)):
            mistake()
    before = torch.cuda.memory_allocated()
    more = torch.empty(1000, device="cuda")
    assert torch.cuda.memory_allocated() - before == 4096 > more.nbytes
