"""A plug-in of pytest: ``--record-costs`` writes the costs of the tests that run into costs.tsv.

A case's seconds leave out what only the first case pays: imports, compilation and shared fixtures. They are scaled by
the cases that were recorded before, so any idle machine can record. ``--seconds FILE`` only lists the raw seconds.
"""

import builtins
import contextlib
import importlib
import statistics
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests.support.schedule.costs import ONLY, Case, Costs, Entry, file_of

EXTRAS = {
    "accelerate", "aiobotocore", "botocore", "bs4", "datasets", "flwr", "h5py", "huggingface_hub", "IPython",
    "ipykernel", "jupyter_client", "lightning", "mlflow", "nbclient", "nbformat", "onnx", "onnxruntime", "onnxscript",
    "optuna", "peft", "playwright", "s3fs", "schedulefree", "sphinx", "tensorboard", "tokenizers", "tqdm", "trackio",
    "transformers", "wandb", "zarr",
}  # fmt: skip
"""Packages that tests use, and that the extra ``test`` lacks."""
OURS = ("raysim", "tuning", "tests")


def pytest_addoption(parser):
    parser.addoption(
        "--record-costs", action="store_true", help="write the costs of these tests to costs.tsv"
    )
    parser.addoption("--seconds", metavar="FILE", help="add the seconds of each test to this file")


def pytest_configure(config):
    if config.option.record_costs:
        config.pluginmanager.register(Recorder(config))
    if config.option.seconds and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Seconds(Path(config.option.seconds).absolute()))


class Seconds:
    """Writes a line for each phase of each test: seconds, phase, outcome and name, separated by tabs."""

    def __init__(self, file):
        self.file = file

    def pytest_runtest_logreport(self, report):
        with open(self.file, "a", errors="replace") as lines:
            lines.write(f"{report.duration:.3f}\t{report.when}\t{report.outcome}\t{report.nodeid}\n")


def needs_of_import(module):
    if module.partition(".")[0] in EXTRAS:
        return {"extras"}
    is_compiled = (
        module.startswith("raysim._clients.numba_kernels")
        and module != "raysim._clients.numba_kernels.cache_folder"
    )
    return {"numba"} if is_compiled else set()


class Meter:
    """Measures seconds and needs. The seconds of an inner measurement are left out of the outer one."""

    def __init__(self):
        self.inner_seconds, self.needs, self.modules = 0.0, set(), {}

    @contextlib.contextmanager
    def measure(self):
        """Yield an entry, which is complete when the block ends."""
        entry = Entry()
        if threading.current_thread() is not threading.main_thread():
            yield entry
            return
        outer, self.needs = self.needs, entry.needs
        began = time.perf_counter() - self.inner_seconds
        try:
            yield entry
        finally:
            entry.seconds[ONLY] = time.perf_counter() - self.inner_seconds - began
            self.inner_seconds += entry.seconds[ONLY]
            self.needs = outer

    def watch_imports(self, load):
        """Wrap a function that imports. What one of our modules needs, all that import it need too."""

        def watched(name, *arguments, **options):
            self.needs |= needs_of_import(name) | self.modules.get(name, set())
            if name in sys.modules:
                return load(name, *arguments, **options)
            with self.measure() as entry:
                module = load(name, *arguments, **options)
            if name.startswith(OURS):
                self.modules[name] = entry.needs
                self.needs |= entry.needs
            return module

        return watched


class Recorder:
    """Measures in each process; the main one writes the file."""

    def __init__(self, config):
        self.config, self.meter = config, Meter()
        self.rows, self.collected, self.failed = [], [], set()
        self.fixtures = {}

    def pytest_sessionstart(self):
        from numba.core.dispatcher import Dispatcher

        patch = pytest.MonkeyPatch()
        self.config.add_cleanup(patch.undo)
        patch.setattr(Dispatcher, "compile", self.meter.measure()(Dispatcher.compile))
        patch.setattr(builtins, "__import__", self.meter.watch_imports(builtins.__import__))
        patch.setattr(importlib, "import_module", self.meter.watch_imports(importlib.import_module))

    def _add(self, name, entry):
        self.rows.append((name, entry.seconds[ONLY], sorted(entry.needs)))

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector):
        with self.meter.measure() as entry:
            report = yield
        items = (node for node in report.result if isinstance(node, pytest.Item))
        self.collected += [item.nodeid for item in items if not item.get_closest_marker("exhaustive")]
        if not isinstance(collector, pytest.Module):
            return report
        module = collector.nodeid.removesuffix(".py").replace("/", ".")
        entry.needs |= self.meter.modules.get(module, set())  # test files import each other
        self.meter.modules[module] = entry.needs
        self._add(collector.nodeid, entry)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef, request):
        if fixturedef.scope == "function":
            return (yield)
        with self.meter.measure() as entry:
            value = yield
        name = f"{file_of(request.node.nodeid)}@{fixturedef.argname}"
        self.fixtures[name] = set(entry.needs)
        if entry.seconds[ONLY] > 0.05:
            self.fixtures[name].add(name)
            self._add(name, entry)
        return value

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self.failed.add(report.nodeid)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        with self.meter.measure() as entry:
            done = yield
        entry.needs |= {mark.name for mark in item.iter_markers()} & {"slow", "ray"}
        for name in item.fixturenames:
            for file in ("", file_of(item.nodeid)):
                entry.needs |= self.fixtures.get(f"{file}@{name}", set())
        if item.nodeid not in self.failed and not item.get_closest_marker("exhaustive"):
            self._add(item.nodeid, entry)
        return done

    def pytest_testnodedown(self, node):
        rows, collected = getattr(node, "workeroutput", {}).get("costs", ([], []))  # a crashed one has none
        self.rows += rows
        self.collected += collected

    def pytest_sessionfinish(self):
        if hasattr(self.config, "workeroutput"):
            self.config.workeroutput["costs"] = self.rows, self.collected
            return
        root = self.config.rootpath
        costs = Costs.read(root)
        add_measurements(costs, self.rows)
        match_collected(costs, map(Case.of, self.collected), self.failed, root)
        costs.write(root)


def add_measurements(costs, rows):
    """Enter rows of a name, its seconds on this machine, and its needs."""
    before = [(costs.measured(Case.of(name)) or 0, seconds) for name, seconds, _ in rows if "::" in name]
    ratios = [old / new for old, new in before if old > 0.05]
    scale = statistics.median(ratios) if len(ratios) >= 20 else 1
    for name, seconds, needs in rows:
        case = Case.of(name)
        entry = costs.setdefault(case.test, Entry())
        entry.needs |= set(needs)
        old, new = entry.seconds.get(case.key), scale * seconds
        if old is None or abs(new - old) > 0.3 * old + 0.02:  # noise would change every line of the file
            entry.seconds[case.key] = new


def match_collected(costs, cases, failed, root):
    """Forget what no longer exists, and list the other cases of recorded tests. New cases that failed stay new."""
    failed = set(map(Case.of, failed))
    keys = defaultdict(set)
    for case in cases:
        if costs.knows(case) or case not in failed:
            keys[case.test].add(case.key)
    parents = {test.rpartition("::")[0] for test in keys}  # files and classes
    for name, entry in list(costs.items()):
        if name in keys:
            entry.seconds = {key: entry.seconds.get(key) for key in keys[name]}
        elif name.rpartition("::")[0] in parents or not (root / file_of(name)).exists():
            del costs[name]
