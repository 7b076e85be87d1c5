"""docs/runs.md: its overrides apply, its files and columns exist, and a longer run can be repeated from its folder."""

import re

import torch

import raysim as rs
from tests.support.commands import call
from tests.system.docs import whole_text
from tests.system.docs.samples import with_fragments


def first_cells(heading):
    """The words in code in the first column of the table with this heading."""
    rows = re.search(rf"^\| {heading} \|.*?\n\n", whole_text("runs.md"), re.S | re.M)[0].splitlines()[2:-1]
    return [word for row in rows for word in re.findall(r"`(.+?)`", row.split("|")[1])]


def check(page, folder):
    overrides = [word.strip('"') for word in first_cells("override")]
    (addition,) = (each for each in overrides if "..." in each)
    overrides.remove(addition)  # one command may set a field only once
    changed = rs.Simulation.from_yaml((folder / "examples/quickstart.yaml").read_text(), overrides)
    longer = rs.Simulation.from_yaml(changed.to_yaml(), [addition])
    assert list(longer.uplink) == [*changed.uplink, rs.compressors.Sign()]
    assert changed.rule == rs.rules.Scaffold()
    assert changed.uplink == (rs.compressors.TopK(0.01),)
    assert changed.cohort is None

    assert page["longer"].totals["round"] == 25
    assert torch.equal(rs.run("runs/first/experiment.yaml", None).x_P, page["longer"].x_P)

    cohort = page["recorded"].cohort(3)
    assert len(cohort) == 100
    assert {"train_loss", "bits_up", "update_norm", "cosine"} <= set(cohort.columns)
    missing = {name for name in first_cells("file") if not (folder / "runs/recorded" / name).exists()}
    # Clients are not measured, digits have no notes, and nothing is frozen.
    assert missing == {"clients.parquet", "data_notes.json", "frozen.safetensors"}

    small = page["result"].simulation.replaced(
        {"data.copies": 1, "partition.clients": 10}, cohort=None, name="lr/0.1"
    )
    (every,) = with_fragments("runs", small.replaced(rounds=6), "keep_checkpoints")
    third = every.run().model(3).state_dict()
    torch.testing.assert_close(third, small.replaced(rounds=3).run(None).weights(), rtol=0, atol=0)
    assert (folder / "runs/lr/0.1-1").is_dir()
    check_dashboard(folder)


def check_dashboard(folder):
    server = rs.serve("runs")
    server.close()
    assert server.url.startswith("http://127.0.0.1:")
    assert call("report", "runs", "-o", "report.html") == 0
    assert '"first"' in (folder / "report.html").read_text(encoding="utf-8")
