"""Folders as runs leave them, written in a moment: with any metrics, whole or broken."""

import functools
import json
import math
import os
import shutil
from pathlib import Path

import yaml

from raysim._experiment.storage.manifest import MetricsDigest

EXPERIMENT = {
    "data": {"name": "Digits", "copies": 1, "test": 360},
    "partition": {"name": "Dirichlet", "clients": 100, "alpha": 0.3},
    "model": {"name": "MLP", "hidden": [64], "activation": "relu"},
    "local": {
        "optimizer": {"name": "SGD", "lr": 0.1, "momentum": 0.0},
        "steps": 5,
        "epochs": None,
        "batch_size": 16,
    },
    "rule": {"name": "Averaging", "server": None, "weighting": "examples"},
    "uplink": [],
    "rounds": 1000,
    "seed": 0,
    "placement": {"actors": 0, "threads": None},
}


def with_fields(**fields):
    """The experiment with other values: ``local__optimizer__lr=0.2``."""
    tree = json.loads(json.dumps(EXPERIMENT))
    for path, value in fields.items():
        *above, last = path.split("__")
        part = tree
        for key in above:
            part = part[key]
        part[last] = value
    return tree


def row(round, loss, **more):
    """A line of metrics after a round."""
    bits = 1_000_000 * round
    sums = {"bits_up": bits, "bits_down": bits, "client_updates": 10 * round, "seconds": 0.05 * round}
    return {"round": round, "loss": loss, "accuracy": max(0.0, 1 - loss / 2.5), **more, **sums}


def falling(rows, rate=0.01, floor=0.2, metrics=0):
    """Metrics of a run that learns."""
    made = {f"probe_{i}": 1.0 + i for i in range(metrics)}
    wave = lambda r, i: round(1 + math.sin(r / 50 + i), 6)
    return [
        row(r, floor + 2 * math.exp(-rate * r), **{n: wave(r, i) for i, n in enumerate(made)})
        for r in range(rows)
    ]


class MadeRun:
    """A run's folder that a test writes, line by line if need be."""

    def __init__(self, folder, experiment=None, rounds=1000, pid=None):
        self.path, self.digest, self.rounds, self.text = Path(folder), MetricsDigest(), rounds, ""
        self.path.mkdir(parents=True, exist_ok=True)
        text = yaml.safe_dump(experiment or EXPERIMENT, sort_keys=False)
        (self.path / "experiment.yaml").write_text(f"# raysim 0.1.0\n{text}")
        owner = {"token": "00", "host": os.uname().nodename, "pid": pid or os.getpid()}
        (self.path / "owner.json").write_text(json.dumps(owner))
        self.status("running", 0)

    def status(self, status, round, **facts):
        facts = {"status": status, "round": round, "rounds": self.rounds, **facts}
        if status != "running":
            facts["metrics"] = self.digest.lines()
        (self.path / "run.json.00000000.tmp").write_text(json.dumps(facts))
        (self.path / "run.json.00000000.tmp").replace(self.path / "run.json")  # as runs do it

    def copy(self, other):
        """Have had the same metrics, which takes no time."""
        self.digest = other.digest
        (self.path / "metrics.jsonl").write_text(other.text)
        return self

    def add(self, rows):
        with open(self.path / "metrics.jsonl", "a") as file:
            text = "".join(map(self.digest.add, rows))
            self.text += text
            file.write(text)
        return self

    def end(self, status="finished", **facts):
        last = self.digest.rows - 1
        self.status(status, max(last, 0), seconds=0.05 * last, **facts)
        return self


def many(folder, runs, rows=1000, metrics=13):
    """A study of many runs: step sizes and momenta, five seeds of each."""
    learnt = functools.cache(
        lambda rate: MadeRun(Path(folder) / "first").add(falling(rows, rate, metrics=metrics))
    )
    for i in range(runs):
        lr, momentum = 0.01 * 2 ** (i // 5 % 10), round(0.1 * (i // 50), 2)
        fields = {"local__optimizer__lr": lr, "local__optimizer__momentum": momentum, "seed": i % 5}
        made = MadeRun(Path(folder) / f"lr={lr:g}-m={momentum:g}-{i % 5}", with_fields(**fields), rows)
        made.copy(learnt(0.002 * (1 + i // 5 % 10) * (1 + 0.05 * (i % 5)))).end()
    shutil.rmtree(Path(folder) / "first")
