"""Training examples are stored in the order of the clients, without a second copy in memory."""

import tracemalloc

import numpy as np
import pytest

import raysim as rs
from raysim.data.common import loading
from raysim.data.common.loading import check_dataset
from tests.support.experiments import arrays


@pytest.mark.parametrize("shape", [(3,), (1, 5, 7), (2, 40, 33)])
def test_rows_in_order(shape, monkeypatch):
    """Moved in strips of columns."""
    monkeypatch.setattr(loading, "PIECE", 60)
    x = np.random.default_rng(0).standard_normal((60, *shape)).astype(np.float32)
    data = rs.data.Arrays(x, np.arange(60), x[:9], np.arange(9))
    order = np.random.default_rng(1).permutation(60)
    found = loading.reorder_examples(data.load(), order, data)
    assert np.array_equal(found.x_train, x[order])
    assert np.array_equal(found.y_train, order)
    assert np.array_equal(found.x_test, x[:9])
    some = loading.reorder_examples(data.load(), order[:7], data)
    assert np.array_equal(some.x_train, x[order[:7]])


def test_arrays_of_users_classes_are_not_changed():
    """Their ``load`` may return the same arrays again."""
    kept = arrays(n=50).load()

    class Mine(rs.data.Arrays):
        __module__ = "mine"

    before = kept.x_train.copy()
    loading.reorder_examples(check_dataset(kept, "Mine"), np.arange(50)[::-1], object.__new__(Mine))
    assert np.array_equal(kept.x_train, before)


@pytest.mark.slow
def test_peak_memory_of_pixels():
    """As floats, four times that of the bytes."""
    x = np.random.default_rng(0).integers(0, 256, (20_000, 3, 16, 16), np.uint8)
    data = rs.data.Arrays(x, np.arange(20_000) % 10, x[:100], np.arange(100) % 10)
    sim = rs.Simulation(
        data=data,
        partition=rs.partitions.Dirichlet(clients=50, alpha=0.5),
        model=rs.models.MLP(hidden=(4,)),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1),
        rounds=1,
    )
    tracemalloc.start()
    try:
        size = sim.load()[0].x_train.nbytes
        assert tracemalloc.get_traced_memory()[1] < 1.4 * size
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("order", [[0, 2, 1, 5, 3, 4], [1, 2, 3, 4, 5, 0], [3, 3, 0, 1, 5, 5]])
def test_long_rows_are_reordered_in_place_too(order):
    x = np.random.default_rng(0).random((6, 2, loading.LONG_ROW), np.float32)
    np.testing.assert_array_equal(loading._reorder_in_place(x.copy(), np.array(order)), x[order])
