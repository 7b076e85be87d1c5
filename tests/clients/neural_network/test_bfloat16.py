"""The usual layers train in bfloat16 on a CPU; ``tests/system/gpu`` has the same on a GPU."""

import pytest

import raysim as rs
from tests.clients.neural_network.every_layer import in_bfloat16

FAMILIES = (
    "BatchNorm2d",
    "frozen BatchNorm2d",
    "InstanceNorm2d with statistics",
    "GroupNorm",
    "LayerNorm",
    "ConvTranspose2d",
    "Dropout",
    "LSTM",
    "GRUCell",
    "PReLU",
    "attention",
)
"""One layer of each family. The tests of GPUs have all layers."""


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*clients train in a loop", "ignore:Mismatch dtype")
@pytest.mark.parametrize("name", FAMILIES)
def test_layers_in_bfloat16(name):
    in_bfloat16(name, ["stacked", "loop"], rs.Placement(device="cpu"))
