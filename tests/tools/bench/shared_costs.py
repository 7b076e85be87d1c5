"""What ``Shared`` costs beside ``IID``: a round's time, and the peak memory of a process, for 4 and 256 workers.

    python -m tests.tools.bench.shared_costs

An MLP of 784-200-10 trains on 60,000 random examples, with 16 steps in batches of 32. Each figure comes from a new
process, and the partitions take turns. Times are medians of the rounds in three such processes.
"""

import json
import resource
import statistics
import subprocess
import sys

import numpy as np

import raysim as rs

PARTITIONS = {
    "IID": rs.partitions.IID,
    "Shared": rs.partitions.Shared,
    "independent": lambda clients: rs.partitions.Shared(clients, independent=True),
}


def measure(name, workers):
    draw = np.random.default_rng(0)
    x, y = draw.standard_normal((60_100, 784), np.float32), draw.integers(0, 10, 60_100)
    result = rs.Simulation(
        data=rs.data.Arrays(x[100:], y[100:], x[:100], y[:100]),
        partition=PARTITIONS[name](workers),
        model=rs.models.MLP(hidden=(200,)),
        local=rs.Local(rs.optimizers.SGD(lr=0.01), steps=16, batch_size=32),
        rounds=2048 // workers + 8,
        placement=rs.Placement(threads=1),
    ).run(None, progress=False)
    seconds = result.metrics["seconds"].diff().median()
    return {"ms": 1000 * seconds, "MB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024}


def main():
    for workers in (4, 256):
        found = {name: [] for name in PARTITIONS}
        for name in [*PARTITIONS] * 3:
            command = [sys.executable, "-m", __spec__.name, name, str(workers)]
            found[name].append(json.loads(subprocess.check_output(command)))
        for name, each in found.items():
            ms, memory = (statistics.median(run[unit] for run in each) for unit in ("ms", "MB"))
            print(f"{workers:4} workers  {name:12} {ms:8.1f} ms a round  {memory:5.0f} MB")


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[1], int(sys.argv[2])))) if sys.argv[1:] else main()
