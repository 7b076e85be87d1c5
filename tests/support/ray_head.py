"""``ray start --head`` for tests that need a head node of their own."""

import subprocess
import sys
from pathlib import Path

ATTEMPTS = 3
"""A raylet gives up if its agent has not started after 15 seconds, which no setting changes. On a busy machine
that can be too short. ``start_local_ray`` tries again for the same reason."""


def start_head(home, make_options, environment, end):
    """Start a head with the temporary folder ``home``, and wait until it serves.

    ``make_options`` gives the options of each attempt, and ``end`` kills the processes of one that failed.
    """
    command = [str(Path(sys.executable).with_name("ray")), "start", "--head", "--disable-usage-stats"]
    for _ in range(ATTEMPTS):
        options = [f"--{name}={value}" for name, value in (make_options() | {"temp-dir": home}).items()]
        done = subprocess.run(
            command + options, env=environment, capture_output=True, text=True, timeout=240, check=False
        )
        if done.returncode == 0:
            return
        end()
        (home / "ray_current_cluster").unlink(missing_ok=True)  # or Ray would refuse another head here
        if "timed out during startup" not in done.stderr:
            break
    # Ray's own message does not say why the raylet has ended.
    logs = [log.read_text()[-3000:] for log in home.glob("session_latest/logs/raylet.err")]
    raise RuntimeError("\n".join([done.stdout, done.stderr, *logs]))
