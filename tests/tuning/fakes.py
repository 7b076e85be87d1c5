"""Runs that never ran: metrics of known shape."""

import functools
import json
import math
import tempfile
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import yaml

import raysim as rs
from tests.tuning.parts import LR, tiny
from tuning.vectorised import run_together

EXPERIMENT = """
name: law
data: {name: GaussianRegression, eigenvalues: [1.0, 0.5], examples: 200}
partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 1}
regimes: {values: [1, 2, 4, 8, 16, 32, 64], target: 0.01, seeds: 2, max_rounds: 5000, noise: false}
"""
MASS = EXPERIMENT.replace("SGD, lr: 0.1}", "MaSS, lr: 0.1, alpha: 0.5, kappa: 2}, keep_state: true")


def curve(needed, rounds, target=0.01, start=1.0):
    """Metrics of a run whose loss falls by the same factor in each round and is at the target after ``needed``."""
    done = np.arange(rounds + 1)
    loss = np.full(rounds + 1, start) if math.isinf(needed) else start * (target / start) ** (done / needed)
    if math.isnan(needed):
        loss, done = np.array([start, math.nan]), np.arange(2)
    facts = {"round": done, "loss": loss, "val_loss": loss, "client_updates": done, "bits_up": 64.0 * done}
    return pd.DataFrame(facts | {"sim_seconds": 0.5 * done})


def parabola(lr, best, least):
    """Rounds that grow with the square of log lr / best; NaN, diverged, beyond four times the best."""
    return math.nan if lr > 4 * best else least * (1 + math.log(lr / best) ** 2)


def train_by(monkeypatch, metrics_of):
    """Let the runs of jobs take no training, and have the table ``metrics_of(simulation)``."""
    monkeypatch.setattr(run_together, "run_group", lambda runs, *_, **__: list(map(metrics_of, runs)))
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # real rounds would not give these tables


def laws(monkeypatch, needed):
    """Replace runs by curves that reach the target after ``needed(simulation)`` rounds; what was asked for."""
    asked = []

    def run_all(simulations, *_):
        asked.append([s.local.optimizer.lr for s in simulations])
        return [curve(needed(s), s.rounds) for s in simulations]

    monkeypatch.setattr(run_together, "run_group", run_all)
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # real rounds would not give these curves
    return asked


def sweep_of(rows_of, over, experiment=None, **options):
    """A sweep that holds nothing out, in which a run has the metrics ``rows_of(simulation)`` and takes no training."""
    experiment = (experiment or tiny()).replaced({"evaluation.validation": 0})
    made_up = lambda simulations, *_: [pd.DataFrame(rows_of(each)) for each in simulations]
    with mock.patch.object(run_together, "run_group", made_up):
        return rs.tuning.sweep(experiment, over, **{"folder": None} | options)


def configurations(over, experiment=None, **options):
    """The values that a sweep tries, in their order."""
    found = sweep_of(lambda _: [{"round": 1, "loss": 1.0}], over, experiment, **options)
    return [run.values for run in sorted(found.runs, key=lambda run: run.trial)]


def experiments_of(over, experiment=None, **options):
    """The experiments that a sweep trains."""
    trained = []
    sweep_of(lambda each: trained.append(each) or [{"round": 1, "loss": 1.0}], over, experiment, **options)
    return trained


def ended(trial, values, rows, status="finished", seed=0):
    """A line of ``trials.jsonl``."""
    return {"trial": trial, "seed": seed, "values": values, "status": status, "rows": rows}


@functools.cache
def _format():
    """The format that this release writes."""
    with tempfile.TemporaryDirectory() as folder:
        rs.tuning.sweep(tiny(rounds=1), {LR: [0.1]}, folder=folder)
        return json.loads(Path(folder, "trials.jsonl").read_text())["format"]


def stored_sweep(folder, over, runs, experiment=None, **block):
    """A sweep that is read from a folder with these runs. It holds nothing out."""
    experiment = (experiment or tiny()).replaced({"evaluation.validation": 0})
    block = yaml.safe_dump({"sweep": {"over": over, **block}}, sort_keys=False)
    (folder / "sweep.yaml").write_text(experiment.to_yaml() + block)
    (folder / "trials.jsonl").write_text(
        "".join(json.dumps(run | {"format": _format()}) + "\n" for run in runs)
    )
    return rs.tuning.Sweep.read(folder)
