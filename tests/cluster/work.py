"""Each kind of work as a user's files and command, and its comparison with the same work on one healthy machine."""

import contextlib
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import yaml

import raysim as rs
from tests.support.experiments import same
from tests.support.processes import family, kill, until

RAYSIM = str(Path(sys.executable).with_name("raysim"))
LR = "local.optimizer.lr"
ROUNDS = 24
HALF = ROUNDS  # steps of the optimiser in one process: each round has two blocks with one step each
SWEEP = {"over": {LR: [0.3, 0.03, 0.1]}, "reports": 12, "concurrent": 1}  # each process must import torch
WORK = {
    "actors": ("run", {"placement": {"actors": 2}}),
    "study": ("compare", {}),
    "grid": ("sweep", {"sweep": SWEEP | {"how": "tune", "chunk": 1}}),
    "asha": ("sweep", {"sweep": SWEEP | {"scheduler": "asha"}}),
}


class Work:
    """Work whose clients keep momentum, and whose data are a file in the user's folder."""

    def __init__(self, name, project, **changes):
        self.name, self.project = name, project
        self.command, block = WORK[name]
        project.mkdir()
        digits = rs.data.Digits(test=100).load()
        np.savez(
            project / "digits.npz",
            **{n: getattr(digits, n) for n in ("x_train", "y_train", "x_test", "y_test")},
        )
        optimizer = {"name": "tests.cluster.tripwire:Tripwire", "lr": 0.1, "momentum": 0.5}
        self.tree = {
            "data": {"name": "Npz", "path": str(project / "digits.npz")},
            "partition": {"name": "IID", "clients": 4},
            "model": "Linear",
            "local": {"optimizer": optimizer, "steps": 1, "batch_size": 8, "keep_state": True},
            "execution": {"form": "stacked", "block": 2},
            "rounds": ROUNDS,
            "checkpoint_every": 5,
        }
        self.tree |= block | changes
        self.file = project / "work.yaml"
        self.file.write_text(yaml.safe_dump(self.tree, sort_keys=False))
        self.folder = str(project / "results")
        self.log = project / "log"

    @contextlib.contextmanager
    def started_on(self, cloud, *overrides):
        """The command, as a requeued script has it."""
        words = [RAYSIM, self.command, self.file, f"placement.address={cloud.address}", *overrides]
        words += ["--folder", self.folder]
        words += ["--continue"] if self.command in ("run", "sweep") else []
        with open(self.log, "a") as log:
            process = subprocess.Popen(words, env=cloud.env, cwd=self.project, stdout=log, stderr=log)
        try:
            yield process
        finally:
            for pid in family(process.pid) if process.poll() is None else ():
                kill(pid)
            process.wait()
            print(self.log.read_text())

    @property
    def said(self):
        return " ".join(self.log.read_text().split())

    def require_healthy_result(self):
        """Compare a run, or each trial of a sweep, with a run in this process."""
        if self.command == "run":
            text = yaml.safe_dump(self.tree | {"placement": {}, "name": "work"}, sort_keys=False)
            assert same(rs.Result.read(self.folder), rs.run(text, None))
            return
        sweep, final = rs.tuning.Sweep.read(self.folder), {}
        assert len(sweep.runs) == 3
        for run in sweep.runs:
            got = pd.DataFrame(run.rows).drop(columns="seconds")
            simulation = sweep.definition.simulation(run.values, run.seed)
            alone = simulation.replaced(placement=rs.Placement()).run(None).metrics[got.columns]
            if run.status == "finished":
                final[alone["val_loss"].iloc[-1]] = run.values[LR]
            else:
                assert (run.status, self.name) == ("stopped", "asha")
                alone = alone[: len(got)]
            pd.testing.assert_frame_equal(got, alone, check_exact=True)
        best = Path(self.folder, "best.yaml").read_text()
        assert yaml.safe_load(best)["local"]["optimizer"]["lr"] == final[min(final)]
        assert "Incomplete" not in best


def held(wire, process):
    """The process in which training has reached the tripwire."""
    until(lambda: (wire / "held").exists() or process.poll() is not None)
    return int((wire / "held").read_text())
