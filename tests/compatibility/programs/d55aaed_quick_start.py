"""The program on the first release's README, with fewer clients and rounds."""

import tempfile
from pathlib import Path

import raysim as rs

sim = rs.Simulation(
    data=rs.data.Digits(copies=2),
    partition=rs.partitions.Dirichlet(clients=100, alpha=0.3),
    model=rs.models.MLP(hidden=(16,)),
    local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=10, batch_size=16),
    cohort=20,
    rounds=4,
)
with tempfile.TemporaryDirectory() as folder:
    result = sim.run(folder=f"{folder}/run")
    result.plot("loss", against=["round", "bits_up"]).savefig(f"{folder}/loss.png", dpi=100)
    again = rs.Result.read(f"{folder}/run")
    assert Path(folder, "loss.png").exists()
    assert again.metrics.equals(result.metrics)
    assert sum(p.numel() for p in result.model().parameters()) == len(result.x_P)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert Path(folder, "run", "metrics.parquet").exists()

numbers = {
    name: float(result.metrics[name].iloc[-1]) for name in ("loss", "accuracy", "bits_up", "bits_down")
}
