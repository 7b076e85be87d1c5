"""A head node of the tests' own: its own ports, folder and token; ended by its processes' ids."""

import os
import secrets
import shutil
import socket
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.processes import kill
from tests.support.ray_head import start_head

PORTS = range(22001, 23000)


def free_ports(number):
    """Ports that nobody listens on, at addresses of this machine."""
    found = []
    for port in secrets.SystemRandom().sample(PORTS, len(PORTS)):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("", port))
            found.append(port)
        if len(found) == number:
            return found
    raise AssertionError("no free ports")


class Head:
    """A running head node.

    Its environment names neither a Python on PATH nor raysim, as a service manager's would: a job has to find them.
    """

    def __init__(self, home, authenticated, cpus=2):
        self.home, self.authenticated, self.cpus = home, authenticated, cpus
        self.token = secrets.token_hex(32)

    def start(self):
        """Start it, and wait until it serves."""
        home, authenticated = self.home, self.authenticated
        (home / "token").write_text(self.token)
        (home / "token").chmod(0o600)
        (home / "home").mkdir()
        (home / "home" / "ray_bootstrap_config.yaml").write_text("{}")  # see tests/conftest.py
        environment = {name: value for name, value in os.environ.items() if name.startswith("OPENBLAS_")}
        environment |= {"OMP_NUM_THREADS": "1"}  # the same kernels and threads: the same bits
        environment |= {"PATH": "/usr/bin:/bin", "HOME": str(home / "home"), "RAY_TMPDIR": str(home)}
        environment |= {"RAY_worker_niceness": "0", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
        environment["PYTHONPATH"] = str(Path(__file__).parents[2] / "support/site")
        environment["RAY_AUTH_MODE"] = "token" if authenticated else "disabled"
        if authenticated:
            environment["RAY_AUTH_TOKEN_PATH"] = str(home / "token")
        start_head(home, self._choose_options, environment, self.end)

    def _choose_options(self):
        """Each attempt has new ports, since another process may take one before Ray does."""
        self.port, dashboard, client, agent, grpc, metrics = free_ports(6)
        self.address = f"http://127.0.0.1:{dashboard}"
        return {
            "node-ip-address": "127.0.0.1",
            "port": self.port,
            "dashboard-host": "127.0.0.1",
            "dashboard-port": dashboard,
            "ray-client-server-port": client,
            "dashboard-agent-listen-port": agent,
            "dashboard-agent-grpc-port": grpc,
            "metrics-export-port": metrics,
            "min-worker-port": 0,
            "max-worker-port": 0,
            "num-cpus": self.cpus,
            "num-gpus": 0,
            "object-store-memory": 150_000_000,
        }

    @property
    def runs(self):
        """Where its runs are if nobody says otherwise."""
        return self.home / "home" / "raysim-runs"

    def pids(self, words=""):
        """Its processes, those with these words in their command line."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                line = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                around = (process / "environ").read_bytes().decode(errors="replace")
            except OSError:
                continue
            mine = f"RAY_TMPDIR={self.home}\0" in around or str(self.home) in line
            if mine and words in line and int(process.name) != os.getpid():
                found.append(int(process.name))
        return found

    def end(self):
        """Kill every process of it."""
        for _ in range(20):
            pids = self.pids()
            for pid in pids:
                kill(pid)
            if not pids:
                return
            time.sleep(0.2)


@contextmanager
def head(authenticated=True, cpus=2):
    """A head node, for a while."""
    node = Head(Path(tempfile.mkdtemp(prefix="rj", dir="/tmp")), authenticated, cpus)
    try:
        node.start()
        yield node
    finally:
        node.end()
        shutil.rmtree(node.home, ignore_errors=True)
