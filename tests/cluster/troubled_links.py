"""A run on a real Ray with a head and three nodes, whose links suffer at seeded moments. Needs root and iproute2.

Each node is a network namespace behind a router. The cluster has no way out, and ends with the command. After the run
the doctor tries the links through a firewall. The findings are printed as a line of JSON.
"""

import json
import os
import random
import secrets
import subprocess
import sys
import threading
import time
import warnings

HEAD, NODES, ROUNDS = "10.77.0.2", 3, 48
PORTS = (
    "node-manager object-manager runtime-env-agent dashboard-agent-grpc dashboard-agent-listen metrics-export"
)
DIRECT = "'( sport >= :32768 and dport >= :32768 )'"  # Ray's own ports are fixed, and lower
FIREWALL = "ipproto tcp sport 32768-60999 dport 32768-60999 blackhole"
FAULTS = {3: "stray", 9: "reset", 15: "cut", 21: "kill", 30: "reset"}  # by round


def shell(command, node=None):
    """Run a command on a node, or on the router."""
    net = "/proc/1/ns/net" if node is None else f"/run/netns/node{node}"
    words = ["nsenter", f"--net={net}", "sh", "-ec", command]
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


def start_ray(k):
    start = f"{sys.executable} -m ray.scripts.scripts start --disable-usage-stats --include-log-monitor=false"
    start += "".join(f" --{name}-port={7001 + i}" for i, name in enumerate(PORTS.split()))
    role = f"--address={HEAD}:6379 --num-cpus=1" if k else "--head --num-cpus=0 --include-dashboard=false"
    shell(
        f"{start} {role} --node-ip-address=10.77.{k}.2 --object-store-memory=200000000 > /run/start.log 2>&1",
        k,
    )


def start_cluster():
    shell("mount -t tmpfs none /run; mkdir /run/home; echo {} > /run/home/ray_bootstrap_config.yaml")
    shell("ip link set lo up; echo 1 > /proc/sys/net/ipv4/ip_forward")
    for k in range(NODES + 1):
        shell(f"ip netns add node{k}; ip link add port{k} type veth peer name eth0 netns node{k}")
        shell(f"ip addr add 10.77.{k}.1/24 dev port{k}; ip link set port{k} up")
        shell(f"ip addr add 10.77.{k}.2/24 dev eth0; ip link set eth0 up; ip link set lo up", k)
        shell(f"ip route add 10.77.0.0/16 via 10.77.{k}.1", k)
        start_ray(k)


class Faults:
    """Each does its harm to a node, and returns how many things it has hit."""

    def __init__(self):
        self.killed, self.hits = None, dict.fromkeys(FAULTS.values(), 0)

    def cause(self, kind, node):
        node = node if node != self.killed else node % NODES + 1
        self.hits[kind] += getattr(self, kind)(node)

    def reset(self, node):
        peers = [line.split()[-1] for line in shell(f"ss -Htn state established {DIRECT}", node).splitlines()]
        return len(shell(f"ss -KHtn dst {peers[0]}", node).splitlines()) if peers else 0

    def cut(self, node):
        shell(f"ip rule add to 10.77.{node}.2 blackhole; sleep 3; ip rule del to 10.77.{node}.2 blackhole")
        return 1

    def stray(self, node):
        places = [
            line.split()[3] for k in (0, node) for line in shell("ss -Hltn 'sport >= :32768'", k).splitlines()
        ]
        ports = [place.replace(":", "/") for place in places if place.startswith("10.77.")]
        for port in ports:
            shell(f"bash -c 'echo GET /health HTTP/1.1 > /dev/tcp/{port}' || true")
        return len(ports)

    def kill(self, node):
        """The node vanishes without a last packet."""
        self.killed = node
        shell(f"ip rule add from 10.77.{node}.2 blackhole; kill -9 $(ip netns pids node{node}) || true")
        return 1


def experiment(pause):
    import torch

    import raysim as rs

    class Net(torch.nn.Sequential):
        def __init__(self):
            super().__init__(
                torch.nn.Flatten(), torch.nn.Linear(64, 4000), torch.nn.ReLU(), torch.nn.Linear(4000, 10)
            )

        def forward(self, x):
            time.sleep(pause)
            return super().forward(x)

    return rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.IID(8),
        model=Net,
        local=rs.Local(rs.optimizers.SGD(lr=0.01), steps=1, batch_size=4),
        rule=rs.rules.Scaffold(),
        cohort=6,
        rounds=ROUNDS,
        evaluate_every=20,
        checkpoint_every=4,
        execution=rs.Execution(backend="loop", block=1),
    )


def run_in_trouble():
    import raysim as rs

    draw = random.Random(0)
    due = {round: (kind, draw.randint(1, NODES), 0.2 * draw.random()) for round, kind in FAULTS.items()}
    faults, timers, texts, direct = Faults(), [], [], []

    def see(event):
        if isinstance(event, rs.events.Warned):
            texts.append(event.text)
        if isinstance(event, rs.events.RoundDone) and event.round in due:
            kind, node, delay = due.pop(event.round)
            timers.append(threading.Timer(delay, faults.cause, (kind, node)))
            timers[-1].start()
        if isinstance(event, rs.events.RoundDone) and event.round > ROUNDS - 5:
            direct.append(len(shell(f"ss -Htn state established {DIRECT}", 0).splitlines()))

    placement = rs.Placement(actors=NODES, address=f"{HEAD}:6379", wait=2)
    result = experiment(0.03).replaced(placement=placement).run("/run/home/run", progress=False, on_event=see)
    for timer in timers:
        timer.join()
    is_same = experiment(0).run(None, progress=False).x_P.equal(result.x_P)
    return {"same": is_same, "links of the head": max(direct), "hits": faults.hits, "warnings": texts}


def ask_doctor():
    from raysim._tools.doctor.node_links import check_links

    shell(f"ip rule add {FIREWALL}")
    found = check_links(f"{HEAD}:6379", "auto")
    return f"{found.level}: {found.what}"


def main(arguments):
    again = [sys.executable, os.path.abspath(__file__)]
    if arguments == ["head"]:
        warnings.simplefilter("ignore")
        print(json.dumps(run_in_trouble() | {"doctor": ask_doctor()}), flush=True)
        return 0
    if arguments == ["router"]:
        start_cluster()
        return subprocess.call(["nsenter", "--net=/run/netns/node0", *again, "head"], cwd="/run/home")
    variables = {
        "HOME": "/run/home",
        "RAY_TMPDIR": "/run/home",
        "TMPDIR": "/run/home",
        "OMP_NUM_THREADS": "1",
    }
    variables |= {
        "RAY_AUTH_MODE": "token",
        "RAY_AUTH_TOKEN": secrets.token_hex(32),
        "RAY_USAGE_STATS_ENABLED": "0",
    }
    variables |= {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "1", "RAY_prestart_worker_first_driver": "0"}
    variables |= {"RAY_enable_worker_prestart": "0", "RAY_worker_register_timeout_seconds": "300"}
    variables |= {"RAY_agent_register_timeout_ms": "300000", "RAY_raylet_start_wait_time_s": "120"}
    variables |= {
        "RAY_health_check_period_ms": "1000",
        "RAY_health_check_timeout_ms": "2000",
    }  # dead after 15 s
    box = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return subprocess.call([*box, *again, "router"], env=os.environ | variables)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
