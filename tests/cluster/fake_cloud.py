"""A real autoscaling Ray cluster on this machine: Ray's own autoscaler over a provider that starts local raylets."""

import os
import secrets
import subprocess
import sys
import time
from pathlib import Path

import yaml

from tests.cluster.launchers import launcher, workers
from tests.support.processes import family, kill
from tests.support.ray_head import start_head

IP = "127.0.0.2"  # loopback that Ray does not replace by the machine's own address
HEAD = "f" * 51 + "00000"  # what the fake provider calls the head
PORT = 24150  # the head's; the few that follow it are used as well
STORE = 80_000_000  # bytes of object store per node
PORTS = [
    "port",
    "dashboard-port",
    "ray-client-server-port",
    "dashboard-agent-listen-port",
    "metrics-export-port",
]


def worker_types():
    """The spot workers of cluster/aws.yaml."""
    return {
        name: {
            "min_workers": 0,
            "max_workers": kind["max_workers"],
            "node_config": {},
            "resources": kind["resources"] | {"object_store_memory": STORE},
            "labels": kind["labels"],
        }
        for name, kind in workers(launcher("aws")).items()
        if name.endswith("-spot")
    }


class FakeCloud:
    """A head without CPUs and an autoscaler that adds nodes where they are asked for. It needs ``own_network``.

    Args:
        home: folder for everything; short, for sockets live in it.
    """

    def __init__(self, home):
        self.home, self.address = Path(home), f"{IP}:{PORT}"
        self.types = worker_types()

    def __enter__(self):
        token, config = self.home / "token", self.home / "cloud.yaml"
        token.write_text(secrets.token_hex(32))
        token.chmod(0o600)
        config.write_text(yaml.safe_dump(self._config()))
        root = str(Path(__file__).parents[2])
        self.env = os.environ | {
            "RAY_AUTH_MODE": "token",
            "RAY_AUTH_TOKEN_PATH": str(token),
            "RAY_TMPDIR": str(self.home),
            "RAY_USAGE_STATS_ENABLED": "0",
            "RAY_ADDRESS": self.address,
            "OMP_NUM_THREADS": "1",
            "PYTHONPATH": os.pathsep.join([root, os.environ.get("PYTHONPATH", "")]),
        }
        head = {
            "RAY_enable_autoscaler_v2": "1",
            "RAY_CLOUD_INSTANCE_ID": HEAD,
            "RAY_OVERRIDE_NODE_ID_FOR_TESTING": HEAD,
            "RAY_FAKE_CLUSTER": "1",
            "AUTOSCALER_UPDATE_INTERVAL_S": "1",
            "RAY_worker_niceness": "0",
            "RAY_health_check_initial_delay_ms": "1000",
            "RAY_health_check_period_ms": "500",
            "RAY_prestart_worker_first_driver": "0",  # one for each of a node's CPUs
            "RAY_enable_worker_prestart": "0",
        }
        options = {"autoscaling-config": config, "node-ip-address": IP}
        options |= {
            "num-cpus": 0,
            "num-gpus": 0,
            "object-store-memory": STORE,
            "include-dashboard": False,
        }
        options |= {name: PORT + i for i, name in enumerate(PORTS)}
        env = {k: v for k, v in self.env.items() if k != "RAY_ADDRESS"} | head
        start_head(self.home, lambda: options, env, self.__exit__)
        return self

    def _config(self):
        head = {"resources": {"CPU": 0}, "node_config": {}, "max_workers": 0}
        provider = {
            "type": "external",
            "module": "tests.cluster.provider.Steered",
            "use_node_id_as_ip": True,
            "disable_node_updaters": True,
            "disable_launch_config_check": True,
            "gcs_address": self.address,
            "launch_multiple": True,
            "head_node_id": HEAD,
        }
        empty = ["initialization_commands", "setup_commands", "head_setup_commands", "worker_setup_commands"]
        empty += ["head_start_ray_commands", "worker_start_ray_commands", "cluster_synced_files"]
        return {
            "cluster_name": "fake",
            "max_workers": sum(t["max_workers"] for t in self.types.values()),
            "idle_timeout_minutes": 10,
            "provider": provider,
            "available_node_types": {"ray.head.default": head} | self.types,
            "head_node_type": "ray.head.default",
            "file_mounts": {},
        } | {key: [] for key in empty}

    def __exit__(self, *_):
        end(self.home)
        (self.home / "ray_current_cluster").unlink(missing_ok=True)  # or Ray would refuse another head here

    def run(self, code):
        """Run Python code on this cluster."""
        subprocess.run([sys.executable, "-c", code], env=self.env, timeout=500, check=True)


def pids_of(home):
    """Processes whose command line names a folder, other than this one."""
    mark, found = str(home), []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        if mark in line and int(entry.name) != os.getpid():
            found.append(int(entry.name))
    return found


def end(home):
    """End what was started there and nothing else: every process whose command line names the folder."""
    deadline = time.time() + 20
    while (pids := pids_of(home)) and time.time() < deadline:
        for pid in {pid for top in pids for pid in family(top)}:  # agents and workers rename themselves
            kill(pid)
        time.sleep(0.1)


def parent_of(pid):
    """A process's parent."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def raylet_of(pid):
    """The raylet that a worker process belongs to: its node."""
    parent = parent_of(pid)
    line = Path(f"/proc/{parent}/cmdline").read_bytes()
    assert b"raylet" in line, line
    return parent


def children_of(parent):
    """Processes that a process has started."""
    return [int(t) for t in Path(f"/proc/{parent}/task/{parent}/children").read_text().split()]


def lose(raylet):
    """A node is lost at once and without a word: its raylet and all of its workers."""
    for pid in [raylet, *children_of(raylet)]:
        kill(pid)  # workers end by themselves when their raylet does
