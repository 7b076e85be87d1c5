"""Experiments whose costs can be counted by hand, and pools without an experiment."""

import numpy as np
import torch

import raysim as rs
from raysim._clients.client_blocks import Shards
from raysim.selection.chosen_ids import Roll
from raysim.selection.pool import Pool
from raysim.selection.reachable_clients import Reach

MODEL = 32 * 2
"""Bits of the model."""


def clients(targets=(1, 2, 3, 4, 5, 6), sizes=None, **changes):
    """Client i wants the output ``targets[i]`` for the input 1, of a line that begins at 0."""
    sizes = sizes or [3] * len(targets)
    y = np.repeat(np.float32(targets), sizes)[:, None]
    x, line = np.ones_like(y), torch.nn.Linear(1, 1)
    torch.nn.init.zeros_(line.weight), torch.nn.init.zeros_(line.bias)
    fields = {
        "data": rs.data.Arrays(x, y, x, y, groups=np.repeat(np.arange(len(targets)), sizes), normalize=False),
        "model": line,
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.01), steps=2),
        "cohort": 2,
        "rounds": 1,
        "record": "clients",
        "execution": rs.Execution(form="loop"),
    }
    return rs.Simulation(**(fields | changes))


def cohorts(result):
    """The clients of each round."""
    table = result.cohort()
    return [table["client"][table["round"] == r].tolist() for r in result.metrics["round"][1:]]


def sessions(folder, *rows):
    """Availability from rows (client, start, end)."""
    path = folder / "sessions.csv"
    path.write_text("\n".join(["client,start,end", *(",".join(map(str, row)) for row in rows)]))
    return rs.devices.Trace(str(path), repeat=False)


def pool(sizes, cohort, round=0, eligible=None):
    """The pool of a round without history and time."""
    shards = Shards(np.r_[0, np.cumsum(sizes)])
    reach = Reach(0, round, shards, cohort, eligible_N=eligible)
    return Pool(reach, Roll(len(sizes), lambda: None), {}, False, None)
