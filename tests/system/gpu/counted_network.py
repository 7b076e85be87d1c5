"""A network that shows which GPUs work for it. Workers import this file, so it imports little."""

import os
import sys
import threading
import time
import traceback
from pathlib import Path

from torch import nn


def wait_for_both(started, gpu):
    """These trials end sooner than a process starts, and a job would give all of them to the first."""
    started.mkdir(exist_ok=True)
    (started / gpu).touch()
    deadline = time.monotonic() + 240
    while len(os.listdir(started)) < 2 and time.monotonic() < deadline:
        time.sleep(0.1)


def is_examined():
    """Before a job starts, one process alone tries its runs, and times backends."""
    return any(frame.name in ("_examine", "_time") for frame in traceback.extract_stack())


def launches():
    # By a search, since the record of this code follows imports and names of modules, and would include the counts.
    [state] = [module for name, module in list(sys.modules.items()) if name.endswith("fake_cuda.state")]
    return state.GPU.counts.launches


def network(folder=""):
    """In a worker, a file named after its GPU appears in the folder once work has been launched there."""

    def watch(before):
        while launches() == before:
            time.sleep(0.05)
        Path(folder, gpu).touch()

    if folder and (gpu := os.getenv("CUDA_VISIBLE_DEVICES")):
        threading.Thread(target=watch, args=(launches(),), daemon=True).start()
        if not is_examined():
            wait_for_both(Path(f"{folder}.started"), gpu)
    layers = nn.Linear(64, 256), nn.ReLU(), nn.Linear(256, 256), nn.ReLU(), nn.Linear(256, 10)
    return nn.Sequential(nn.Flatten(), *layers)
