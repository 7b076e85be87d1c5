"""A run or a study as a user's files and command."""

import contextlib
import subprocess
import sys
from pathlib import Path

import numpy as np
import yaml

import raysim as rs
from tests.support.processes import family, kill, until

RAYSIM = str(Path(sys.executable).with_name("raysim"))
ROUNDS = 24
WORK = {"actors": ("run", {"placement": {"actors": 2}}), "study": ("compare", {})}


class Work:
    """Work whose clients keep momentum, and whose data are a file in the user's folder."""

    def __init__(self, name, project, **changes):
        self.project = project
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
    def started_on(self, cloud):
        """The command, while it runs on a cloud."""
        words = [RAYSIM, self.command, self.file, f"placement.address={cloud.address}"]
        words += ["--folder", self.folder]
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


def held(wire, process):
    """The process in which training has reached the tripwire."""
    until(lambda: (wire / "held").exists() or process.poll() is not None)
    return int((wire / "held").read_text())
