"""A worker trains many runs, so a user's counter moves there. That is no change of the study's code."""

import pytest

from tests.actors.snapshot.scripts import python

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

COUNTING = """
import dataclasses, os, pathlib
import raysim as rs

CALLS = 0
FACTOR = 0.9

def count():
    global CALLS
    CALLS += 1
    if CALLS == 17 and os.getenv("JOB") != str(os.getpid()):  # in the second run of six rounds, after a checkpoint
        with open("crashes", "a") as file:
            file.write(".")
        os._exit(1)

def train(model, loader):
    count()
    next(model.parameters()).data.mul_(FACTOR)

@dataclasses.dataclass(frozen=True)
class Counted(rs.optimizers.SGD):
    def update(self, x_CP, grad_CP, state, lr):
        count()
        super().update(x_CP, FACTOR * grad_CP, state, lr)

    def accumulates(self, x_CP, state, lr):
        pass

class WithInit(Counted):
    def __init__(self, tenths):
        super().__init__(lr=tenths / 10)
"""
SCRIPT = """
import os, sys
import pytest, torch
import raysim as rs
from raysim._actors.cluster import placement_groups
import counting

os.environ["JOB"] = str(os.getpid())
placement_groups.connect(rs.Placement())
here = rs.Simulation(
    data=rs.data.Digits(), partition=rs.partitions.IID(clients=1), model=rs.models.Linear(),
    local=rs.Local(train=counting.train, steps=1, batch_size=8), rule=rs.rules.Averaging(counting.WithInit(9)),
    rounds=6, checkpoint_every=1,
)
study = rs.Study("s", dict(a=here.replaced(placement=rs.Placement(address="auto"))), seeds=2, concurrent=1)
first = study.run("out")
assert study.run("out").table().equals(first.table())
assert study.read("out").table().equals(first.table())
counting.CALLS += 100  # the first rounds are replayed, and give the stored bits
assert study.run("out").table().equals(first.table())
counting.FACTOR = 0.5
with pytest.raises(rs.ConfigError, match="changed"):
    study.run("out")
counting.FACTOR = 0.9
for seed in range(2):
    assert torch.equal(rs.Result.read(f"out/a-{seed}").x_P, here.replaced(seed=seed).run(None).x_P)
"""


def test_a_study_survives_a_crash_and_opens_again(tmp_path):
    """A function counts, and so does a part that is a dataclass with its own ``__init__``."""
    (tmp_path / "counting.py").write_text(COUNTING)
    (tmp_path / "script.py").write_text(SCRIPT)
    done = python(tmp_path, "script.py")
    assert done.returncode == 0, done.stderr[-5000:]
    assert (tmp_path / "crashes").read_text() == "."
    assert "counting.CALLS changed during the job" in done.stderr
