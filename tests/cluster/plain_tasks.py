"""Measures whether Ray's plain tasks could replace the actors of a job's pool.

    python -m tests.cluster.plain_tasks

The two GPUs are only numbers in Ray's books. A real process keeps the first GPU that it has used.
"""

import collections
import os
import time

import ray

from raysim._actors.cluster import start_local_ray

CALLS = 12


def train(seconds):
    time.sleep(seconds)
    return os.getpid(), ray.get_gpu_ids()[0]


def measure(**options):
    task = ray.remote(num_gpus=0.6, memory=100_000_000, max_retries=3, **options)(train)
    gpus = collections.defaultdict(set)
    for stage in range(CALLS // 2):
        for pid, gpu in ray.get([task.remote(0.2 + 0.2 * ((stage + i) % 2)) for i in range(2)]):
            gpus[pid].add(gpu)
    moved = sum(len(each) > 1 for each in gpus.values())
    print(f"{options or 'defaults'}: {CALLS} calls in {len(gpus)} processes; {moved} changed GPU")


if __name__ == "__main__":
    with start_local_ray._bind_to_localhost(), start_local_ray.without_api_server():
        ray.init(address="local", num_cpus=2, num_gpus=2, include_dashboard=False)
    measure()
    measure(max_calls=0)
