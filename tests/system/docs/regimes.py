"""What docs/regimes.md says of its example."""


def check(namespace, folder):
    found = namespace["found"]
    assert found.table()["iterations"].is_monotonic_decreasing
    assert "m*" in found.text()
    iterations = namespace["larger"].run(None).metrics["round"].iloc[-1]
    _, low, high = found.expected(256)
    assert 0.8 * low < iterations < 1.25 * high  # one seed scatters around the mean that the interval is for
