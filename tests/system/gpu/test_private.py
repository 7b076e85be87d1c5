"""DP-SGD on a GPU has the batches and the noise of the CPU."""

import pytest

import raysim as rs
from tests.privacy.networks import one_step
from tests.system.gpu.both import agree


@pytest.mark.parametrize(
    "name", ["perceptron", "convolutions", "embedding", "LoRA", "recurrent", "branches on its inputs"]
)
@pytest.mark.filterwarnings("ignore:Using padding")
def test_networks(name):
    sim = one_step(name, rs.privacy.DPSGD(clip=0.5, epsilon=8.0))
    agree(sim.replaced({"local.batch_size": 3, "local.steps": 3, "local.optimizer.lr": 0.1}), "private")


def test_many_clients_with_dropout():
    local = rs.Local(rs.optimizers.SAM(lr=0.1), steps=2, batch_size=4, privacy=rs.privacy.DPSGD(1.0, 1.0))
    sim = one_step("transformer", None).replaced({"model.dropout": 0.2}, local=local)
    agree(sim.replaced(partition=rs.partitions.IID(6)), "private")
