"""A job under Ray's real memory monitor, whose threshold leaves room for one large run but not for two."""

import time

import numpy as np
import pytest

import raysim as rs
from raysim._jobs.event_reporting import job_reporting_context
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner
from tests.cluster.fake_cloud import SAID, FakeCloud, node_type

RUN, CLUSTER = 4e9, 1.5e9  # bytes


def run_job(address, folder):
    def train():
        held = np.ones(int(RUN), np.uint8)
        while not (folder / "killed").exists():
            time.sleep(0.2)
        return int(held[-1])

    def tell(line):
        if "for lack of memory" in line:
            with open(folder / "killed", "a") as file:
                print(line, file=file)

    runner = PoolRunner(rs.Placement(address=address), Hardware(most=2))
    with job_reporting_context("sweep", "", tell=tell), runner.active():
        print(SAID, runner.each(lambda _: runner.call(train), range(3)))


@pytest.mark.slow
@pytest.mark.exhaustive  # the monitor sees the whole machine, so other work must not take gigabytes meanwhile
def test_a_job_goes_on_with_fewer_processes(own_network, home, monkeypatch):
    from ray._common.utils import get_system_memory
    from ray._private.utils import get_used_memory

    threshold = (get_used_memory() + CLUSTER + 1.5 * RUN) / get_system_memory()
    if threshold > 0.8:
        pytest.skip("needs 10 GB of free memory")
    monkeypatch.setenv("RAY_memory_usage_threshold", str(threshold))
    monkeypatch.setenv("RAY_memory_monitor_refresh_ms", "250")
    with FakeCloud(home, 24150, {"cpu": node_type(2, 1)}) as cloud:
        code = (
            f"from pathlib import Path; from {__name__} import *; run_job({cloud.address!r}, Path('{home}'))"
        )
        assert cloud.run(code, timeout=280) == [1, 1, 1]
    assert (home / "killed").read_text().count("goes on with 1") == 1
