"""The usual layers train in bfloat16 on a CPU; ``tests/system/gpu`` has the same on a GPU."""

import pytest

import raysim as rs
from tests.clients.neural_network.every_layer import LAYERS, in_bfloat16


@pytest.mark.filterwarnings("ignore:.*clients train in a loop", "ignore:Mismatch dtype")
@pytest.mark.parametrize("name", sorted(LAYERS.keys() - {"Bilinear"}))  # which a CPU's autocast refuses
def test_layers_in_bfloat16(name):
    in_bfloat16(name, ["stacked", "loop"], rs.Placement(device="cpu"))
