"""A short list of cases in place of a product."""


def in_turn(*axes):
    """Return as many cases as the longest axis has values, in which every value of every axis occurs.

    Shorter axes repeat. Each of their repetitions begins one value later, so that two of them do not stay in step.
    """
    axes = [list(axis) for axis in axes]
    return [
        tuple(axis[(i + place * (i // len(axis))) % len(axis)] for place, axis in enumerate(axes))
        for i in range(max(map(len, axes)))
    ]
