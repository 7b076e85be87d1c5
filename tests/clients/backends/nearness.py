"""Compares the weights of two backends."""


def assert_near(got_P, expected_P, initial_P):
    """Within a thousandth of the way, and the rounding of the parameters themselves."""
    assert (got_P - expected_P).norm() <= 1e-3 * (expected_P - initial_P).norm() + 2e-7 * initial_P.norm()
