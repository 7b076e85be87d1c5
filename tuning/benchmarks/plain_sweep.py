"""What a user would write in place of ``raysim sweep``: FedAvg in plain PyTorch, as a trainable of Ray Tune.

``sweep_bench.py`` runs this file as a script, in a folder with its settings and the examples, which are split already.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import torch
from ray import tune
from ray.tune.schedulers import ASHAScheduler
from torch import nn
from torch.nn import functional as F
from torch.utils.data import RandomSampler


def train(config: dict[str, Any], data: dict[str, np.ndarray]) -> None:
    """Run one configuration on one core, and report its test accuracy."""
    torch.set_num_threads(1)
    x, y, x_test, y_test = (torch.from_numpy(data[name]) for name in ("x", "y", "x_test", "y_test"))
    clients = torch.arange(len(y)).split(data["sizes"].tolist())
    model = nn.Sequential(nn.Flatten(), nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
    lr, batch_size = config["point"]
    optimizer = torch.optim.SGD(model.parameters(), lr)
    weights = [p.detach() for p in model.parameters()]
    for round in range(1, config["rounds"] + 1):
        cohort = [clients[c] for c in RandomSampler(clients, num_samples=config["cohort"])]
        examples = sum(map(len, cohort))
        server = [w.clone() for w in weights]
        mean = [torch.zeros_like(w) for w in weights]
        for own in cohort:
            for batch in own[list(RandomSampler(own))].split(batch_size):
                optimizer.zero_grad()
                F.cross_entropy(model(x[batch]), y[batch]).backward()
                optimizer.step()
            for w, total, start in zip(weights, mean, server, strict=True):
                total.add_(w, alpha=len(own) / examples)
                w.copy_(start)
        for w, total in zip(weights, mean, strict=True):
            w.copy_(total)
        if round % config["evaluate_every"] == 0 or round == config["rounds"]:
            with torch.no_grad():
                hits = model(x_test).argmax(1) == y_test
            tune.report({"round": round, "accuracy": hits.float().mean().item()})


def main() -> None:
    """Run the sweep, and print the rounds of all trials and the best accuracy."""
    from raysim._actors.cluster import start_local_ray

    space = json.loads(Path("plain.json").read_text())
    asha = space.pop("asha")
    scheduler = asha and ASHAScheduler("round", max_t=space["rounds"], **asha)
    start_local_ray.start()  # the same Ray as raysim's, on this machine only
    tuner = tune.Tuner(
        tune.with_parameters(train, data=dict(np.load("examples.npz"))),
        param_space={"point": tune.grid_search(space.pop("points")), **space},
        tune_config=tune.TuneConfig(metric="accuracy", mode="max", scheduler=scheduler, reuse_actors=True),
        run_config=tune.RunConfig(storage_path=str(Path("plain").resolve()), verbose=0),
    )
    results = tuner.fit()
    if results.errors:
        raise results.errors[0]
    table = results.get_dataframe()
    print(json.dumps({"rounds": sum(table["round"]), "accuracy": max(table["accuracy"])}))  # noqa: T201


if __name__ == "__main__":
    main()
