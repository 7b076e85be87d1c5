"""What docs/regimes.md says of its example."""


def check(namespace, folder):
    probe = namespace["probe"]
    assert probe.table()["iterations"].is_monotonic_decreasing
    assert "m*" in probe.text()
    iterations = namespace["larger"].run(None).metrics["round"].iloc[-1]
    _, low, high = probe.expected(256)
    assert 0.8 * low < iterations < 1.25 * high  # one seed scatters around the mean that the interval is for
