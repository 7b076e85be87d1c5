"""A plug-in of pytest: seeded samples of the cases of large tests, and a record of what each test takes.

A test marked ``sample(n)`` runs n of its cases, or more if its parameters are crossed and need more for each value of
each to appear. Tests marked ``sample(n, of=NAME)`` make one check on different parts, and share a sample. Cases marked
``exhaustive`` do not run. ``--all-cases`` runs everything.
"""

import hashlib
from collections import defaultdict
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--all-cases", action="store_true", help="run all cases, not samples")
    parser.addoption("--sample-seed", default="0", help="seed of the samples of cases")
    parser.addoption("--seconds", metavar="FILE", help="add the seconds of each test to this file")


def pytest_configure(config):
    if config.option.seconds and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Seconds(Path(config.option.seconds).absolute()))


class Seconds:
    """Writes a line for each phase of each test: seconds, phase, outcome and name, separated by tabs."""

    def __init__(self, file):
        self.file = file

    def pytest_runtest_logreport(self, report):
        with open(self.file, "a", errors="replace") as lines:
            lines.write(f"{report.duration:.3f}\t{report.when}\t{report.outcome}\t{report.nodeid}\n")


@pytest.hookimpl(trylast=True)  # after -k and -m
def pytest_collection_modifyitems(config, items):
    if config.option.all_cases:
        return
    left_out = {item for item in items if item.get_closest_marker("exhaustive")}
    tests = defaultdict(list)
    for item in items:
        if mark := item.get_closest_marker("sample"):
            tests[mark.kwargs.get("of", item.function)].append(item)
    for cases in tests.values():
        [number] = cases[0].get_closest_marker("sample").args
        kept = sample({case.nodeid: _values(case) for case in cases}, number, config.option.sample_seed)
        left_out |= {case for case in cases if case.nodeid not in kept}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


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
