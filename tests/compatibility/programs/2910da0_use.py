"""The third release's pages: train on a table, look at a round, predict new rows, save the network, draw the run."""

import tempfile
from pathlib import Path

import pandas as pd
from safetensors.torch import load_file

import raysim as rs

file = Path(__file__).parents[1] / "sales.csv"
sales = rs.Simulation(
    data=rs.data.Table(str(file), y="sold", clients="store"),
    partition=rs.partitions.ByGroup(),
    model=rs.models.MLP(hidden=(8,)),
    local=rs.Local(rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=16),
    rounds=4,
    record="clients",
    keep_checkpoints="all",
    checkpoint_every=2,
)
with tempfile.TemporaryDirectory() as folder:
    result = sales.run(f"{folder}/run")
    predicted = result.predict(str(file))
    result.save(f"{folder}/model.safetensors")
    net = result.model(2)
    numbers = {"length after round 2": sum(float(p.detach().square().sum()) for p in net.parameters())}
    net.load_state_dict(load_file(f"{folder}/model.safetensors"))
    numbers["length"] = sum(float(p.detach().square().sum()) for p in net.parameters())
    numbers["examples in round 3"] = float(result.cohort(3)["examples"].sum())
numbers["loss"] = float(result.metrics["loss"].iloc[-1])
numbers["predicted sales"] = float(pd.to_numeric(predicted["predicted sold"]).sum())
numbers["panels"] = len(result.plot("loss", against=["round", "bits_up"]).axes)
