"""The row store against a dictionary, for random sequences of visits, transfers and checkpoints."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings, strategies as st

from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._core.plugin import ConfigError
from raysim._experiment.storage.checkpoint import load_client_state_rows, rows_packed

FILL = torch.tensor([1.0, 2.0])
VISITS = st.tuples(
    st.booleans(),  # on which of two hosts
    st.lists(st.integers(0, 12), min_size=1, max_size=5, unique=True),
    st.sampled_from("ab"),  # which rows
    st.sampled_from(["work", "rows", "look", "restart"]),
)


def fill_of(number, ids, kind):
    """What a visit's clients begin with: another row every time, or one for each of them."""
    fill_P = FILL * number
    return fill_P + torch.tensor(ids)[:, None] if kind == "rows" else fill_P


def restarted(hosts, owner):
    """Both hosts from a checkpoint of theirs."""
    for which, host in enumerate(hosts):
        packed = rows_packed(host)
        ids = load_client_state_rows(host, [packed] if packed else [], 100)
        for i in ids:
            owner[int(i)] = which


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.lists(VISITS, max_size=14))
def test_two_hosts_equal_a_dictionary(visits):
    """A client begins with the fill of the call that first asks for its row, and with no other."""
    hosts, owner, truth = [ClientRowStore(), ClientRowStore()], {}, {}
    for number, (second, ids, name, kind) in enumerate(visits):
        here, there, fill = hosts[second], hosts[not second], fill_of(number, ids, kind)
        if kind == "restart":
            restarted(hosts, owner)
        moving = [i for i in ids if owner.get(i) == (not second)]
        if moving:
            here.take(np.array(moving), there.give(moving))
        expected = [truth.get((name, i), f) for i, f in zip(ids, fill.expand(len(ids), -1), strict=True)]
        assert torch.equal(here.borrow(np.array(ids), name, fill), torch.stack(expected))
        owner |= dict.fromkeys(ids, second)
        here.admit(np.array(ids))
        if kind == "look":
            continue
        rows, slots = here.checkout_rows(np.array(ids), name, fill)
        assert torch.equal(rows, torch.stack(expected))
        rows += number + 1
        if slots is not None:
            here.write(name, rows, slots)
        truth |= {(name, i): row + number + 1 for i, row in zip(ids, expected, strict=True)}
    for (name, i), row in truth.items():
        assert torch.equal(hosts[owner[i]].pick(name, np.array([i]))[0], row)


def test_clients_admitted_together_are_a_view():
    store = ClientRowStore()
    store.admit(np.array([5, 3, 9]))
    rows, slots = store.checkout_rows(np.array([3, 9]), "a", FILL)
    assert slots is None
    rows[0] = 7
    held, values = store.peek([3])["a"]
    assert held.tolist() == [True]
    assert values.tolist() == [[7, 7]]


def test_late_clients_start_with_the_fill_of_their_call():
    store = ClientRowStore()
    store.admit(np.array([0, 1, 2]))
    store.checkout_rows(np.array([0]), "a", FILL)
    rows, _ = store.checkout_rows(np.array([0, 1]), "a", 10 * FILL)
    assert rows.tolist() == [[1, 2], [10, 20]]
    rows, _ = store.checkout_rows(np.array([0, 2]), "a", torch.tensor([[0.0, 0.0], [5.0, 6.0]]))
    assert rows.tolist() == [[1, 2], [5, 6]]


def test_reused_slots_start_with_the_fill():
    store = ClientRowStore()
    store.checkout_rows(np.array([0, 1]), "a", FILL)
    store.give([0])
    assert store.checkout_rows(np.array([7]), "a", 3 * FILL)[0].tolist() == [[3, 6]]
    assert store.slot[7] == 0


def test_only_clients_that_keep_rows_are_saved():
    store = ClientRowStore()
    store.admit(np.array([4, 5, 6]))
    store.checkout_rows(np.array([5]), "a", FILL)
    store.checkout_rows(np.array([6]), "b", torch.zeros(3))
    again = ClientRowStore()
    assert load_client_state_rows(again, [rows_packed(store)], 100).tolist() == [5, 6]
    assert again.checkout_rows(np.array([5, 6]), "a", 9 * FILL)[0].tolist() == [[1, 2], [9, 18]]
    assert rows_packed(ClientRowStore()) == b""


def test_old_checkpoints_without_holders_are_read():
    """As written before: all its clients hold all its rows."""
    from safetensors.numpy import save

    ids = np.array([2, 3], np.int64)
    packed = save({"ids": ids, "row.a": np.ones((2, 2), np.float32), "fill.a": np.zeros(2, np.float32)})
    store = ClientRowStore()
    assert load_client_state_rows(store, [packed], 100).tolist() == [2, 3]
    assert store.checkout_rows(np.array([2, 3, 4]), "a", 5 * FILL)[0].tolist() == [[1, 1], [1, 1], [5, 10]]


@pytest.mark.parametrize("read", ["look", "pick"])
def test_missing_rows_are_refused(read):
    store = ClientRowStore()
    store.admit(np.array([0, 1]))
    store.checkout_rows(np.array([0]), "a", FILL)
    with pytest.raises(ConfigError, match=r"1 of 2 .*'a'.*client 1"):
        store.look(np.array([0, 1]), "a") if read == "look" else store.pick("a", np.array([0, 1]))


def test_a_fill_of_another_length_is_refused():
    store = ClientRowStore()
    store.checkout_rows(np.array([0]), "a", FILL)
    with pytest.raises(ConfigError, match=r"have 2 numbers.*has 3"):
        store.checkout_rows(np.array([1]), "a", torch.zeros(3))


@pytest.mark.slow
@pytest.mark.parametrize("width", [3, 20_001])
def test_rows_move_only_a_few_times_while_clients_join(width):
    store, moves, place = ClientRowStore(), 0, 0
    for i in range(2, 200):
        rows_CP, slots = store.checkout_rows(np.array([i, 0]), "a", torch.ones(width))
        rows_CP += torch.tensor([[i], [1.0]])
        if slots is not None:
            store.write("a", rows_CP, slots)
        moves += place != (place := store.tensors["a"].data_ptr())
    assert moves <= 8
    expected_C = torch.tensor([199.0, *range(3, 201)])
    assert torch.equal(store.pick("a", store.ids_with_rows()), expected_C[:, None].expand(-1, width))
