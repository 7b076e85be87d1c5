"""Judges a sweep's table by single runs, through a history of interruptions and edits. Nothing here is from tuning/."""

import copy
import functools
import importlib
import itertools
import math
import os
import shutil
import signal
import sys
import tempfile
import warnings
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
import yaml
from hypothesis import note, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

import raysim as rs

LR, OPTIMIZER = "local.optimizer.lr", "local.optimizer"
CODE = """
import torch
from torch import nn


class Net(nn.Module):
    def __init__(self, width=4):
        super().__init__()
        self.body, self.head = nn.Linear(6, width), nn.Linear(width, 3)

    def forward(self, x):
        return self.head(torch.tanh(FACTOR * self.body(x)))


def train(model, loader, lr=0.1, epochs=1):
    optimizer = torch.optim.SGD(model.parameters(), lr * FACTOR * float(open("scale.txt").read()))
    for _ in range(epochs):
        for x, y in loader:
            optimizer.zero_grad()
            loss = nn.functional.cross_entropy(model(x), y)
            loss.backward()
            optimizer.step()
    return loss.item()


def data():
    arrays = __import__("numpy").load("a.npz")
    return {name: arrays[name] for name in arrays}
"""
BASE = {
    "data": {"name": "Npz", "path": "a.npz"},
    "partition": {"name": "IID", "clients": 3},
    "model": {"name": "Linear"},
    "local": {"optimizer": {"name": "SGD", "lr": 0.1}, "steps": 2, "batch_size": 8},
    "rounds": 6,
    "evaluation": {"validation": 0},  # given, so that single runs hold out what the sweep does
}
OWN = {
    "nothing": {},
    "network": {"model": {"name": "judged:Net"}},
    "data": {"data": {"name": "judged:data"}},
    "optimizer": {
        "local": {"optimizer": {"name": "torch.optim:SGD", "lr": 0.1}, "steps": 2, "batch_size": 8}
    },
    "training": {"local": {"train": {"name": "judged:train"}, "batch_size": 16}},
}
MEASURING = {
    "plain": {},
    "rarely": {"evaluate_every": 2},
    "validation": {"evaluation": {"validation": 0.25}},
    "personal": {"keep": ["*bias"], "evaluation": {"validation": 0, "test": 0.25, "every": 3}},
}
STOPS = [[], [], [], [{"target": {"accuracy": 0.7}}], [{"client_updates": 13}], [{"bits_up": 9000}]]
MOMENTA = [{"momentum": momentum} for momentum in (0.0, 0.9, 0.5)]
LISTS = {
    LR: [0.03, 0.3, 1e38, 0.1],
    "local.batch_size": [8, None, 16, 4],
    OPTIMIZER: MOMENTA,
    "rule": ["FedAvgM", "FedAdam", "FedYogi"],
    "model": [{"name": "Linear"}, {"name": "judged:Net", "width": 5}, {"name": "judged:Net", "width": 3}],
    "loss.gamma": [0.0, 4.0, 1.0],
    "evaluate_every": [1, 3, 2],
    "cohort": [1, 1.0, None, 2],
    "data.path": ["a.npz", "b.npz", "c.npz"],
    "local.train.lr": [0.03, 0.3, 0.1],
}
"""A sweep begins with the first two values of a list."""
RANGES = {
    LR: {"log_uniform": [0.01, 0.5]},
    "model.width": {"log_grid": [2, 8, 3]},
    "local.train.epochs": {"uniform": [1, 3]},
}
RANKINGS = [
    *itertools.product(["loss", "accuracy"], ["last", "best", {"last": 2}, {"rounds": 4}, {"bits_up": 5000}]),
    ("train_loss", "last"),
    ("bits_up", {"accuracy": 0.6}),
]
SEEN = Counter()
"""How often each thing happened, so that a test can tell that it has judged something."""


