"""No process of a Ray that raysim started outlives a killed driver."""

import subprocess
import sys

import psutil
import pytest

from tests.support.processes import alive, kill, until

DRIVER = (
    "from raysim._actors.cluster.start_local_ray import start; start(); print('started', flush=True); input()"
)


@pytest.mark.slow
def test_the_agents_end_with_a_killed_driver():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", DRIVER], **pipes) as driver:
        assert b"started\n" in driver.stdout
        started = psutil.Process(driver.pid).children(recursive=True)
        assert any(process.name() == "raylet" and process.children() for process in started)
        driver.kill()
    left = lambda: [process.pid for process in started if process.is_running() and alive(process.pid)]
    try:
        until(lambda: not left(), seconds=20)  # by themselves, agents stay for a minute
    finally:
        for pid in left():
            kill(pid)
