"""An optimiser that holds training at a known point, so that a test can take its machine away there."""

import contextlib
import itertools
import os
import time
from dataclasses import dataclass
from pathlib import Path

from raysim.optimizers import SGD

STEPS = itertools.count(1)


@dataclass(frozen=True)
class Tripwire(SGD):
    """SGD. If the folder RAYSIM_TEST_WIRE has a file ``armed`` with a number of steps, the first process that makes
    so many writes its id into ``held``, and waits until that is deleted.
    With ``steps``, all processes count together, in that file's size."""

    def update(self, x_CP, grad_CP, state, lr):
        if "RAYSIM_TEST_WIRE" in os.environ:
            _trip(Path(os.environ["RAYSIM_TEST_WIRE"]))
        super().update(x_CP, grad_CP, state, lr)

    def accumulates(self, x_CP, state, lr):
        """Not in one pass with the gradient: update is to be called."""


def _trip(folder):
    if (folder / "steps").exists():
        with open(folder / "steps", "a") as file:
            file.write(".")
    with contextlib.suppress(FileNotFoundError):
        steps = (folder / "steps").stat().st_size if (folder / "steps").exists() else None
        if int((folder / "armed").read_text()) <= (steps or next(STEPS)):
            (folder / "armed").unlink()  # which only one process can
            (folder / "pid").write_text(str(os.getpid()))
            held = (folder / "pid").rename(folder / "held")
            while held.exists():
                time.sleep(0.05)
