"""The compiled loops over rows give the bits of torch, on any number of threads."""

import importlib

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.client_state import ClientState
from raysim._clients.hardware.threads import threads
from raysim._clients.rows import elementwise
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._clients.rows.elementwise import ScatteredRows, combine_elementwise, combine_elementwise_into
from raysim.compressors.exact_topk import magnitude_sort_keys, topk_positions
from tests.clients.numba_kernels.wide_perceptrons import wide

pytestmark = pytest.mark.slow

P = elementwise.LONG + 37
SLOTS = np.array([5, 0, 3])


@pytest.fixture(autouse=True)
def with_loops():
    importlib.import_module("raysim._clients.numba_kernels.network_program")
    assert elementwise.is_worth_numba_kernel(torch.zeros(P))


def draw(*shape):
    return torch.randn(*shape, generator=torch.Generator().manual_seed(sum(shape)))


@pytest.mark.parametrize("width", [7, P])
@pytest.mark.parametrize("stride", [1, 2])
def test_all_kinds_of_operand_round_as_in_torch(width, stride):
    padded = draw(6, width + 3)
    kept = ScatteredRows(padded[:, :width], SLOTS)
    rows_CP = draw(3, stride * width)[:, ::stride]
    row_P = draw(width)
    column_C1 = torch.tensor([[0.3], [0.0], [-1e38]])
    expected = padded.clone()
    with threads(3):
        result_CP = combine_elementwise(row_P, ("-", kept), ("*", 0.1), ("+", rows_CP), ("/", column_C1))
        combine_elementwise_into(kept, kept, ("+", rows_CP))
    assert torch.equal(result_CP, ((row_P - expected[SLOTS, :width]) * 0.1 + rows_CP) / column_C1)
    expected[SLOTS, :width] += rows_CP
    assert torch.equal(padded, expected)


@pytest.mark.parametrize("other", [torch.ones(P - 1), ScatteredRows(torch.ones(6, P - 1), SLOTS)])
def test_rows_of_another_length_are_refused(other):
    with pytest.raises((ValueError, RuntimeError), match=str(P - 1)):
        combine_elementwise_into(torch.empty(3, P), other)


@pytest.mark.parametrize("borrow", [False, True])
@pytest.mark.parametrize("has_copy", [False, True])
def test_an_addition_is_kept_once_unless_clients_only_measure(borrow, has_copy):
    store = ClientRowStore()
    expected_NP = draw(6, P)
    store.checkout_rows(np.arange(6), "a", expected_NP)
    state = ClientState(store, SLOTS, borrow)
    assert torch.equal(combine_elementwise(state.operand("a", torch.zeros(P))), expected_NP[SLOTS])
    if has_copy:
        state.rows("a")
    state.add("a", torch.ones(3, P))
    assert state.changed == (not borrow and not has_copy)
    state.commit()
    expected_NP[SLOTS] += not borrow
    assert torch.equal(store.look(np.arange(6), "a"), expected_NP)


@pytest.mark.parametrize("k", [1, 70, P // 16])
def test_selection_agrees_with_a_stable_sort(k):
    rows_CP = draw(6, P + 1)[:, 1:]
    rows_CP[1].round_()
    rows_CP[2] = -0.0
    rows_CP[3, -3:] = torch.tensor([torch.inf, torch.nan, -torch.inf])
    rows_CP[4] = torch.arange(P)
    rows_CP[5, :: 4 * k] *= 100  # the largest are in few groups
    expected_Ck = rows_CP.abs().argsort(dim=1, descending=True, stable=True)[:, :k].sort().values
    with threads(3):
        assert torch.equal(topk_positions(rows_CP, magnitude_sort_keys, P, k), expected_Ck)


METHODS = {
    "SCAFFOLD II": {"rule": rs.rules.Scaffold()},
    "FedDyn": {"rule": rs.rules.FedDyn()},
    "FedGA": {"rule": rs.rules.FedGA(beta="neutral")},
    "top-k": {"uplink": (rs.compressors.Feedback(rs.compressors.TopK(0.01), decay=0.9),)},
}


@pytest.mark.parametrize("name", METHODS)
def test_a_run_has_the_same_bits_without_the_loops(name, monkeypatch):
    fields = {"cohort": 5, "rounds": 3, "placement.threads": 2, "local.optimizer.momentum": 0.0}
    sim = wide().replaced(fields | METHODS[name])
    x_P = sim.run(None).x_P
    assert elementwise.is_worth_numba_kernel(x_P)
    monkeypatch.setattr(elementwise, "LONG", np.inf)
    assert torch.equal(sim.run(None).x_P, x_P)
