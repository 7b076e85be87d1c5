"""The server's step on several cores has the bits of one call of the optimiser on the whole row."""

import threading
from dataclasses import dataclass

import pytest
import torch
from torch import Size

import raysim as rs
from raysim._clients.hardware.fast_server_step import SLICE, CoreStepper
from raysim._clients.hardware.threads import _job_pool, threads
from raysim._clients.training.per_layer_optimizer import bind_layer_shapes
from raysim._core.machine.usable_cores import cores
from raysim._core.optimizer_interface import Shapes
from raysim._core.server_state import Server
from raysim.optimizers import SGD, Adagrad, Adam, AdamW, MaSS, Muon, Yogi
from tests.support.experiments import digits

pytestmark = pytest.mark.slow


def llama_layer_shapes(vocabulary, width, hidden, depth):
    """Return the layers of a Llama with a tied embedding."""
    block = {name: Size([width, width]) for name in ("query", "key", "value", "out")}
    block |= {"gate": Size([hidden, width]), "up": Size([hidden, width]), "down": Size([width, hidden])}
    block |= {"attention_norm": Size([width]), "mlp_norm": Size([width])}
    blocks = {f"{i}.{name}": shape for i in range(depth) for name, shape in block.items()}
    matrices = frozenset(name for name, shape in blocks.items() if len(shape) == 2)
    return Shapes({"embedding": Size([vocabulary, width]), **blocks, "norm": Size([width])}, matrices)


SHAPES = llama_layer_shapes(vocabulary=12_002, width=61, hidden=131, depth=2)
P = sum(shape.numel() for shape in SHAPES.values())


@dataclass(frozen=True)
class Normalised(Adam):
    def update(self, x_CP, grad_CP, state, lr):
        super().update(x_CP, grad_CP / grad_CP.norm(), state, lr)


@pytest.mark.parametrize("number", [1, 3])
@pytest.mark.parametrize(
    "optimizer",
    [
        SGD(lr=0.3),
        SGD(lr=0.7, momentum=0.9, nesterov=True, weight_decay=0.01),
        Adam(lr=0.01, weight_decay=0.1),
        Adam(lr=0.01, initial=1e-3, bias_correction=False),
        AdamW(lr=0.01),
        Adagrad(lr=0.1),
        Yogi(lr=0.01),
        MaSS(**MaSS.example_fields[0] | {"lr": 0.05}),
        Muon(lr=0.02, weight_decay=0.1),
        Normalised(lr=0.01),
    ],
    ids=lambda optimizer: type(optimizer).__name__,
)
def test_bits_are_those_of_the_whole_row(optimizer, number):
    assert P > 3 * SLICE
    assert P % 8
    optimizer = bind_layer_shapes(optimizer, SHAPES)
    x_P, *gradients = torch.randn(3, P, generator=torch.Generator().manual_seed(0))
    server = Server(x_P)
    x_1P = x_P.clone().unsqueeze(0)
    state = optimizer.init(x_1P)
    with threads(1), CoreStepper(number).as_current_stepper():
        for grad_P in gradients:
            server.step(optimizer, grad_P)  # a round that is undone leaves no trace
            server = server.step(optimizer, grad_P)
            optimizer.update(x_1P, grad_P.clone().unsqueeze(0), state, optimizer.lr)
    assert torch.equal(server.x_P, x_1P[0])
    assert list(server.state.optimizer) == list(state)
    assert all(torch.equal(server.state.optimizer[name], rows[0]) for name, rows in state.items())


@pytest.mark.skipif(cores() < 2, reason="needs two cores")
@pytest.mark.parametrize(
    ("width", "given", "asked", "divided"),
    [(8192, 2, None, True), (8192, 1, None, False), (8192, 2, 1, False), (64, 2, None, False)],
    ids=["large", "a trial with one CPU", "placement.threads", "small"],
)
def test_a_run_takes_only_the_cores_that_it_has(width, given, asked, divided):
    simulation = digits(
        model=rs.models.MLP(hidden=(width,)),
        rule=rs.rules.Averaging(Adam(lr=0.01)),
        execution=rs.Execution(form="loop"),
        placement=rs.Placement(threads=asked, device="cpu"),
        cohort=1,
        rounds=1,
    )
    _job_pool.cache_clear()  # only new threads are profiled
    names = set()
    threading.setprofile(lambda *_: names.add(threading.current_thread().name))
    try:
        with threads(given):
            simulation.run()
    finally:
        threading.setprofile(None)
    assert ("jobs_0" in names) == divided
