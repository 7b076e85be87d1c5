"""What docs/regimes.md says of its example."""


def check(namespace, folder):
    measured = namespace["measured"]
    iterations = measured.table()["iterations"].tolist()
    assert (
        iterations[0] / iterations[1] > 2
    )  # four times the batch saves much at first, and little in the end
    assert iterations[-2] / iterations[-1] < 2
    assert "m*" in measured.text()
