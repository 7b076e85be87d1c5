"""Measures what sweeps cost the process that starts them.

python -m tests.tuning.overhead time RUNS     CPU time before the first run, and for each of the first 500
python -m tests.tuning.overhead memory ROOT   resident memory after each of ten sweeps on MNIST
"""

import contextlib
import importlib
import re
import sys
import tempfile
import time

import raysim as rs
from raysim._clients.hardware.malloc_tuning import resident
from raysim._jobs import local_time_and_memory
from tests.tuning.parts import LR, tiny


def measure_time(runs, folder):
    """The runs train in other processes, however short they are. Imports are not counted."""
    local_time_and_memory.WORTH = 0
    importlib.import_module("raysim._jobs.ray_worker_pool")
    tiny().run(None, progress=False)
    counted = min(runs, 500)
    clock = [time.process_time()]

    def tell(line):
        if re.match(r"The runs train in|\d+/", line):
            clock.append(time.process_time())
        if len(clock) == counted + 2:
            each = 1000 * (clock[-1] - clock[1]) / counted
            print(f"{runs} runs: {clock[1] - clock[0]:.1f} s before the first, {each:.1f} ms for each")
            raise KeyboardInterrupt

    rates = [(i + 1) / runs for i in range(runs)]
    with contextlib.suppress(KeyboardInterrupt):
        rs.tuning.sweep(tiny(), {LR: rates}, chunk=1, folder=folder, tell=tell)


def measure_memory(root, folder):
    experiment = tiny(data=rs.data.MNIST(root=root), model=rs.models.MLP(hidden=(64,)), rounds=1)
    for _ in range(10):
        rs.tuning.sweep(experiment, {LR: [0.1, 0.2, 0.3]}, folder=folder, fresh=True)
        print(f"{resident() / 1e6:.0f} MB", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        if sys.argv[1] == "time":
            measure_time(int(sys.argv[2]), place)
        else:
            measure_memory(sys.argv[2], place)
