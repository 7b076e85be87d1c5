"""Makes sweeps whose tables the release 81c7064e got wrong, and some like them that it got right.

In a checkout of that release, with its own environment:
    python make_wrong.py FOLDER
    tar -czf 81c7064e-wrong.tar.gz -C FOLDER .
"""

import functools
import os
import shutil
import sys
import warnings
from pathlib import Path

import torch
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs

BASE = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 6
"""
RATES = "over: {local.optimizer.lr: [0.3, 0.1, 0.01]}"
ASHA = "scheduler: {name: asha, grace: 2}, concurrent: 1"
FILES = {
    "budget": f"sweep: {{{RATES}, at: {{bits_up: 130000}}}}",
    "best": "sweep: {over: {local.optimizer.lr: [3, 8]}, at: best, metric: accuracy}",
    "edited": "sweep: {over: {local.optimizer: [{name: SGD, momentum: 0.0}, {name: SGD, momentum: 0.9}]}}",
    "seeds": f"sweep: {{over: {{local.optimizer.lr: [0.5, 0.7, 0.6, 0.9, 0.8, 1.0, 1.2]}}, metric: accuracy, {ASHA}}}",
    "unmeasured": "keep: ['*bias']\nevaluation: {test: 0.2, every: 6}\n"
    f"sweep: {{over: {{model.hidden: [[2], [4], [8], [16], [32]]}}, {ASHA}}}",
    "losses": "loss: Focal\nsweep: {over: {loss.gamma: [0.0, 8.0]}}",
    "right": f"sweep: {{{RATES}, {ASHA}}}",
}


def text(name):
    base = BASE.replace("Linear", "MLP") if name == "unmeasured" else BASE
    return f"{base.lstrip()}{FILES[name]}\n"


def train(model, loader, lr=0.1, momentum=0.0):
    optimizer = torch.optim.SGD(model.parameters(), lr, momentum)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def network():
    return torch.nn.Linear(4, 2)


def measure(model, loader):
    return sum(torch.nn.functional.cross_entropy(model(x), y).item() for x, y in loader)


def on_loaders(shift=0.0, lr=0.1):
    """An experiment that exists in Python only. The digests of its code are those of Python 3.11."""
    x = torch.arange(3 * 32 * 4).reshape(3, 32, 4).remainder(7) - 3.0 + shift
    *clients, held = (DataLoader(TensorDataset(part, (part[:, 0] > 0).long()), 16) for part in x)
    return rs.Simulation(
        data=rs.data.Loaders(clients, held),
        model=network,
        local=rs.Local(train=functools.partial(train, lr=lr)),
        evaluation=rs.Evaluation(function=measure),
        rounds=2,
    )


def make():
    for name in FILES:
        Path(f"{name}.yaml").write_text(text(name))
        rs.tuning.sweep(f"{name}.yaml", folder=name)
    rs.tuning.sweep("edited.yaml", overrides=["local.optimizer.lr=1.0"], folder="edited", resume=True)
    rs.tuning.sweep("seeds.yaml", overrides=["sweep.seeds=3"], folder="seeds", resume=True)
    rs.tuning.sweep(on_loaders(), {"local.train": [{"momentum": 0.0}, {"momentum": 0.9}]}, folder="loaders")
    for folder in Path().glob("*/tune"):
        shutil.rmtree(folder)
    for file in Path().rglob("*"):
        if file.name in ("lock", "curves.parquet", "sweep.png"):
            file.unlink()


if __name__ == "__main__":
    place = Path(sys.argv[1])
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    os.chdir(place)
    warnings.simplefilter("ignore")
    make()
