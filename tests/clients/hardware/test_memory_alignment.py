"""Results do not depend on the alignment of memory."""

import numpy as np
import torch

from raysim._clients.hardware.memory_alignment import ALIGN, align_tensor, aligned_row_stride
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._coordinator.run_driver import start_standalone_coordinator


def test_aligned_copies_only_unaligned_tensors():
    base = torch.arange(100.0)
    assert align_tensor(base) is base
    off = base[1:]
    assert align_tensor(off).data_ptr() % ALIGN == 0
    assert torch.equal(align_tensor(off), off)


def test_rows_are_aligned_in_views_and_in_copies():
    store = ClientRowStore()
    store.admit(np.arange(7))
    for ids in ([2, 3, 4], [5, 1, 3]):
        rows, _ = store.checkout_rows(np.array(ids), "a", torch.ones(13))
        assert rows.shape == (3, 13)
        assert all(row.data_ptr() % ALIGN == 0 for row in rows)
    assert aligned_row_stride(13) == 16
    assert aligned_row_stride(16) == 16


def test_results_do_not_depend_on_the_alignment_of_the_model():
    """A model read from a file or a message lies anywhere: the round must not show it."""
    from raysim._core.server_state import Server
    from tests.support.experiments import digits

    results = []
    for shift in range(0, 16, 3):
        coordinator = start_standalone_coordinator(digits(rounds=2))
        server = coordinator.server
        anywhere = torch.empty(len(server.x_P) + 16)[shift : shift + len(server.x_P)].copy_(server.x_P)
        coordinator.server = Server(anywhere)
        results.append(coordinator.run().server.x_P)
    assert all(torch.equal(results[0], r) for r in results)
