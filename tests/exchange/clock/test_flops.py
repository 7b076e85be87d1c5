"""``Devices.flops`` times every kind of matrix product by its multiplications, as counted by hand."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.attention import SDPBackend, sdpa_kernel

import raysim as rs
from raysim._clients.hardware.gpu_or_cpu_choice import _count_operations

GENERATOR = torch.Generator().manual_seed(0)
RING = (torch.eye(8) + torch.eye(8).roll(1, 0)).to_sparse()  # 16 entries
pytestmark = pytest.mark.filterwarnings("ignore:Sparse CSR tensor support")


def of(*shape):
    return torch.randn(shape, generator=GENERATOR)


def ends(*offsets):
    return torch.tensor(offsets, dtype=torch.int32)


@torch.library.custom_op("raysim_tests::twice", mutates_args=())
def twice(x: torch.Tensor, w: torch.Tensor) -> torch.Tensor:
    return x @ w @ w


def fused_attention():
    with sdpa_kernel(SDPBackend.FLASH_ATTENTION):
        return F.scaled_dot_product_attention(of(1, 2, 3, 8), of(1, 2, 5, 8), of(1, 2, 5, 8))


PRODUCTS = {
    "tokens by expert": (lambda: torch._grouped_mm(of(12, 8), of(2, 8, 4), ends(3, 12)), 12 * 8 * 4),
    "dropped tokens": (lambda: torch._grouped_mm(of(12, 8), of(2, 8, 4), ends(3, 7)), 7 * 8 * 4),
    "gradient of experts": (lambda: torch._grouped_mm(of(4, 12), of(12, 8), ends(4, 12)), 4 * 12 * 8),
    "equal groups": (lambda: torch._grouped_mm(of(2, 3, 8), of(2, 8, 4)), 2 * 3 * 8 * 4),
    "a library's operation": (lambda: twice(of(3, 4), of(4, 4)), 2 * 3 * 4 * 4),
    "vector": (lambda: of(3, 4) @ of(4), 3 * 4),
    "dot": (lambda: torch.tensordot(of(2, 3), of(2, 3), 2), 6),
    "einsum": (lambda: torch.einsum("bti,eio->bteo", of(2, 3, 4), of(5, 4, 6)), 2 * 3 * 4 * 5 * 6),
    "in place": (lambda: of(3, 5).addmm_(of(3, 4), of(4, 5)), 3 * 4 * 5),
    "addbmm": (lambda: torch.addbmm(of(2, 5), of(3, 2, 4), of(3, 4, 5)), 3 * 2 * 4 * 5),
    "bilinear": (lambda: F.bilinear(of(2, 3), of(2, 4), of(5, 3, 4)), 2 * 5 * (3 * 4 + 4)),
    "few distances": (lambda: torch.cdist(of(3, 4), of(5, 4)), 3 * 5 * 4),
    "many distances": (lambda: torch.cdist(of(30, 4), of(50, 4)), 30 * 50 * 4),
    "sparse": (lambda: torch.sparse.mm(RING, of(8, 3)), 16 * 3),
    "sparse by @": (lambda: RING @ of(8, 3), 16 * 3),
    "sparse weights": (lambda: F.linear(of(2, 8), RING.to_sparse_csr()), 16 * 2),
    "mean of neighbours": (lambda: torch.sparse.mm(RING.to_sparse_csr(), of(8, 3), "mean"), 16 * 3),
    "both sparse": (lambda: torch.sparse.mm(RING, RING), 8 * 2 * 2),
    "sampled": (lambda: torch.sparse.sampled_addmm(RING.to_sparse_csr(), of(8, 3), of(3, 8)), 16 * 3),
    "time first": (lambda: torch.conv_tbc(of(5, 2, 3), of(2, 3, 4), of(4)), 4 * 2 * (2 * 3 * 4)),
    "fused attention": (fused_attention, 2 * (2 * 3 * 5 * 8)),
    "LSTM": (lambda: nn.LSTM(3, 4, bidirectional=True)(of(5, 1, 3)), 2 * 5 * 4 * 4 * (3 + 4)),
    "GRU": (lambda: nn.GRU(3, 4)(of(5, 1, 3)), 5 * 3 * 4 * (3 + 4)),
}


@pytest.mark.parametrize("name", PRODUCTS)
def test_a_product_counts_twice_its_multiplications(name):
    compute, multiplications = PRODUCTS[name]
    with _count_operations() as counter:
        compute()
    assert counter.flops == 2 * multiplications


class Experts(nn.Module):
    """Each of 6 tokens visits 2 of 4 experts."""

    def __init__(self, frozen=False):
        super().__init__()
        self.first, self.router, self.head = nn.Linear(8, 8), nn.Linear(8, 4), nn.Linear(16, 3)
        self.experts = nn.Parameter(0.1 * torch.randn(4, 8, 16), requires_grad=not frozen)

    def forward(self, x):
        tokens = self.first(x.reshape(-1, 8))
        share, chosen = self.router(tokens).softmax(1).topk(2)
        order = chosen.flatten().argsort()
        offsets = F.one_hot(chosen.flatten(), 4).sum(0).cumsum(0).int()
        out = torch._grouped_mm(tokens[order // 2], self.experts, offsets)[order.argsort()]
        return self.head((out * share.reshape(-1, 1)).reshape(len(x), -1, 16).mean(1))


def depthwise():
    net = nn.Sequential(nn.Unflatten(1, (8, 6)), nn.Conv1d(8, 8, 3, groups=8), nn.Flatten(), nn.Linear(32, 3))
    net[3].requires_grad_(False)
    return net


def experiment(model, **changes):
    x, y = np.random.default_rng(0).normal(size=(4, 48)), np.array([0, 1, 2, 0])
    fields = {
        "data": rs.data.Arrays(x, y, x, y),
        "partition": rs.partitions.IID(1),
        "model": model,
        "local": rs.Local(rs.optimizers.SGD(0.1), steps=1),
        "devices": rs.Devices(flops=1e3),
        "execution": rs.Execution(form="loop"),
        "rounds": 1,
    }
    return rs.Simulation(**fields | changes)


FIRST, ROUTER, EXPERTS, HEAD = 6 * 8 * 8, 6 * 8 * 4, 12 * 8 * 16, 16 * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "multiplications"),
    [
        (Experts, 3 * (FIRST + ROUTER + EXPERTS + HEAD)),
        # The input and frozen weights need no gradient.
        (lambda: Experts(frozen=True), 2 * FIRST + 3 * ROUTER + 2 * EXPERTS + 3 * HEAD),
        (depthwise, 2 * (8 * 4 * 3) + 2 * (32 * 3)),
    ],
    ids=["experts", "frozen experts", "depthwise"],
)
def test_a_step_takes_the_time_of_its_products(model, multiplications):
    seconds = experiment(model).run(None).metrics["sim_seconds"].iloc[-1]
    assert seconds == pytest.approx(4 * 2 * multiplications / 1e3)
