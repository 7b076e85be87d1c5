"""Stored runs resume with the bits of the scalar exponential."""

import numba
import numpy as np
import pytest

from raysim._clients.numba_kernels.array_views import address, doubles_at
from raysim._clients.numba_kernels.exp_and_log import exp, exp_of_row


@numba.njit
def both_ways(x_NO, out_2NO):
    for i in range(len(x_NO)):
        number = 1 + i % x_NO.shape[1]
        row = doubles_at(exp_of_row(address(x_NO[i]), number, 0.3), number)
        for j in range(number):
            out_2NO[0, i, j] = row[j]
            out_2NO[1, i, j] = exp(x_NO[i, j] - 0.3)


@pytest.mark.slow
def test_a_row_has_the_bits_of_its_numbers():
    x_NO = -(10 ** np.random.default_rng(0).uniform(-6, 4, (4000, 16))).astype(np.float32)
    x_NO[15, :5] = 0.3, -np.inf, np.nan, -699.7, -3e38
    out_2NO = np.zeros((2, *x_NO.shape))
    both_ways(x_NO, out_2NO)
    np.testing.assert_array_equal(*out_2NO)
