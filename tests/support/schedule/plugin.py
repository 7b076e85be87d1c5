"""A plug-in of pytest that runs a tier or a shard. Without paths, ``-k`` or ``-m``, pytest runs the first tier."""

import argparse
import functools
import re

import pytest

from tests.support.schedule import changes, sampling, tiers
from tests.support.schedule.costs import Case, Costs

NOT_SLOW = "not slow"
"""The ``-m`` of pyproject.toml."""


def pytest_addoption(parser):
    parser.addoption(
        "--landing", metavar="BASE", help="run a landing's tests, for the changes since a commit"
    )
    parser.addoption("--budget", type=float, default=tiers.LANDING, help="recorded seconds of --landing")
    parser.addoption("--shard", metavar="K/N", type=_shard, help="run the K-th of N fixed parts of the cases")
    parser.addoption("--all-cases", action="store_true", help="run all cases, not samples")
    parser.addoption("--sample-seed", default="0", help="seed of the samples of cases")


def _shard(text):
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"write K/N with K from 1 to N, such as 3/12, not {text}")
    return int(match[1]), int(match[2])


@pytest.hookimpl(wrapper=True)  # before xdist reads its options
def pytest_cmdline_main(config):
    option = config.option
    if option.markexpr == NOT_SLOW:
        if option.landing or option.shard:
            option.markexpr = ""
        elif not (option.file_or_dir or option.keyword or option.all_cases):
            option.markexpr = "first"
    is_long = option.markexpr == "first" or option.landing or option.shard
    if is_long and not option.usepdb and not hasattr(config, "workerinput"):
        option.numprocesses = 2 if option.numprocesses is None else option.numprocesses
        option.dist = "loadfile" if option.dist == "no" else option.dist
    return (yield)


def pytest_configure(config):
    config.addinivalue_line("markers", "first: the first tier, which plain pytest runs")
    config.pluginmanager.register(Selector(config), "selector")


class Selector:
    """Chooses and orders the collected cases."""

    def __init__(self, config):
        self.option, self.root = config.option, config.rootpath
        self.costs = Costs.read(self.root)
        self.new = []

    @functools.cached_property
    def first(self):
        return tiers.first(self.costs)

    @functools.cached_property
    def later_files(self):
        """Files that the first tier does not import. Some need packages that it lacks."""
        return {name for name, entry in self.costs.items() if entry.needs & tiers.NOT_FIRST}

    @functools.cached_property
    def changed(self):
        return changes.changed_files(self.option.landing, self.root) if self.option.landing else []

    @functools.cached_property
    def weights(self):
        if not self.changed:
            return {}
        companions = changes.companions(self.changed, self.option.landing, self.root)
        return changes.weights(self.changed, self.root, companions)

    def pytest_ignore_collect(self, collection_path):
        if self.option.markexpr != "first" or not collection_path.is_relative_to(self.root):
            return None
        file = collection_path.relative_to(self.root).as_posix()
        return file in self.later_files or None  # False would overrule --ignore

    def pytest_itemcollected(self, item):
        if self._is_new(item):
            self.new.append(item.nodeid)
        if "first" in self.option.markexpr and self._is_first(item):
            item.add_marker(pytest.mark.first)

    def _is_new(self, item):
        return not self.costs.knows(Case.of(item.nodeid)) and not item.get_closest_marker("exhaustive")

    def _is_first(self, item):
        case = Case.of(item.nodeid)
        if not self._is_new(item):
            return case in self.first
        needs = self.costs.needs(case) if case.test in self.costs else set()
        return not (needs & tiers.NOT_FIRST or item.get_closest_marker("slow"))

    @pytest.hookimpl(trylast=True)  # after -k and -m
    def pytest_collection_modifyitems(self, config, items):
        kept = set(self._choose(items))
        config.hook.pytest_deselected(items=[item for item in items if item not in kept])
        items[:] = self._sort([item for item in items if item in kept])

    def _choose(self, items):
        if self.option.landing:
            # Only names of source files turn the rotation, so that a repair seldom draws other cases.
            seed = " ".join([self.option.landing, *(f for f in self.changed if f.startswith(changes.SOURCE))])
            cases = tiers.landing(self.costs, self.weights, seed, self.option.budget)
            return [item for item in items if Case.of(item.nodeid) in cases or self._is_new(item)]
        if self.option.shard:
            number, shards = self.option.shard
            kept = items if self.option.all_cases else sampling.thin_out(items)
            return [item for item in kept if tiers.shard_of(Case.of(item.nodeid), shards) == number]
        if self.option.all_cases or self.option.markexpr == "first":
            return items
        return sampling.draw_samples(items, self.option.sample_seed)

    def _sort(self, items):
        """Put files near the change first, and long ones before short ones, so that processes end together."""
        files = {}
        for item in items:
            files.setdefault(Case.of(item.nodeid).file, []).append(item)
        seconds = lambda file: self.costs.total(Case.of(item.nodeid) for item in files[file])
        order = sorted(files, key=lambda file: (-self.weights.get(file, 0), -seconds(file)))
        return [item for file in order for item in files[file]]
