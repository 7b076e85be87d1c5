"""The models that the clients of an asynchronous rule start from."""

import numpy as np
import torch

from raysim._clients.broadcast_table import Table
from raysim._clients.training.training_inputs_and_result import Models


def test_a_shared_model_begins_at_a_cache_line_wherever_it_lies_in_the_table():
    """Its row depends on the number of actors. Only some CPUs round by the address, so the bits cannot tell."""
    table = Table(torch.arange(39.0).view(3, 13))
    for row in range(3):
        x_P = Models(table, np.array([row, row])).of_clients()
        assert torch.equal(x_P, table.rows_GP[row])
        assert x_P.data_ptr() % 64 == 0