def fits(path, own, measuring):
    """Whether the experiment has this field to vary."""
    if path.startswith("local.train") or path == "model.width":
        return own == ("training" if "train" in path else "network")
    if path.startswith(OPTIMIZER) or path == "loss.gamma":
        return own != "training"
    return not (path == "data.path" and own == "data")


@st.composite
def sweeps(draw):
    """An experiment with its block ``sweep``, as a file has them."""
    own, measuring = draw(st.sampled_from(list(OWN))), draw(st.sampled_from(list(MEASURING)))
    tree = copy.deepcopy(BASE | OWN[own] | MEASURING[measuring] | {"stop": draw(st.sampled_from(STOPS))})
    options = [(path, values[:2]) for path, values in LISTS.items()] + list(RANGES.items())
    options = [option for option in options if fits(option[0], own, measuring)]
    over = dict(draw(st.lists(st.sampled_from(options), min_size=1, max_size=2, unique_by=lambda o: o[0])))
    if "rule" in over:  # a field that only the varied parts have
        over["rule.server.lr"] = [0.1]
    if "loss.gamma" in over:
        tree["loss"] = {"name": "Focal"}
    metric, at = draw(st.sampled_from(RANKINGS))
    block = {"over": copy.deepcopy(over), "metric": metric, "at": at, "seeds": draw(st.integers(1, 2))}
    block["chunk"] = draw(st.sampled_from([1, 32]))
    if any("uniform" in str(space) for space in over.values()):
        block["samples"] = 3
    return tree | {"sweep": block}


# ---- what is right ---------------------------------------------------------------------------------------------------


def column_of(name, tree):
    """The column that a metric stands for in this sweep."""
    if name == "bits_up":
        return name
    if "loss" in name and "loss.gamma" in tree["sweep"]["over"]:
        name = "accuracy"
    if name == "train_loss":
        return name
    evaluation = tree.get("evaluation", {})
    return ("val_" if evaluation["validation"] else "client_" if "test" in evaluation else "") + name


def true_value(metrics, tree, until=math.inf):
    """A run's value by the sweep's ``at``, if it ends after round ``until`` at the latest."""
    metrics, at = metrics[metrics["round"] <= until], tree["sweep"]["at"]
    column = column_of(tree["sweep"]["metric"], tree)
    [(key, limit)] = at.items() if isinstance(at, dict) else [(at, None)]
    if key in ("rounds", "bits_up"):
        metrics = metrics[metrics[key.replace("rounds", "round")] <= limit]
    if not math.isfinite(metrics["loss"].iloc[-1]) or column not in metrics:
        return math.nan
    measured = metrics[column][metrics["round"] > 0].dropna()
    if key == "accuracy":
        return next(iter(metrics[column][metrics[column_of(key, tree)] >= limit]), math.nan)
    if key == "best":
        return metrics[column].max() if "accuracy" in column else metrics[column].min()
    if key != "last":
        return measured.iloc[-1] if len(measured) else math.nan
    assert not math.isnan(metrics[column].iloc[-1]), "the last round lacks the metric"
    return measured.iloc[-(limit or 1) :].mean()


def real_value(space, shown):
    """The value of a space that a table shows so."""
    if not isinstance(space, list):
        return shown
    for value in space:
        if isinstance(value, dict):
            if all((v if k == "name" else f"{k}={v}") in shown for k, v in value.items()):
                return value
        elif str(shown) == str(value) or (isinstance(shown, str) and Path(shown).name == value):
            return value
    return next(value for value in space if value == shown)  # a whole number in a column of real ones


def close(a, b):
    """Stacks round otherwise than single runs."""
    return a == pytest.approx(b, rel=2e-4, nan_ok=True) or (abs(a) > 1e30 and abs(b) > 1e30)


def write_data(name, seed):
    x = np.random.default_rng(seed).standard_normal((160, 6)).astype(np.float32)
    y = x[:, :3].argmax(1)
    np.savez(name, x_train=x[:96], y_train=y[:96], x_test=x[96:], y_test=y[96:])


