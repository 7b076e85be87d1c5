"""The second release's README: a table with a client for each store, and how good the model is in each of them."""

import numpy as np
import pandas as pd

import raysim as rs

rng = np.random.Generator(np.random.PCG64(2))
sales = pd.DataFrame(
    {
        "store": rng.choice(["North", "South", "Harbour", "Station"], 240),
        "visits": rng.poisson(5, 240),
        "basket": rng.gamma(2.0, 10.0, 240).round(2),
        "paid": rng.choice(["cash", "card"], 240),
    }
)
sales["churned"] = np.where(sales["visits"] + rng.normal(size=240) < 4.5, "yes", "no")
experiment = rs.Simulation(
    data=rs.data.Table(sales, y="churned", clients="store"),
    partition=rs.partitions.ByGroup(),
    model=rs.models.MLP(hidden=(8,)),
    local=rs.Local(rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=16),
    rounds=10,
    evaluation=rs.Evaluation(test=0.2, every=10, metrics=[rs.metrics.AUROC()]),
    stop=[rs.Stop(target={"accuracy": 1.0}), rs.Stop(bits_up=1e9)],
)
result = experiment.run(folder=None)
clients = result.clients.query("round == 10")[["name", "examples", "server_auroc"]]
assert sorted(clients["name"]) == ["Harbour", "North", "South", "Station"]
numbers = {name: float(result.metrics[name].iloc[-1]) for name in ("loss", "accuracy", "auroc")}
numbers |= {row["name"]: float(row["server_auroc"]) for _, row in clients.iterrows()}
