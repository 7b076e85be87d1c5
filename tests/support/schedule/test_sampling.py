"""Samples of cases cover every value, and depend on their seed alone."""

import itertools

from tests.support.schedule.sampling import sample


def test_other_seeds_reach_all_cases():
    cases = {f"{a}{b}": {a, b} for a, b in itertools.product("abcd", "123")}
    samples = [sample(cases, 1, seed) for seed in range(30)]
    assert all(len(kept) == 4 and set("".join(kept)) == set("abcd123") for kept in samples)
    assert set().union(*samples) == set(cases)
    assert sample(dict(reversed(cases.items())), 1, 0) == samples[0]
