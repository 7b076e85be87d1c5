"""What docs/sweeps.md says of its examples."""

import yaml

import raysim as rs


def check(namespace, folder):
    found = namespace["found"]
    assert len(found.table()) == 3
    assert found.table()["accuracy"].is_monotonic_decreasing
    assert len(found.trials()) == 6
    assert namespace["tuned"].local.optimizer.lr == 0.3
    for name in ("best.yaml", "sweep.yaml", "sweep.png", "trials.parquet", "curves.parquet"):
        assert (folder / "runs/sweeps/lr" / name).exists()

    text = (folder / "steps.yaml").read_text()
    assert yaml.safe_load(text) == yaml.safe_load((folder / "examples/sweeps/sweep.yaml").read_text())
    short = ["rounds=1", "sweep.seeds=1"]
    for changes, size in ((short, 21), ([*short, "sweep.over.local.steps=[8]"], 7)):
        assert len(rs.tuning.sweep("steps.yaml", overrides=changes, folder=None).trials()) == size
