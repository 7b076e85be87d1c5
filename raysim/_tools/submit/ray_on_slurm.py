"""A Ray cluster on the nodes of a Slurm job: ``srun raysim slurm COMMAND``, one task on each node.

The first node starts the head and runs the command, which finds the cluster by ``placement.address=auto``. The others
join, and end with it. They learn address and token from a folder in the current one, which all nodes must share.

``ray symmetric-run`` would refuse a node on which another job has a Ray, and end that one by ``ray stop``. Here ports,
token and folders are the job's own, and Ray outlasts Slurm's signals until the command has written its checkpoint.
"""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from raysim._core.machine.usable_cores import cores

PATIENCE = 600.0  # seconds for all nodes to join


def main(command: list[str]) -> int:
    """Do this node's part; return the command's exit code on the first node, and 0 on the others."""
    if not command or "SLURM_STEP_NUM_NODES" not in os.environ:
        sys.exit("Use this in a Slurm job: srun --ntasks-per-node=1 raysim slurm COMMAND")
    attempt = "-".join(
        os.environ.get(f"SLURM_{name}", "0") for name in ("JOB_ID", "RESTART_COUNT", "STEP_ID")
    )
    shared = Path(f".raysim-slurm-{attempt}").absolute()
    os.environ |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": str(shared / "token")}
    os.environ |= {"RAY_USAGE_STATS_ENABLED": "0", "RAY_worker_niceness": "0"}
    if os.environ["SLURM_NODEID"] != "0":
        _run_worker_node(shared)
        return 0
    shared.mkdir(mode=0o700)
    try:
        return _run_head_and_command(shared, command)
    finally:
        shutil.rmtree(shared, ignore_errors=True)


def _run_head_and_command(shared: Path, command: list[str]) -> int:
    (shared / "token").write_text(secrets.token_hex(32))
    import ray  # which reads its variables when it is imported

    from raysim._actors.cluster import capacity
    from raysim._experiment.storage import file_io

    with _start_ray_node(None) as address:
        file_io.write(shared / "address", address)
        with ray.init(address=address, logging_level=logging.ERROR, log_to_driver=False):
            nodes = int(os.environ["SLURM_STEP_NUM_NODES"])
            _wait_until(lambda: len(capacity.nodes()) >= nodes, "the other nodes")
        _install_noop_signal_handlers()
        code = subprocess.call(command, env=os.environ | {"RAY_ADDRESS": address})
    return code if code >= 0 else 128 - code


def _run_worker_node(shared: Path) -> None:
    address = shared / "address"
    _wait_until(address.exists, f"the first node to write {address}; all nodes must share that folder")
    with _start_ray_node(address.read_text()):
        _install_noop_signal_handlers()
        while address.exists():
            time.sleep(1)


@contextlib.contextmanager
def _start_ray_node(head: str | None) -> Iterator[str]:
    """Run a node of Ray with the job's share of this machine; yield the head's address.

    Args:
        head: the address to join; None to be the head.
    """
    from raysim._actors.cluster import ray_internals, start_local_ray

    options = ray_internals.RayParams(
        gcs_address=head,
        node_ip_address=ray_internals.node_address(head) if head else _find_head_address(),
        num_cpus=cores(),
        num_gpus=int(os.environ.get("SLURM_GPUS_ON_NODE", 0)),
        object_store_memory=start_local_ray.object_store_bytes(),
        object_spilling_directory=start_local_ray.make_private_folder(tempfile.gettempdir()),
        temp_dir=start_local_ray.make_private_folder(),
        include_dashboard=False,
        dashboard_agent_listen_port=0,  # all other ports are free ones by default
    )
    with start_local_ray.block_batch_signals(), start_local_ray.without_api_server():
        node = ray_internals.Node(options, head=head is None, shutdown_at_exit=False)
    start_local_ray.make_node_use_sigkill(node)
    try:
        yield node.gcs_address
    finally:
        node.kill_all_processes(check_alive=False, allow_graceful=True)


def _find_head_address() -> str:
    """Return an address of this node that the job's other nodes can reach.

    Ray finds it by the default route, which closed compute nodes lack, or by the host's name, which may be loopback.
    """
    from raysim._actors.cluster import ray_internals

    address = ray_internals.node_address()
    if os.environ["SLURM_STEP_NUM_NODES"] == "1" or not _is_loopback(address):
        return address
    hosts = _hosts_of_job()
    if hosts and all(_is_loopback(_resolve(host)) for host in hosts):  # several nodes on one machine
        return address
    peers = map(_resolve, filter(None, [*hosts[1:4], os.environ.get("SLURM_LAUNCH_NODE_IPADDR")]))
    for peer in filter(None, peers):
        candidate = ray_internals.node_address(f"{peer}:1")
        if not _is_loopback(candidate):
            return candidate
    sys.exit(
        f"raysim: {socket.gethostname()} finds only the loopback address {address} for itself, which the other nodes "
        "cannot reach. Let its name resolve to its address in the cluster's network, as in /etc/hosts."
    )


def _hosts_of_job() -> list[str]:
    """Return the names or addresses by which Slurm reaches the job's nodes, if it tells them."""
    command = ["scontrol", "show", "node", os.environ.get("SLURM_STEP_NODELIST", "")]
    try:
        said = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return []
    return re.findall(r"\bNodeAddr=(\S+)", said)


def _resolve(host: str) -> str | None:
    """Return a host's IPv4 address, if it has one."""
    try:
        return socket.gethostbyname(host)
    except OSError:
        return None


def _is_loopback(address: str | None) -> bool:
    return address is not None and ipaddress.ip_address(address).is_loopback


def _install_noop_signal_handlers() -> None:
    """Leave Slurm's signals to the command. Ignoring them would be inherited; a handler is not."""
    for number in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda *_: None)


def _wait_until(ready: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + PATIENCE
    while not ready():
        if time.monotonic() > deadline:
            sys.exit(f"raysim: {socket.gethostname()} waited {PATIENCE:.0f} s in vain for {what}.")
        time.sleep(0.5)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
