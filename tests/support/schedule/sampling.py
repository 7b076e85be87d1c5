"""Seeded samples of the cases of large tests.

When pytest is given paths, a test marked ``sample(n)`` runs n of its cases, or more if its parameters are crossed and
need more for each value of each to appear. Tests marked ``sample(n, of=NAME)`` make one check on different parts, and
share a sample. Cases marked ``exhaustive`` do not run. ``--all-cases`` runs everything.
"""

import hashlib
import itertools
from collections import defaultdict


def draw_samples(items, seed):
    """The items without ``exhaustive`` ones, and those beyond their test's sample."""
    left_out = {item for item in items if item.get_closest_marker("exhaustive")}
    tests = defaultdict(list)
    for item in items:
        if mark := item.get_closest_marker("sample"):
            tests[mark.kwargs.get("of", item.function)].append(item)
    for cases in tests.values():
        [number] = cases[0].get_closest_marker("sample").args
        kept = sample({case.nodeid: _values(case) for case in cases}, number, seed)
        left_out |= {case for case in cases if case.nodeid not in kept}
    return [item for item in items if item not in left_out]


def thin_out(items):
    """The items of all shards. Of a sampled product of three or more parameters, enough stay to have every pair."""
    products = defaultdict(dict)
    for item in items:
        if item.get_closest_marker("sample") and len(list(item.iter_markers("parametrize"))) > 2:
            products[item.function][item.nodeid] = set(itertools.combinations(sorted(_values(item)), 2))
    left_out = set().union(*(cases.keys() - sample(cases, 1, "pairs") for cases in products.values()))
    return [item for item in items if item.nodeid not in left_out]


def _values(case):
    """What a case covers: its value of each of several ``parametrize``, or the entries of its ``choice``."""
    given = case.callspec.params if hasattr(case, "callspec") else {}
    if isinstance(given.get("choice"), dict):
        return set(given["choice"].items())
    crossed = len(list(case.iter_markers("parametrize"))) > 1
    return {(name, id(value)) for name, value in given.items()} if crossed else set()


def sample(cases, number, seed):
    """The names of at least ``number`` cases that together have all values; ``cases`` has the values by name."""
    order = sorted(cases, key=lambda name: hashlib.sha256(f"{seed} {name}".encode()).digest())
    missing, kept = set().union(*cases.values()), set()
    while order and (missing or len(kept) < number):
        best = max(order, key=lambda name: len(cases[name] & missing))
        order.remove(best)
        kept.add(best)
        missing -= cases[best]
    return kept