def files_of(folder):
    return {
        file: file.read_bytes() for file in Path(folder).rglob("*") if file.is_file() and file.name != "lock"
    }


# ---- histories -------------------------------------------------------------------------------------------------------


class History(RuleBasedStateMachine):
    """A user's project with one sweep. Every step changes something, resumes the sweep, and judges it."""

    def __init__(self):
        super().__init__()
        self.before, self.place = os.getcwd(), tempfile.mkdtemp()
        os.chdir(self.place)
        Path("scale.txt").write_text("1.0")
        self.versions = {"code": 0, "a.npz": 0, "b.npz": 1, "c.npz": 2}
        self.write_project()

    def teardown(self):
        os.chdir(self.before)
        sys.modules.pop("judged", None)
        shutil.rmtree(self.place)

    def write_project(self):
        for name in ("a.npz", "b.npz", "c.npz"):
            write_data(name, self.versions[name])
        version = self.versions["code"]
        Path("judged.py").write_text(CODE.replace("FACTOR", str(1 + version / 4)) + "#" * version)
        shutil.rmtree("__pycache__", ignore_errors=True)
        sys.modules.pop("judged", None)  # as in a new process
        importlib.invalidate_caches()
        self.single = functools.cache(self.run_single)

    def experiment(self, values=None):
        tree = {name: value for name, value in self.tree.items() if name != "sweep"}
        return rs.Simulation.from_yaml(f"# Imported from: {self.place}\n{yaml.safe_dump(tree)}").replaced(
            values or {}
        )

    def run_single(self, text):
        return self.experiment(yaml.safe_load(text)).run(None).metrics

    @initialize(data=st.data(), in_python=st.booleans(), lines=st.sampled_from([None, None, 1, 3]))
    def begin(self, data, in_python, lines):
        self.tree, self.in_python = data.draw(sweeps()), in_python
        self.found = None
        assert self.run(lines), "a valid sweep is refused"

    def call(self, tell):
        options = {"folder": "out", "resume": any(Path("out").glob("*.*")), "tell": tell}
        if not self.in_python:
            Path("s.yaml").write_text(yaml.safe_dump(self.tree, sort_keys=False))
            return rs.tuning.sweep("s.yaml", **options)
        base = self.experiment()
        if "test" not in self.tree.get("evaluation", {}) and "data.path" not in self.tree["sweep"]["over"]:
            base = base.replaced(data=rs.data.Arrays(**np.load("a.npz")))  # which exist in Python only
        block = dict(self.tree["sweep"])
        sys.path.insert(0, self.place)
        try:
            return rs.tuning.sweep(base, block.pop("over"), **options, **block)
        finally:
            sys.path.remove(self.place)

    def run(self, lines=None):
        """Run or resume the sweep, with Ctrl-C after some runs, and judge it. Return False if it is refused."""
        note(yaml.safe_dump(self.tree, default_flow_style=True, width=200))
        files, ended = files_of("out"), []

        def tell(line):
            ended.extend([line] if line[0].isdigit() and "/" in line.split()[0] else [])
            if len(ended) == lines:
                ended.append("")
                signal.raise_signal(signal.SIGINT)

        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            try:
                self.found = self.call(tell)
            except rs.ConfigError as error:
                note(f"refused: {error}")
                assert files_of("out") == files
                SEEN["refused"] += 1
                return False
            except KeyboardInterrupt:
                SEEN["interrupted"] += 1
                self.found = self.read("out")
                self.judge(whole=False)
                return True
            self.judge(whole=True)
        self.new_runs = len(ended)
        return True

    read = staticmethod(rs.tuning.Sweep.read)

    def judge(self, whole):
        self.judge_sweep(self.found, self.tree["sweep"]["over"], {}, whole)

    def judge_sweep(self, found, over, changes, whole):
        block, table, trials = self.tree["sweep"], found.table(), found.trials()
        column = column_of(block["metric"], self.tree)
        assert not found.failed, found.failed[0].error
        complete = []
        for row in table.to_dict("records"):
            values = changes | {path: real_value(space, row[path]) for path, space in over.items()}
            runs = trials[trials["trial"] == row["trial"]]
            until = runs["rounds_done"].max() if row["stopped"] else math.inf  # the same for all seeds
            singles = [self.single(yaml.safe_dump(values | {"seed": int(seed)})) for seed in runs["seed"]]
            if row["diverged"]:
                assert not all(math.isfinite(metrics["loss"].iloc[-1]) for metrics in singles)
                assert math.isnan(row[column])
                continue
            true = [true_value(metrics, self.tree, until) for metrics in singles]
            counted = [value for value in true if not math.isnan(value)] if "missed" in row else true
            assert close(row[column], np.mean(counted) if counted else math.nan), (row, true)
            SEEN["rows"] += 1
            SEEN["stopped rows"] += row["stopped"] > 0
            if (
                len(runs) == block["seeds"] + block.get("recheck", 0)
                and not row["stopped"]
                and np.isfinite(true).all()
            ):
                complete.append(np.mean(true))
        if complete:
            assert close(table[column].iloc[0], (max if "accuracy" in column else min)(complete))
        assert not table[list(over)].astype(str).duplicated().any()
        if whole:
            assert set(table["runs"]) <= {block["seeds"], block["seeds"] + block.get("recheck", 0)}
            assert not found.missing()
            if "samples" not in block:
                assert len(table) == math.prod(len(s) if isinstance(s, list) else 3 for s in over.values())
        self.judge_best(found, table.iloc[0], column, trials)

    def judge_best(self, found, first, column, trials):
        """best.yaml names the table's winner, and gives what it says of itself."""
        file = found.folder / "best.yaml"
        assert file.exists() == (not math.isnan(first[column]))
        if math.isnan(first[column]):
            return
        text = file.read_text()
        assert close(float(text.splitlines()[0].rpartition(": ")[2].split()[0].rstrip(",")), first[column])
        claimed = trials[trials["trial"] == first["trial"]]["value"].iloc[0]
        if math.isnan(claimed):
            assert "never reaches" in text
            return
        assert close(float(text.partition(", and gives ")[2].split()[0]), claimed)
        if "# Not complete" not in text:
            metrics = rs.run(file, None).metrics
        elif found.definition is found.outline:  # read after Ctrl-C, without its arrays
            return
        else:
            metrics = found.best().run(None).metrics
        assert close(true_value(metrics, self.tree), claimed)
        at = self.tree["sweep"]["at"]
        if (at == "best" and first["value_round"]) or (
            isinstance(at, dict) and at.keys() & {"rounds", "bits_up"}
        ):
            assert close(metrics[column].iloc[-1], claimed)
        SEEN["best experiments"] += 1

    def change(self, edit, must_run=True, lines=None):
        """Make a change and resume; undo it if that is refused, as a user would."""
        tree, versions = copy.deepcopy(self.tree), dict(self.versions)
        edit()
        if self.versions != versions:
            self.write_project()
        self.single = functools.cache(self.run_single) if self.experiment_changed(tree) else self.single
        SEEN["steps"] += 1
        if not self.run(lines):
            assert not must_run, "a change that the manual allows is refused"
            self.tree, self.versions = tree, versions
            self.write_project()

    def experiment_changed(self, tree):
        return tree | {"sweep": None} != self.tree | {"sweep": None}

    def lists(self):
        over = self.tree["sweep"]["over"]
        return [
            path
            for path in over
            if isinstance(over[path], list) and len(over[path]) < len(LISTS.get(path, ()))
        ]

    @rule()
    def resume(self):
        missing = self.found.missing()
        self.change(lambda: None)
        assert missing or self.new_runs == 0, "finished runs are repeated"

    @precondition(lambda self: self.lists())
    @rule(at_front=st.booleans(), lines=st.sampled_from([None, None, 1]))
    def add_value(self, at_front, lines):
        path, block = self.lists()[0], self.tree["sweep"]
        before, is_plain = (
            len(self.found.runs),
            not self.found.missing() and "samples" not in block and not lines,
        )
        values = block["over"][path]
        self.change(
            lambda: values.insert(0 if at_front else len(values), LISTS[path][len(values)]), lines=lines
        )
        assert not is_plain or self.new_runs == len(self.found.runs) - before, "finished runs are repeated"

    @precondition(lambda self: self.tree["sweep"]["seeds"] < 3)
    @rule(lines=st.sampled_from([None, None, 1]))
    def add_seed(self, lines):
        block = self.tree["sweep"]
        self.change(lambda: block.update(seeds=block["seeds"] + 1), lines=lines)

    @precondition(lambda self: self.tree["sweep"].get("samples", 9) < 5)
    @rule()
    def add_sample(self):
        self.change(lambda: self.tree["sweep"].update(samples=self.tree["sweep"]["samples"] + 1))

    @rule()
    def add_rounds(self):
        self.change(lambda: self.tree.update(rounds=self.tree["rounds"] + 1))

    @rule(ranking=st.sampled_from(RANKINGS))
    def rank_otherwise(self, ranking):
        may_refuse = self.tree["sweep"].get("scheduler", "none") != "none"
        self.change(
            lambda: self.tree["sweep"].update(metric=ranking[0], at=ranking[1]), must_run=not may_refuse
        )

    @rule(field=st.sampled_from(["lr", "batch_size", "seed"]), step=st.integers(1, 2))
    def edit_field(self, field, step):
        def edit():
            local = self.tree["local"]
            holder = {
                "lr": local.get("optimizer") or local.get("train"),
                "batch_size": local,
                "seed": self.tree,
            }[field]
            holder[field] = {"lr": 0.1 + step / 10, "batch_size": 8 + step, "seed": step}[field]

        self.change(edit, must_run=field == "seed")

    @rule(name=st.sampled_from(["code", "code", "a.npz", "b.npz"]))
    def edit_file(self, name):
        self.change(lambda: self.versions.update({name: self.versions[name] + 3}), must_run=False)


