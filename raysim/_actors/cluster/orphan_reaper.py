"""A script that waits for the end of a raylet, and then kills the processes that it had started.

The kernel ends the raylet of a killed driver, but not the raylet's agents. These would try for a minute or more to
report its death. The script imports neither raysim nor Ray, so that it takes little memory.
"""

import sys
import time
from contextlib import suppress

import psutil

PAUSE = 0.5  # seconds


def kill_orphans_after_raylet(raylet: int, *agents: int) -> None:
    """Kill these agents and the raylet's later children when it has ended. psutil notices ids that are used again."""
    children: set[psutil.Process] = set()
    for agent in agents:
        with suppress(psutil.NoSuchProcess):
            children.add(psutil.Process(agent))
    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(raylet)
        while parent.is_running() and parent.status() != psutil.STATUS_ZOMBIE:
            began = time.process_time()
            children = {*filter(psutil.Process.is_running, children), *parent.children()}
            time.sleep(max(PAUSE, 100 * (time.process_time() - began)))  # a machine may have many processes
    for child in children:
        with suppress(psutil.NoSuchProcess):
            child.kill()


if __name__ == "__main__":
    kill_orphans_after_raylet(*map(int, sys.argv[1:]))