class HistoryOfVariants(History):
    """The same with variants, one of which has a space of its own; some sweeps search adaptively."""

    read = staticmethod(lambda folder: rs.tuning.VariantSweep.read(folder))

    def run(self, lines=None):
        block = self.tree["sweep"]
        if "variants" not in block:
            block["variants"] = {
                "plain": {},
                "more": {"partition.clients": 4, "over": {"local.shuffle": [True, False]}},
            }
            if block["chunk"] == 1 and "model.width" not in block["over"]:  # half of them
                block |= {"search": "adaptive", "samples": 8, "recheck": 1}
        return super().run(lines)

    def judge(self, whole):
        block = self.tree["sweep"]
        for label, fields in block["variants"].items():
            if (found := self.found.variants[label]).runs:
                changes = {path: value for path, value in fields.items() if path != "over"}
                self.judge_sweep(found, block["over"] | fields.get("over", {}), changes, whole)
                SEEN["adaptive rows"] += len(found.table()) * ("recheck" in block)
        column = column_of(block["metric"], self.tree)
        winners = (
            self.found.winners().query("missed == 0")
            if "missed" in self.found.winners()
            else self.found.winners()
        )
        means = winners[column].dropna().tolist()
        assert means == sorted(means, reverse="accuracy" in column)

    @precondition(lambda self: len(self.tree["sweep"]["variants"]) < 3)
    @rule()
    def add_variant(self):
        before, was_whole = len(self.found.runs), not self.found.missing()
        self.change(lambda: self.tree["sweep"]["variants"].update(fewer={"partition.clients": 2}))
        assert not was_whole or self.new_runs == len(self.found.runs) - before, "finished runs are repeated"
